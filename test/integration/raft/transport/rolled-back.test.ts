/** Replicas whose directory was replaced by an older copy, and replicas that only look like it. */

import { describe, expect, it, onTestFinished, vi } from 'vitest';
import { type ReplicaId, toReplicaId, toTerm } from '../../../../raft/core/types.ts';
import { DATAGRAM_PROOF_MS } from '../../../../raft/limits.ts';
import { MemoryStorage } from '../../../../raft/storage/memory-storage.ts';
import type { DiskPosition, PeerPositions } from '../../../../raft/storage/storage.ts';
import { RolledBackError } from '../../../../raft/transport/errors.ts';
import type { PeerTransport } from '../../../../raft/transport/peer-transport.ts';
import type { PeerTransportOptions } from '../../../../raft/transport/peer-transport-options.ts';
import { isBehind, NO_POSITION } from '../../../../raft/transport/rollback-detection.ts';
import { freePort } from '../../../support/free-port.ts';
import { append, type Cluster, datagramsTo, heartbeat, type Member } from '../../../support/raft/members.ts';
import { cluster, connected, events, eventually } from '../../../support/raft/pairs.ts';
import { Relay } from '../../../support/raft/relay.ts';
import { applied, genesis, Replicas, type Running } from '../../../support/raft/replicas.ts';

const PATIENCE = { timeout: 30_000, interval: 10 };
const [one, two, three] = [toReplicaId(1), toReplicaId(2), toReplicaId(3)];

function at(writeSequence: number, term = 5): DiskPosition {
  return { writeSequence, term: toTerm(term) };
}

interface DurableState {
  position: DiskPosition;
}

async function startAt(
  both: Cluster,
  id: ReplicaId,
  disk: DurableState,
  overrides: Partial<PeerTransportOptions> = {},
): Promise<{ member: Member; errors: Error[]; seen: PeerPositions[] }> {
  const member = await both.start(id, overrides);
  const errors: Error[] = [];
  const seen: PeerPositions[] = [];
  member.transport.position = () => disk.position;
  member.transport.onRolledBack = (error) => errors.push(error);
  member.transport.onSeen = (positions) => seen.push(positions);
  return { member, errors, seen };
}

it.each(['dials', 'is dialled'])(
  'a transport that %s before its replica has started is not rolled back',
  async (how) => {
    const both = await cluster(2);
    const detector = await startAt(both, two, { position: at(7) });
    detector.member.transport.recall(new Map([[one, at(120)]]));
    const onRolledBack = vi.fn();
    // The replica starts just when the refusal of the first hello arrives.
    const heeds = (): boolean => {
      Object.assign(early.transport, { position: () => at(120), onRolledBack });
      return true;
    };
    const early = await both.start(one, { heeds });
    (how === 'dials' ? early : detector.member).transport.setPeers(both.ids);
    await eventually(() => expect(events(detector.member)).toContain('session-opened'));
    expect(onRolledBack).not.toHaveBeenCalled();
  },
);

describe('a peer whose disk was rolled back', () => {
  it.each([
    ['dials', one, two],
    ['is dialled', two, one],
  ])('is rejected and told both disk positions when it %s', async (_how, restored, detector) => {
    const both = await cluster(2);
    const w = await startAt(both, detector, { position: at(7) });
    const r = await startAt(both, restored, { position: at(80, 4) });
    w.member.transport.recall(new Map([[restored, at(120)]]));
    for (const { member } of [w, r]) member.transport.setPeers(both.ids);
    await eventually(() => expect(r.errors).not.toEqual([]));
    const sentence = `the storage of replica ${restored} is at write 80 of term 4, but its peers have seen write 120 of term 5: its directory was replaced by an older copy; remove the replica from the cluster and let the host join again`;
    expect(r.errors[0]).toBeInstanceOf(RolledBackError);
    expect(r.errors[0]?.message).toBe(sentence);
    expect(events(r.member)).toContain('rolled-back');
    const refused = { event: 'session-refused', claimed: restored, reason: 'rolled-back', detail: sentence };
    r.member.transport.checkSession(detector);
    await eventually(() => expect(w.member.logged).toContainEqual(expect.objectContaining(refused)));
    expect(events(w.member)).not.toContain('session-opened');
    expect(w.errors).toEqual([]);
  });

  it('is told by a peer that it cannot dial', async () => {
    const both = await cluster(2);
    const w = await startAt(both, two, { position: at(7) });
    const r = await startAt(both, one, { position: at(80) });
    w.member.transport.recall(new Map([[one, at(120)]]));
    w.member.transport.setPeers([one]);
    const witness = { replica: two, address: '127.0.0.1' };
    await eventually(() => expect(r.errors[0]).toMatchObject({ position: at(80), seen: at(120), witness }));
  });

  it('is told although its writes catch up during the handshake', async () => {
    const both = await cluster(2);
    const disk = { position: at(119) };
    const authenticate = (): boolean => {
      disk.position = at(120);
      return true;
    };
    const w = await startAt(both, two, { position: at(7) }, { authenticate });
    const r = await startAt(both, one, disk);
    w.member.transport.recall(new Map([[one, at(120)]]));
    r.member.transport.setPeers([two]);
    await eventually(() => expect(r.errors[0]).toMatchObject({ position: at(119), seen: at(120) }));
  });

  it.each([
    ['datagrams', heartbeat(two, one, 1)],
    ['streams', append(two, one, 5_000)],
  ])(
    'is detected from the position in its %s, even after the observing peer restarts',
    async (_how, message) => {
      const both = await cluster(2);
      const disk = { position: at(80) };
      const w = await startAt(both, one, { position: at(7) });
      const r = await startAt(both, two, disk);
      for (const { member } of [w, r]) member.transport.setPeers(both.ids);
      await eventually(() => expect(datagramsTo(r.member, one)).toBe('ok'));
      disk.position = at(120);
      r.member.transport.send(message);
      // Shorter than the interval at which both sides check whether datagrams still arrive.
      const told = { ...PATIENCE, timeout: DATAGRAM_PROOF_MS - 2_000 };
      await vi.waitFor(() => expect(w.seen.at(-1)?.get(two)).toEqual(at(120)), told);
      await Promise.all([w.member.transport.close(), r.member.transport.close()]);
      const bind = { host: '127.0.0.1', port: w.member.transport.port };
      const again = await startAt(both, one, { position: at(7) }, { bind });
      again.member.transport.recall(w.seen.at(-1) ?? new Map());
      const old = await startAt(both, two, { position: at(119) });
      old.member.transport.setPeers([one]);
      await eventually(() => expect(old.errors).toHaveLength(1));
    },
  );
});

describe('a peer whose disk has lost nothing', () => {
  it('is accepted after a normal restart', async () => {
    const both = await cluster(2);
    const w = await startAt(both, one, { position: at(7) });
    w.member.transport.recall(new Map([[two, at(120)]]));
    const r = await startAt(both, two, { position: at(120) });
    for (const { member } of [w, r]) member.transport.setPeers(both.ids);
    await connected(w.member, two);
    await connected(r.member, one);
    expect([...w.errors, ...r.errors]).toEqual([]);
  });

  it('is accepted when a write during the handshake is reported before its hello', async () => {
    const both = await cluster(2);
    const disk = { position: at(100) };
    const authenticate = (): boolean => {
      disk.position = at(101);
      return true;
    };
    const w = await startAt(both, two, { position: at(7) });
    w.member.transport.recall(new Map([[one, at(101)]]));
    const r = await startAt(both, one, disk, { authenticate });
    r.member.transport.setPeers([two]);
    await connected(r.member, two);
    expect(events(w.member)).not.toContain('session-refused');
  });

  it('is accepted when later messages arrive before its hello', async () => {
    const both = await cluster(2);
    const disk = { position: at(100) };
    let beforeHello = (): void => undefined;
    const authenticate = (): boolean => {
      beforeHello();
      return true;
    };
    const r = await startAt(both, one, disk, { authenticate });
    const w = await startAt(both, two, { position: at(7) });
    const relay = await Relay.start(w.member.transport.port);
    onTestFinished(() => relay[Symbol.asyncDispose]());
    both.setEndpoint(two, relay.port);
    both.setEndpoint(one, 9);
    for (const { member } of [r, w]) member.transport.setPeers(both.ids);
    await eventually(() => expect(datagramsTo(r.member, two)).toBe('ok'));
    // Delays the hello of the next session after it was written.
    const written = new Promise<void>((resolve) => {
      beforeHello = () => {
        relay.pauseStreams();
        resolve();
      };
    });
    relay.cutStreams();
    await written;
    disk.position = at(101);
    r.member.transport.send(heartbeat(one, two, 1));
    await eventually(() => expect(w.member.received).toHaveLength(1));
    relay.resumeStreams();
    await connected(r.member, two);
    await connected(w.member, one);
    expect(events(w.member)).not.toContain('session-refused');
    expect(r.errors).toEqual([]);
  });
});

/** Replicas on real transports. */
class Fleet implements AsyncDisposable {
  readonly replicas = new Replicas();
  readonly #members: Cluster;
  readonly #transports = new Map<ReplicaId, PeerTransport>();

  constructor(members: Cluster) {
    this.#members = members;
  }

  async start(id: ReplicaId, disk: MemoryStorage): Promise<Running> {
    const port = this.#transports.get(id)?.port ?? (await freePort());
    const { transport } = await this.#members.start(id, { bind: { host: '127.0.0.1', port } });
    this.#transports.set(id, transport);
    const running = await this.replicas.start(id, disk, transport);
    transport.setPeers(this.#members.ids);
    return running;
  }

  async stop(id: ReplicaId): Promise<MemoryStorage> {
    await this.#transports.get(id)?.close();
    return await this.replicas.kill(id);
  }

  /** Waits until `id` has saved the position of the disk of `of`. */
  async remembered(id: ReplicaId, of: ReplicaId): Promise<DiskPosition> {
    const { seen } = await this.replicas.get(id).storage.load();
    return seen.get(of) ?? NO_POSITION;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.replicas[Symbol.asyncDispose]();
  }
}

describe('three replicas', PATIENCE, () => {
  it('exclude a replica restored from an older copy, but accept it after a normal restart', async () => {
    await using fleet = new Fleet(await cluster(3));
    const { replicas } = fleet;
    const ids = [one, two, three];
    for (const id of ids) await fleet.start(id, new MemoryStorage(genesis(ids)));
    await replicas.commit('first');
    await applied(replicas.get(three), 1);
    const copy = replicas.get(three).storage.reopened();
    await replicas.commit('second');
    await applied(replicas.get(three), 2);
    const { position } = replicas.get(three).storage;
    // Each of them must refuse the copy: either may be left alone with it.
    await vi.waitFor(async () => {
      const seen = await Promise.all([one, two].map((id) => fleet.remembered(id, three)));
      expect(seen.every((position) => isBehind(copy.position, position))).toBe(true);
    }, PATIENCE);
    const disk = await fleet.stop(three);
    expect(isBehind(disk.position, position)).toBe(false);

    const old = await fleet.start(three, copy);
    await eventually(() => expect(old.errors[0]).toBeInstanceOf(RolledBackError));
    await replicas.commit('third', [three]);
    await fleet.stop(three);

    const restarted = await fleet.start(three, disk);
    await replicas.commit('fourth');
    await applied(restarted, 4);
    expect(restarted.errors).toEqual([]);
  });
});
