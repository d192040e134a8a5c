/** Which hosts have the CA key while voters come, go and die. The hosts share one log, without network or Raft. */
import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { expect, it, onTestFinished, vi } from 'vitest';
import { type Configuration, type ReplicaId, toReplicaId } from '../../../../raft/core/types.ts';
import {
  certificatesOf,
  isKeyOf,
  makeCa,
} from '../../../../src/cluster/certificates/certificate-authority.ts';
import { Credentials } from '../../../../src/cluster/certificates/credentials.ts';
import { createIdentity } from '../../../../src/cluster/certificates/identity.ts';
import { loadCaKey, saveCaKey } from '../../../../src/cluster/cluster-file.ts';
import { type KeyHoldingReplica, startCaRotation } from '../../../../src/cluster/renewal/ca-rotation.ts';
import type { Worker } from '../../../../src/lib/async/worker.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import { cluster } from '../../../support/samples/cluster-state.ts';
import { temporaryDirectory } from '../../../support/temporary-directory.ts';
import { changeEvents, clusterId, membershipOf, useFakeTime } from '../fixtures.ts';

const first = makeCa(clusterId, 1);
const logger = recordingLog().log;
const YEAR_MS = 365 * 86_400_000;

useFakeTime();

class World {
  readonly log = cluster(1, { clusterId, caCertificates: first.caCert });
  readonly #voters = new Map<ReplicaId, { readonly voter: KeyHoldingReplica; readonly worker: Worker }>();
  readonly #changes = changeEvents();
  readonly #directory = temporaryDirectory();
  configuration: Configuration = { voters: [], outgoing: [], learners: [] };
  leader = 1;
  /** The leader dies right after it has proposed a command of this kind. */
  diesAfter: 'set-ca' | null = null;
  /** This host has missed the promotions of the others, and refuses them the key. */
  outdated: number | null = null;

  constructor() {
    onTestFinished(() => {
      for (const id of [...this.#voters.keys()]) this.kill(id);
    });
  }

  directory(id: number): string {
    return join(this.#directory, `${id}`);
  }

  async start(id: number, caKey?: string): Promise<void> {
    mkdirSync(this.directory(id), { recursive: true });
    if (caKey !== undefined) await saveCaKey(this.directory(id), 1, caKey);
    const stored = await loadCaKey(this.directory(id), 1);
    const credentials = new Credentials(createIdentity(), membershipOf(id, { caCert: first.caCert }), stored);
    const voter = this.#voter(toReplicaId(id), credentials);
    const worker = startCaRotation(voter, this.directory(id), 1, logger);
    this.#voters.set(voter.id, { voter, worker });
  }

  kill(id: number): void {
    void this.#voters.get(toReplicaId(id))?.worker.close();
    this.#voters.delete(toReplicaId(id));
  }

  vote(...voters: readonly number[]): void {
    this.configuration = { voters: voters.map(toReplicaId), outgoing: [], learners: [] };
    this.#changes.notify();
  }

  /** Waits until all running voters have the current key, in memory and on disk, and no other host has a key. */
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
      onChange: this.#changes.onChange,
      ask: async (to, request) => {
        const asked = this.#voters.get(to)?.voter;
        if (asked === undefined) return undefined;
        const earlier = 'orEarlier' in request ? asked.credentials.caKeys[0] : undefined;
        const caKey = asked.credentials.authority(this.log.state)?.caKey ?? earlier;
        if (to === this.outdated || !this.log.state.ca.holders.includes(id))
          return { kind: 'refused', refusal: { code: '', exitCode: 6, text: '', fix: '' } };
        return caKey === undefined ? { kind: 'uncertain' } : { kind: 'ca-key', caKey };
      },
      leadership: {
        propose: async (proposal) => {
          const result = this.log.apply(proposal);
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

it('a new voter gets the CA key, and a demoted voter deletes it and the CA is rotated', async () => {
  const world = await threeVoters();
  world.vote(1, 2);
  const second = await world.settled();
  expect(certificatesOf(second)).toEqual([expect.not.stringContaining(first.caCert), first.caCert]);
  world.vote(1, 2, 3);
  expect(await world.settled(), 'to let somebody vote costs no CA').toBe(second);
});

it('if the leader dies with the only copy of a new CA key, the previous key and tokens stay valid', async () => {
  const world = await threeVoters();
  world.diesAfter = 'set-ca';
  world.vote(1, 2);
  await vi.waitFor(() => expect(certificatesOf(world.log.state.ca.certificates)).toHaveLength(2), 10_000);
  const lost = world.log.state.ca.certificates;
  world.diesAfter = null;
  world.leader = 2;
  const certificates = await world.settled();
  expect(certificates).not.toBe(lost);
  expect(certificatesOf(certificates).slice(1)).toEqual([first.caCert]);
  await world.start(1);
  expect(await world.settled(), 'the first one is back and takes what is there').toBe(certificates);
});

it("a new leader without the lost CA key signs the next CA with another voter's earlier key", async () => {
  const world = await threeVoters();
  world.diesAfter = 'set-ca';
  world.vote(1, 2, 4);
  await vi.waitFor(() => expect(certificatesOf(world.log.state.ca.certificates)).toHaveLength(2), 10_000);
  world.diesAfter = null;
  world.leader = 4;
  await world.start(1);
  await world.start(4);
  expect(certificatesOf(await world.settled()).slice(1)).toEqual([first.caCert]);
});

it('a CA key that an unreachable voter may hold is waited for, and one that no voter holds is replaced', async () => {
  const world = new World();
  await world.start(1, first.caKey);
  world.vote(1);
  await world.settled();
  world.kill(1);
  for (const id of [2, 3]) await world.start(id);
  world.leader = 2;
  world.vote(1, 2, 3);
  await vi.waitFor(() => expect(world.log.state.ca.holders).toHaveLength(3), 10_000);
  for (let round = 0; round < 10; round++) {
    vi.advanceTimersByTime(1_000);
    await new Promise((resolve) => setImmediate(resolve));
  }
  expect(world.log.state.ca.certificates).toBe(first.caCert);
  world.vote(2, 3);
  expect(certificatesOf(await world.settled())).toHaveLength(1);
});

it("the CA is rotated well before expiry by the leader's clock, and not again for a slow clock", async () => {
  const world = await threeVoters();
  vi.setSystemTime(Date.now() + 15 * YEAR_MS);
  await vi.waitFor(() => {
    vi.advanceTimersByTime(1_000);
    expect(world.log.state.ca.certificates).not.toBe(first.caCert);
  });
  const second = await world.settled();
  world.leader = 2;
  vi.setSystemTime(0);
  expect(await world.settled()).toBe(second);
});

it('a leader that is not yet listed as a holder gets the key, and then replaces the CA', async () => {
  const world = await threeVoters();
  // Host 3 stays off with its key, so only the list of holders shows that the CA is due.
  world.kill(3);
  await world.start(4);
  world.leader = 4;
  world.vote(1, 2, 4);
  expect(certificatesOf(await world.settled()).slice(1)).toEqual([first.caCert]);
});

it('an unlisted leader with an outdated key fetches the current one, so the chain keeps every CA', async () => {
  const world = await threeVoters();
  world.kill(3);
  world.vote(1, 2);
  const second = await world.settled();
  world.leader = 3;
  world.vote(1, 2, 3);
  await world.start(3);
  expect(await world.settled()).toBe(second);
});

it('a leader with an earlier key does not wait forever for a voter that refuses the current one', async () => {
  const world = await threeVoters();
  world.kill(3);
  world.vote(1, 2);
  const second = await world.settled();
  world.kill(1);
  world.outdated = 2;
  world.leader = 3;
  world.vote(1, 2, 3);
  await world.start(3);
  const third = await world.settled();
  expect(third).not.toBe(second);
  expect(certificatesOf(third).slice(1)).toEqual([first.caCert]);
});
