/** The TurnQueue and the HandshakeQueue, on the real event loop with a clock that only the tasks advance. */
import { PassThrough } from 'node:stream';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest';
import { LOW_PRIORITY_MS_PER_TURN, SESSION_SILENCE_MS_MAX } from '../../../../raft/limits.ts';
import { encodeFrameHeader, FRAME } from '../../../../raft/transport/frame.ts';
import {
  ACCEPTS_PER_BATCH,
  HANDSHAKES_PER_BATCH,
  HandshakeQueue,
} from '../../../../raft/transport/handshake-queue.ts';
import { Session } from '../../../../raft/transport/session.ts';
import { FrameStream } from '../../../../raft/transport/stream.ts';
import { TurnQueue } from '../../../../raft/transport/turn-queue.ts';

let nowMs = 0;
let done: string[] = [];

beforeEach(() => {
  done = [];
  vi.spyOn(performance, 'now').mockImplementation(() => nowMs);
});
afterEach(() => void vi.restoreAllMocks());

/** A task that takes a share of a turn's time. */
function task(name: string, share = 0) {
  return () => {
    nowMs += share * LOW_PRIORITY_MS_PER_TURN;
    done.push(name);
  };
}

/** The names of the tasks, with a space between two turns. */
async function turnsOfTasks(): Promise<string> {
  for (let turn = 0; turn < 20; turn++) {
    done.push(' ');
    await nextTurn();
  }
  return done.join('').replace(/ +/g, ' ').trim();
}

describe('TurnQueue', () => {
  it('runs tasks at once until the time of the turn is used up, and the others later in their order', async () => {
    const turns = new TurnQueue();
    const hasRun = [...'abcde'].map((name) => turns.run(task(name, 0.5)));
    expect(hasRun).toEqual([true, true, false, false, false]);
    expect(await turnsOfTasks()).toBe('ab cd e');
    expect(turns.run(task('f'))).toBe(true);
  });

  it('lets no new task overtake one that waits', async () => {
    const turns = new TurnQueue();
    for (const name of 'ab') turns.run(task(name, 1));
    await nextTurn();
    turns.run(task('c', 1));
    expect(await turnsOfTasks()).toBe('a b c');
  });

  it("counts the time of a task's promises", async () => {
    const turns = new TurnQueue();
    turns.run(task('a', 1));
    for (const name of 'bc') turns.run(() => queueMicrotask(task(name, 1)));
    expect(await turnsOfTasks()).toBe('a b c');
  });
});

describe('HandshakeQueue', () => {
  it('begins handshakes while the turn has time, and none for a caller that has left', async () => {
    const queue = new HandshakeQueue(new TurnQueue());
    const [, leave] = [...'123'].map((name) => queue.add(task(name, 1)));
    leave?.();
    expect(await turnsOfTasks()).toBe('1 3');
    expect(queue.isEmpty).toBe(true);
  });

  it('begins a handshake only after the waiting work of the open sessions', async () => {
    const turns = new TurnQueue();
    new HandshakeQueue(turns).add(task('1'));
    for (const name of 'abc') turns.run(task(name, 1));
    expect(await turnsOfTasks()).toBe('a b c 1');
  });

  it('lets connections be accepted first, but continues during an endless flood', async () => {
    const queue = new HandshakeQueue(new TurnQueue());
    for (let caller = 0; caller < 3 * HANDSHAKES_PER_BATCH; caller++) queue.add(task('1'));
    for (let turn = 0; turn < 1.5 * ACCEPTS_PER_BATCH; turn++) {
      queue.countAccepted();
      await nextTurn();
    }
    expect(done).toHaveLength(HANDSHAKES_PER_BATCH);
    await turnsOfTasks();
    expect(queue.isEmpty).toBe(true);
  });
});

describe('a session whose frame has waited its turn for 20 seconds', () => {
  const PONG = Buffer.from(encodeFrameHeader(FRAME.pong, 0));
  const PING_HEADER = encodeFrameHeader(FRAME.ping, 8);

  /** Returns a session with a pong in the queue. */
  function waitingSession() {
    const socket = Object.assign(new PassThrough(), { setNoDelay: vi.fn(), write: vi.fn() });
    const stream = new FrameStream(Object(socket), 100);
    const session = new Session(stream, Object({ replica: 2, writeSequence: () => 0 }));
    const turns = new TurnQueue();
    stream.turns = () => turns;
    turns.run(task('a', 1));
    socket.emit('data', PONG);
    return { socket, session, turns };
  }

  async function receivePong(socket: PassThrough): Promise<void> {
    nowMs += 1;
    socket.emit('data', PONG);
    await turnsOfTasks();
  }

  async function endWait(session: Session): Promise<void> {
    nowMs += 20_000;
    session.tick(nowMs);
    await turnsOfTasks();
  }

  it('does not take that frame for the response to a later check', async () => {
    const { socket, session } = waitingSession();
    session.verifyAlive();
    await endWait(session);
    session.tick(nowMs + 500);
    expect(socket.destroyed).toBe(false);
    session.tick(nowMs + 1_500);
    expect(socket.destroyed).toBe(true);
  });

  it.each([1, 3])('does not take %i more queued frames for that response either', async (count) => {
    const { socket, session } = waitingSession();
    for (let sent = 0; sent < count; sent++) socket.push(PONG);
    session.verifyAlive();
    await endWait(session);
    session.tick(nowMs + 1_500);
    expect(socket.destroyed).toBe(true);
  });

  it('does not take the response to an earlier check for that to a later one', async () => {
    const { socket, session } = waitingSession();
    await endWait(session);
    session.verifyAlive();
    await receivePong(socket);
    session.verifyAlive();
    session.tick(nowMs + 1_500);
    expect(socket.destroyed).toBe(true);
  });

  it('passes a check with one ping after the wait, even if the response must wait too', async () => {
    const { socket, session, turns } = waitingSession();
    socket.push(PONG);
    session.verifyAlive();
    await endWait(session);
    turns.run(task('b', 1));
    await receivePong(socket);
    const frames = socket.write.mock.calls.map(([frame]) => frame.subarray(0, PING_HEADER.length));
    expect(frames.filter((header) => header.equals(PING_HEADER))).toHaveLength(1);
    session.tick(nowMs + 1_500);
    expect(socket.destroyed).toBe(false);
  });

  it('pings the peer, and does not count the wait as its silence', async () => {
    const { socket, session } = waitingSession();
    await endWait(session);
    socket.write.mockClear();
    session.tick(nowMs + SESSION_SILENCE_MS_MAX - 500);
    expect(socket.write).toHaveBeenCalledOnce();
    expect(socket.destroyed).toBe(false);
    session.tick(nowMs + SESSION_SILENCE_MS_MAX + 500);
    expect(socket.destroyed).toBe(true);
  });
});
