/**
 * A learner sends Raft messages, refusals, responses and lease attributes with arbitrary values, while one or
 * three voters restart and lose their leader. Beside three voters it may be an ordinary learner, which is
 * first in line when a voter is demoted at the end. The seed chooses the values and the faults, but not the
 * timing. TSFLANNEL_TEST_SEED repeats a list of seeds.
 */
import { randomInt } from 'node:crypto';
import { expect, test, vi } from 'vitest';
import { Random } from '../../../../../raft/sim/random.ts';
import type { RpcRequest } from '../../../../../src/cluster/rpc/rpc.ts';
import type { Lease } from '../../../../../src/cluster/state/leases/lease.ts';
import { type ClusterState, encodeState } from '../../../../../src/cluster/state/state.ts';
import { passes, until } from '../../../../support/eventually.ts';
import { replicaOf } from '../../../../support/in-process/agents.ts';
import type { Stance } from '../../../../support/in-process/faulty-learner.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { Lies } from './lies.ts';
import { reportOf, Site, type SiteOptions, stateOf } from './site.ts';

const IS_LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const TIMEOUT_MS = 1_200_000;
const MESSAGE_INTERVAL_MS = 40;
/** How many requests it sends in a round, one after the other. */
const REQUESTS = 12;
const REFUSING: readonly Stance[] = ['claims-rollback', 'claims-removal', 'stays-away'];
/** A few elections, and a few steps towards a learner's term. */
const TERM_MAX = 50_000;
/** What a host would report if it believed the learner. */
const BELIEFS = ['removed', 'newer-epoch', 'history-diverged', 'vxlan-mac-shared', 'raft-not-running'];

const SEEDS_PER_CLUSTER = 10;

/**
 * A cluster's first seed chooses among these. An only voter obeys an ordinary learner, so its faulty one is
 * bound.
 */
const SITES: readonly SiteOptions[] = [
  { voters: 1 },
  { voters: 3 },
  { voters: 1 },
  { voters: 3, role: 'voter', uninvolvedRole: 'voter' },
];

/** The seeds for each cluster. Forming one costs as much as a seed. */
function seedGroups(): readonly (readonly number[])[] {
  const given = process.env['TSFLANNEL_TEST_SEED'];
  if (given !== undefined) return [given.split(',').map(Number)];
  if (!IS_LONG) return [[2], [3]];
  const first = 2 * randomInt(2 ** 29);
  const group = (start: number): number[] =>
    Array.from({ length: SEEDS_PER_CLUSTER }, (_, offset) => start + offset);
  return Array.from({ length: 200 / SEEDS_PER_CLUSTER }, (_, place) =>
    group(first + place * (SEEDS_PER_CLUSTER + 1)),
  );
}

class Run {
  readonly #site: Site;
  readonly #random: Random;
  readonly #lies: Lies;
  readonly #before: ClusterState;
  /** The ids of the tokens whose creation was acknowledged. */
  readonly #written: string[] = [];
  /** What was wrong at some moment, even if it has healed since. */
  readonly #faults = new Set<string>();
  /** How many probes the learner has responded to. */
  #probes = 0;

  constructor(site: Site, before: ClusterState, seed: number) {
    this.#site = site;
    this.#random = new Random(seed);
    this.#before = before;
    this.#lies = new Lies(this.#random.fork(), site.faulty, this.#before);
    site.faulty.respond = (request) => {
      if (request.method === 'probe') this.#probes += 1;
      return this.#lies.response(request, site.voters.length > 1);
    };
  }

  async run(): Promise<void> {
    const sending = setInterval(() => this.#sendMessages(), MESSAGE_INTERVAL_MS);
    try {
      await this.#round(this.#pick(REFUSING));
      await this.#round('accepts');
    } finally {
      clearInterval(sending);
    }
  }

  async #round(stance: Stance): Promise<void> {
    const site = this.#site;
    await site.faulty.take(stance);
    if (stance === 'accepts' || this.#random.chance(0.5)) await this.#disturb();
    this.#written.push(await site.write(this.#pick(site.voters)));
    if (stance === 'accepts') await this.#sendRequests();
    if (stance === 'stays-away') {
      const before = this.#probes;
      await until('a voter queries the epoch of the absent learner', () => this.#probes > before);
    }
    await passes(`all is well after a round in which the learner ${stance}`, async () => this.#expectWell());
    expect([...this.#faults]).toEqual([]);
  }

  async #disturb(): Promise<void> {
    const site = this.#site;
    const leader = await site.leader();
    const victims = this.#pick([site.voters, site.honest, [leader]]);
    const survivor = site.voters.find((voter) => !victims.includes(voter));
    if (survivor === undefined) return await site.restart(victims);
    await leader.stop();
    this.#written.push(await site.write(survivor));
    await site.start(leader);
  }

  #sendMessages(): void {
    const { honest, faulty } = this.#site;
    for (const host of honest) {
      const replica = host.agent.cluster.connectedReplica;
      if (replica === null) continue;
      const { leader, term } = replica.raft;
      if (leader === faulty.id) this.#faults.add(`${host.name} has followed the learner`);
      if (term > TERM_MAX) this.#faults.add(`${host.name} has adopted a far term`);
      faulty.send(this.#lies.message(replica));
    }
  }

  async #sendRequests(): Promise<void> {
    const site = this.#site;
    const { nodeId, host } = site.faulty;
    const { name, address, port } = host;
    // Without its true address, the voters could not dial it in the next round.
    const truth: RpcRequest = {
      method: 'propose',
      command: { kind: 'member-update', nodeId, name, address, port },
    };
    for (const request of [...Array.from({ length: REQUESTS }, () => this.#lies.request()), truth]) {
      await passes('the leader responds', async () => {
        const response = await site.faulty.ask(replicaOf(await site.leader()).id, request);
        expect(response?.kind).toBeOneOf(['applied', 'refused', 'history']);
      });
      for (const host of site.honest) this.#noteFaultsOf(host);
    }
  }

  #noteFaultsOf(host: TestHost): void {
    const { routes, fdb } = host.system.kernel;
    const note = (what: string): unknown => this.#faults.add(`${host.name} ${what}`);
    for (const code of codesOf(host)) if (BELIEFS.includes(code)) note(`has reported ${code}`);
    for (const { dst, mtu } of routes)
      if (mtu !== null && mtu < 500) note(`has routed ${dst} with MTU ${mtu}`);
    for (const { mac, dst } of fdb) {
      const owner = this.#otherLeases(this.#before).find(
        ({ attributes }) => attributes.backendData?.VtepMAC === mac,
      );
      const isRejected = /^(00:00|ff:ff|01:00)/.test(mac) || /^(0|224|255)\.|:/.test(`${dst}`);
      if (isRejected || (owner && owner.attributes.publicIp !== dst)) note(`has sent ${mac} to ${dst}`);
    }
  }

  /**
   * Throws unless the correct hosts run, and agree on a state with all writes and with nothing of the
   * learner's.
   */
  #expectWell(): void {
    const { honest, voters, exits, faulty } = this.#site;
    expect(exits).toEqual([]);
    const leases = this.#otherLeases(this.#before);
    for (const host of honest) {
      this.#noteFaultsOf(host);
      const state = stateOf(host);
      expect(replicaOf(host).raft.configuration.voters).toEqual(voters.map((voter) => replicaOf(voter).id));
      expect([...state.tokens.keys()]).toEqual(expect.arrayContaining(this.#written));
      expect([...state.members.values()].filter(({ nodeId }) => nodeId !== faulty.nodeId)).toEqual(
        [...this.#before.members.values()].filter(({ nodeId }) => nodeId !== faulty.nodeId),
      );
      expect(state.members.get(faulty.nodeId)?.wantsVoter).toBe(
        this.#before.members.get(faulty.nodeId)?.wantsVoter,
      );
      expect(this.#otherLeases(state)).toEqual(leases);
      const peers = leases.filter(({ nodeId }) => nodeId !== host.agent.cluster.nodeId);
      const routed = host.system.kernel.routes.filter(({ via }) => via !== null).map(({ dst }) => dst);
      expect(routed, `routes of ${host.name}`).toEqual(
        expect.arrayContaining(peers.map(({ subnet }) => subnet)),
      );
    }
    expect(new Set(honest.map((host) => Buffer.from(encodeState(stateOf(host))).toString())).size).toBe(1);
  }

  #otherLeases({ leases }: ClusterState): readonly Lease[] {
    return [...leases.values()].filter(({ nodeId }) => nodeId !== this.#site.faulty.nodeId);
  }

  #pick<T>(items: readonly T[]): T {
    return this.#random.pick(items) ?? expect.unreachable();
  }
}

// Each cluster adds a steady load, and more than two on one thread would mostly wait for each other.
vi.setConfig({ maxConcurrency: 2 });

/** Demotes a voter while the faulty learner acknowledges every entry. It still misreports its state. */
async function expectSoundSuccessor(site: Site): Promise<void> {
  const { faulty, uninvolved } = site;
  const acknowledging = setInterval(() => acknowledgeLog(site), MESSAGE_INTERVAL_MS);
  try {
    // A leader prefers the learners that it has watched for longest, and a new one has watched none.
    await site.voters[0].text('member transfer-leader --timeout 60s');
    const leader = await site.leader();
    const replica = replicaOf(leader);
    await until(
      'the faulty learner has caught up',
      () => replica.progress().get(faulty.id)?.match === replica.raft.last.index,
    );

    const demoted = site.voters.findLast((voter) => voter !== leader) ?? expect.unreachable();
    await leader.text(`member demote ${demoted.name} --timeout 60s`);
    const staying = site.voters.filter((voter) => voter !== demoted);
    const voters = replica.raft.configuration.voters.map((id) => replica.nameOf(id));
    expect(voters).toEqual([...staying, uninvolved].map(({ name }) => name));
  } finally {
    clearInterval(acknowledging);
  }
}

function acknowledgeLog({ voters, faulty }: Site): void {
  for (const { id: to, raft } of voters.map(replicaOf))
    faulty.send({ kind: 'append-accepted', from: faulty.id, to, term: raft.term, match: raft.last.index });
}

function codesOf(host: TestHost): readonly string[] {
  return reportOf(host).problems.map(({ code }) => code);
}

test.concurrent.for(seedGroups().map((seeds) => ({ seeds, list: seeds.join() })))(
  'the voters keep their log, members and routes beside the faulty learner of the seeds $list',
  { timeout: TIMEOUT_MS },
  async ({ seeds }) => {
    const options = SITES[(seeds[0] ?? 0) % SITES.length] ?? expect.unreachable();
    await using site = await Site.create(options);
    const before = stateOf(site.voters[0]);
    for (const seed of seeds)
      await new Run(site, before, seed).run().catch((cause: unknown) => {
        site.cluster.printLogs();
        throw new Error(`seed ${seed} of ${seeds.join()}: ${cause}`, { cause });
      });
    if (options.role === 'voter') await expectSoundSuccessor(site);
    await site.removeFaulty();
    await passes('no claim outlasts the removal', async () => {
      for (const host of site.honest) expect(codesOf(host)).not.toContain('learner-claim');
    });
  },
);
