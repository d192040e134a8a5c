/**
 * Exchanges of a voter for a learner: interrupted, missed by an absent host, or beside a learner whose state
 * differs.
 */
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { expect } from 'vitest';
import type { Entry } from '../../../../../raft/core/types.ts';
import { LevelStorage } from '../../../../../raft/index.ts';
import type { Random } from '../../../../../raft/sim/random.ts';
import { eventually, passes, until } from '../../../../support/eventually.ts';
import type { Machine } from './machine.ts';
import { type Cut, pick } from './plan.ts';
import { PowerCut } from './power-cut.ts';
import type { Site } from './site.ts';

/** The power fails after this time at the latest, because the hosts may never get to the chosen entry. */
const CUT_MS = 2_500;

export class Exchanges {
  readonly #site: Site;
  readonly #random: Random;
  /** The voter whose demotion was begun last. */
  #outgoing: Machine | null = null;
  #networks = 0;

  constructor(site: Site, random: Random) {
    this.#site = site;
    this.#random = random;
  }

  /**
   * Hosts crash in the middle of an exchange. The fewest that can elect a leader return first, and then the
   * others.
   */
  async interrupt({ entry, reaches, isCaLate, isTotal }: Cut): Promise<void> {
    const site = this.#site;
    const random = this.#random;
    const incoming = await this.#promoteLearner();
    const outgoing = pick(random, site.voters);
    const staying = site.voters.filter((voter) => voter !== outgoing);
    const victims = isTotal ? site.machines : random.sample([incoming, ...site.voters], random.integer(1, 3));

    const leader = await this.#leader();
    const last = (leader.replica?.raft.last.index ?? expect.unreachable()) + entry;
    const cut = new PowerCut();
    for (const victim of victims) {
      const isReached = reaches === 'some' ? random.chance(0.5) : reaches === 'all' || victim === incoming;
      cut.include(victim, isReached ? last : last - 1);
      site.note(victim, `will crash with ${isReached ? entry : entry - 1} entries of the exchange`);
    }
    if (isCaLate) cut.delayCaUpkeep(leader);
    this.#outgoing = outgoing;
    site.note(leader, `demotes ${outgoing.name}`);
    const demotion = {
      kind: 'member-role',
      nodeId: outgoing.host.agent.cluster.nodeId,
      wantsVoter: false,
    } as const;
    const proposed = Promise.allSettled([leader.replica?.propose(demotion, AbortSignal.timeout(CUT_MS))]);
    await Promise.race([cut.delivery(), delay(CUT_MS)]);
    await cut.strike();
    await proposed;

    const first = random.chance(0.8) ? [incoming, ...staying] : [];
    for (const machine of [...first, ...random.sample(victims, victims.length)])
      if (machine.isOff && !site.canElect) await site.powerOn(machine);
    site.note(await this.#leader(), 'leads');
    await site.powerOnAll();
  }

  /**
   * One host is off during these exchanges. When it returns, the leader is a host that it knows as a learner,
   * if one votes.
   */
  async missBy(absent: Machine, exchanges: number): Promise<void> {
    const site = this.#site;
    const formerLearners = site.learners;
    const wasVoter = site.voters.includes(absent);
    await site.powerOff(absent);
    for (let count = 0; count < exchanges; count++) {
      const outgoing = count === 0 && wasVoter ? absent : pick(this.#random, site.voters);
      const incoming = await this.#promoteLearner();
      site.note(incoming, `replaces ${outgoing.name}`);
      await this.#demote(outgoing);
    }

    const unknown = site.voters.find((voter) => formerLearners.includes(voter));
    if (unknown !== undefined) await this.#command(`member transfer-leader ${unknown.name}`);
    await site.powerOn(absent);
  }

  /**
   * The learner that is next in line has another policy in its log than all other hosts. It must not get the
   * vote.
   */
  async offerToAlteredLearner(): Promise<void> {
    const site = this.#site;
    const altered =
      site.learners.find(({ wantsVoter }) => wantsVoter !== false) ?? (await this.#promoteLearner());
    const { id } = altered.replica ?? expect.unreachable();
    await this.#alter(altered);
    // The vacancy comes either after the hosts have compared their states, or before.
    if (this.#random.chance(0.5))
      await until(`${altered.name} reports the difference`, () =>
        altered.report.problems.some(({ code }) => code === 'history-diverged'),
      );

    this.#outgoing = pick(this.#random, site.voters);
    const leader = await this.#leader();
    // Without a sound learner, the demotion waits until the altered one has rejoined.
    const { code } = await leader.host.run(`member demote ${this.#outgoing.name} --timeout 3s`);
    site.note(leader, `member demote ${this.#outgoing.name}: exit ${code}`);
    for (const { name, replica } of site.machines)
      expect(replica?.isVoter(id), `${name} lists the altered ${altered.name} as a voter`).toBe(false);
  }

  /** Repeats the demotion that was begun last, as its user would after the repair. */
  async finish(): Promise<void> {
    if (this.#outgoing !== null) await this.#demote(this.#outgoing);
    this.#outgoing = null;
  }

  /**
   * A single promotion waits for a demotion. A learner that waits already is taken, because two would both
   * get a vote.
   */
  async #promoteLearner(): Promise<Machine> {
    const { learners } = this.#site;
    const incoming = learners.find(({ wantsVoter }) => wantsVoter) ?? pick(this.#random, learners);
    await this.#command(`member promote ${incoming.name}`);
    return incoming;
  }

  async #demote({ name }: Machine): Promise<void> {
    await this.#command(`member demote ${name}`);
    await passes('the CA is replaced', async () => this.#site.expectCaKeyOnVoters());
  }

  /** Creates a network whose policy is `enforce`, except in the database of this host. */
  async #alter(learner: Machine): Promise<void> {
    const site = this.#site;
    // An entry that a snapshot has replaced can no longer be altered.
    for (let isAltered = false; !isAltered;) {
      const name = `altered${++this.#networks}`;
      await this.#command(`network create ${name} --policy enforce`);
      await passes('the network reaches all hosts', () => site.expectWhole());
      await learner.stop();
      isAltered = await weakenPolicy(learner, name);
      site.note(learner, `has another policy for ${name}: ${isAltered}`);
      await learner.launch();
    }
  }

  async #command(words: string): Promise<void> {
    const leader = await this.#leader();
    this.#site.note(leader, words);
    await leader.host.text(`${words} --timeout 60s`);
  }

  #leader(): Promise<Machine> {
    return eventually('a leader', () => this.#site.leader ?? undefined);
  }
}

/**
 * Rewrites the entry that creates a network, in the database of a stopped host. False if a snapshot covers
 * that entry.
 */
async function weakenPolicy({ host }: Machine, network: string): Promise<boolean> {
  const { clusterId, replicaId, epoch } = host.agent.cluster.membership;
  const directory = join(host.dataDir, epoch === 1 ? 'raft' : `raft-${epoch}`);
  await using storage = await LevelStorage.open(directory, { cluster: clusterId, replica: replicaId });
  const { hardState, entries, snapshot } = await storage.load();

  const textOf = (entry: Entry): string =>
    entry.kind === 'command' ? Buffer.from(entry.payload).toString() : '';
  const original = entries.find((entry) => textOf(entry).includes(`"${network}"`));
  if (original === undefined || original.index <= (snapshot?.meta.last.index ?? 0)) return false;
  const altered = { ...original, payload: Buffer.from(textOf(original).replace('"enforce"', '"audit"')) };
  const later = entries.filter(({ index }) => index > original.index);
  const unchanged = { hardState, snapshot: null, compactTo: null };
  await storage.write({ ...unchanged, truncateFrom: original.index, entries: [altered, ...later] });
  return true;
}
