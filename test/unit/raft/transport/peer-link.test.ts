import { afterEach, beforeEach, expect, it, vi } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import { PeerLink } from '../../../../raft/transport/peer-link.ts';
import { Session } from '../../../../raft/transport/session.ts';

beforeEach(() => void vi.useFakeTimers({ toFake: ['setTimeout', 'performance'] }));
afterEach(() => void vi.useRealTimers());

/** A link whose second session has just replaced the first. */
function replacedSession() {
  const options = { self: 1, datagrams: { install: vi.fn() }, log: vi.fn(), onReachable: vi.fn() };
  const link = new PeerLink(toReplicaId(2), Object(options));
  const open = () => {
    const stream = { socket: {}, lastHeardMs: performance.now(), write: vi.fn(), destroy: vi.fn() };
    link.adopt({
      session: new Session(Object(stream), Object({ writeSequence: () => 0, dialled: true })),
      keys: Object({}),
    });
    return stream;
  };
  const passTwoSeconds = (): void => {
    vi.advanceTimersByTime(2_000);
    link.tick(performance.now(), undefined);
  };
  return { link, replaced: open(), current: open(), passTwoSeconds };
}

it('a replaced session that does not respond is closed, so that it delivers no old request', () => {
  const { replaced, current, passTwoSeconds } = replacedSession();
  passTwoSeconds();
  expect(replaced.destroy).toHaveBeenCalled();
  expect(current.destroy).not.toHaveBeenCalled();
});

it('a replaced session that responds stays open, but not through a check that fails', () => {
  const { link, replaced, current, passTwoSeconds } = replacedSession();
  replaced.lastHeardMs += 1;
  passTwoSeconds();
  expect(replaced.destroy).not.toHaveBeenCalled();
  link.checkSession();
  passTwoSeconds();
  expect(replaced.destroy).toHaveBeenCalled();
  expect(current.destroy).toHaveBeenCalled();
});
