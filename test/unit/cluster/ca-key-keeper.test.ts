/**
 * Who has the key of the CA while voters come, go and die: real keepers with a directory each, on one log, without the
 * network and the consensus between them.
 */
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterEach, beforeEach, expect, it, onTestFinished, vi } from 'vitest';
import { type Configuration, type ReplicaId, toReplicaId } from '../../../raft/core/types.ts';
import { type KeyHoldingReplica, keepCaKey } from '../../../src/cluster/ca-key-keeper.ts';
import { certificatesOf, isKeyOf, makeCa } from '../../../src/cluster/certificate-authority.ts';
import { loadCaKey, type Membership, saveCaKey } from '../../../src/cluster/cluster-file.ts';
import { Credentials } from '../../../src/cluster/credentials.ts';
import { createIdentity } from '../../../src/cluster/identity.ts';
import { createLog } from '../../../src/observe/log.ts';
import type { Worker } from '../../../src/worker.ts';
import { bootstrapCommand, Replica as Log } from '../state/samples.ts';

const clusterId = 'c'.repeat(32);
const first = makeCa(clusterId, 1);
const logger = createLog({ level: 'error', format: 'json', colours: false }, process.stderr);
const YEAR_MS = 365 * 86_400_000;

beforeEach(() => void vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'performance'] }));
afterEach(() => void vi.useRealTimers());

class World {
  readonly log = new Log();
  readonly #voters = new Map<ReplicaId, { readonly voter: KeyHoldingReplica; readonly keeper: Worker }>();
  readonly #listeners = new Set<() => void>();
  readonly #directory = mkdtempSync(join(tmpdir(), 'tsflannel-'));
  configuration: Configuration = { voters: [], outgoing: [], learners: [] };
  leader = 1;
  nowMs = Date.now();
  /** The leader's process ends when it has written this. */
  diesAfter: 'set-ca' | null = null;

  constructor() {
    this.log.expect('joined', bootstrapCommand({ clusterId, caCertificates: first.caCert }));
    onTestFinished(() => {
      for (const id of [...this.#voters.keys()]) this.kill(id);
      rmSync(this.#directory, { recursive: true });
    });
  }

  directory(id: number): string {
    return join(this.#directory, `${id}`);
  }

  async start(id: number, caKey?: string): Promise<void> {
    const identity = createIdentity();
    const membership: Membership = {
      ...{ state: 'member', clusterId, epoch: 1, replicaId: toReplicaId(id), caCert: first.caCert },
      ...{ nodeCert: '', known: [], announced: true },
    };
    mkdirSync(this.directory(id), { recursive: true });
    if (caKey !== undefined) await saveCaKey(this.directory(id), 1, caKey);
    const stored = await loadCaKey(this.directory(id), 1);
    const credentials = new Credentials(identity, membership, stored);
    const voter = this.#voter(toReplicaId(id), credentials);
    const keeper = keepCaKey(voter, this.directory(id), 1, logger, () => this.nowMs);
    this.#voters.set(voter.id, { voter, keeper });
  }

  kill(id: number): void {
    void this.#voters.get(toReplicaId(id))?.keeper.close();
    this.#voters.delete(toReplicaId(id));
  }

  vote(...voters: readonly number[]): void {
    this.configuration = { voters: voters.map(toReplicaId), outgoing: [], learners: [] };
    for (const listener of [...this.#listeners]) listener();
  }

  /** All that run and vote have the key of the CA in force, in memory and on disk; the others have none. */
  async settled(): Promise<string> {
    return await vi.waitFor(
      async () => {
        vi.advanceTimersByTime(1_000);
        const certificates = this.log.state.ca.certificates;
        for (const [id, { voter }] of this.#voters) {
          const votes = this.configuration.voters.includes(id);
          expect(voter.credentials.authority(this.log.state) !== null).toBe(votes);
          const stored = await loadCaKey(this.directory(id), 1);
          expect(stored !== null && isKeyOf(stored, certificates)).toBe(votes);
        }
        // The CA may have been replaced while the files were read.
        expect(this.log.state.ca).toEqual({ certificates, holders: this.configuration.voters });
        return certificates;
      },
      { timeout: 15_000, interval: 20 },
    );
  }

  #voter(id: ReplicaId, credentials: Credentials): KeyHoldingReplica {
    const world = this;
    return {
      id,
      credentials,
      get state() {
        return world.log.state;
      },
      get raft() {
        const role = world.leader === id ? ('leader' as const) : ('follower' as const);
        return { role, configuration: world.configuration };
      },
      readBarrier: async () => undefined,
      onChange: (listener) => {
        this.#listeners.add(listener);
        return () => this.#listeners.delete(listener);
      },
      ask: async (to) => {
        const asked = this.#voters.get(to)?.voter;
        if (asked === undefined) return undefined;
        const caKey = asked.credentials.authority(this.log.state)?.caKey;
        if (this.log.state.ca.holders.includes(id) !== true)
          return { kind: 'refused', refusal: { code: '', exitCode: 6, text: '', fix: '' } };
        return caKey === undefined ? { kind: 'uncertain' } : { kind: 'ca-key', caKey };
      },
      leadership: {
        propose: async (proposal) => {
          const result = this.log.apply({ ...proposal, time: this.log.state.time });
          if (this.diesAfter === proposal.kind) this.kill(id);
          return { kind: 'applied', index: this.log.index, result };
        },
      },
    };
  }
}

async function threeVoters(): Promise<World> {
  const world = new World();
  await world.start(1, first.caKey);
  for (const id of [2, 3]) await world.start(id);
  world.vote(1, 2, 3);
  expect(await world.settled()).toBe(first.caCert);
  return world;
}

it('a new voter gets the key, one that votes no more deletes it, and then it is the key of nothing', async () => {
  const world = await threeVoters();
  world.vote(1, 2);
  const second = await world.settled();
  expect(certificatesOf(second)).toEqual([expect.not.stringContaining(first.caCert), first.caCert]);
  world.vote(1, 2, 3);
  expect(await world.settled(), 'to let somebody vote costs no CA').toBe(second);
});

it('a leader that dies with the only copy of a new key leaves the one before, and tokens stay good', async () => {
  const world = await threeVoters();
  world.diesAfter = 'set-ca';
  world.vote(1, 2);
  await vi.waitFor(() => expect(certificatesOf(world.log.state.ca.certificates)).toHaveLength(2));
  const lost = world.log.state.ca.certificates;
  world.diesAfter = null;
  world.leader = 2;
  const certificates = await world.settled();
  expect(certificates).not.toBe(lost);
  expect(certificatesOf(certificates).slice(1)).toEqual([first.caCert]);
  await world.start(1);
  expect(await world.settled(), 'the first one is back and takes what is there').toBe(certificates);
});

it('a key that a silent voter may still have is waited for; one that nobody has is replaced', async () => {
  const world = new World();
  await world.start(1, first.caKey);
  world.vote(1);
  await world.settled();
  world.kill(1);
  for (const id of [2, 3]) await world.start(id);
  world.leader = 2;
  world.vote(1, 2, 3);
  await vi.waitFor(() => expect(world.log.state.ca.holders).toHaveLength(3));
  for (let round = 0; round < 10; round++) {
    vi.advanceTimersByTime(1_000);
    await new Promise((resolve) => setImmediate(resolve));
  }
  expect(world.log.state.ca.certificates).toBe(first.caCert);
  world.vote(2, 3);
  expect(certificatesOf(await world.settled())).toHaveLength(1);
});

it('is replaced long before it ends, by the clock of who leads, and no second time for a clock that is behind', async () => {
  const world = await threeVoters();
  world.nowMs += 15 * YEAR_MS;
  await vi.waitFor(() => {
    vi.advanceTimersByTime(1_000);
    expect(world.log.state.ca.certificates).not.toBe(first.caCert);
  });
  const second = await world.settled();
  world.leader = 2;
  world.nowMs = 0;
  expect(await world.settled()).toBe(second);
});
