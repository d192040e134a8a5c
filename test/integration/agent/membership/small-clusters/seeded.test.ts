/**
 * Clusters of one, two and three hosts under random changes. Any set of hosts is restored, each from its own moment, or some
 * are cloned, damaged or reinstalled. After each round, a user who runs only the first command of the advice must arrive at
 * one state and all routes, with at most one pasted line on each host. The seed chooses the faults,
 * but not the timing. TSFLANNEL_TEST_SEED repeats one.
 */
import { randomInt } from 'node:crypto';
import { setTimeout as delay } from 'node:timers/promises';
import { expect, test } from 'vitest';
import { Random } from '../../../../../raft/sim/random.ts';
import { passes } from '../../../../lab/eventually.ts';
import { DAMAGES, type DiskImage, type Machine } from './machine.ts';
import { Operator } from './operator.ts';
import { Site, WINDOW_MS } from './site.ts';

const IS_LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const FAULTS = ['revert', 'clone', 'damage', 'reinstall'] as const;
const TIMEOUT_MS = 600_000;

function seeds(): readonly number[] {
  const given = process.env['TSFLANNEL_TEST_SEED'];
  if (given !== undefined) return given.split(',').map(Number);
  if (!IS_LONG) return [2, 4, 6, 23];
  const first = randomInt(2 ** 30);
  return Array.from({ length: 100 }, (_, offset) => first + offset);
}

class Run {
  readonly #site: Site;
  readonly #random: Random;
  readonly #operator: Operator;
  readonly #images = new Map<Machine, DiskImage[]>();
  /** The networks that the cluster had after the last repair, or has acknowledged since. */
  #acknowledged: string[] = [];
  /** Each node id with each subnet that it has had. */
  readonly #held = new Set<string>();
  #changes = 0;
  /** The first host's disk before any other had joined. */
  #foundingImage: DiskImage | null = null;

  constructor(site: Site, seed: number) {
    this.#site = site;
    this.#random = new Random(seed);
    this.#operator = new Operator(site, this.#random.fork());
  }

  async run(): Promise<void> {
    await this.#site.form(async (founder) => {
      this.#foundingImage = await this.#keepImage(founder);
    });
    for (let rounds = this.#random.integer(1, 3); rounds > 0; rounds--) await this.#round();
  }

  async #round(): Promise<void> {
    const site = this.#site;
    const random = this.#random;
    await this.#ageImages();
    const hasThreeVoters = site.leader?.replica?.raft.configuration.voters.length === 3;
    const networksBefore = [...this.#acknowledged];
    const subnetsBefore = this.#subnets();
    const isDisaster = random.chance(0.6);
    const count = isDisaster ? random.integer(1, site.machines.length) : random.chance(0.25) ? 2 : 1;
    const victims = random.sample(site.machines, count);
    const hasIntactHost = victims.length < site.machines.length;
    const off = site.machines.filter((machine) => !victims.includes(machine) && random.chance(0.3));
    for (const machine of off) {
      site.note(machine, 'power off');
      await machine.powerOff();
    }
    if (isDisaster) for (const victim of victims) await victim.powerOff();
    for (const victim of victims) await this.#strike(victim, isDisaster ? 'revert' : this.#pick(FAULTS));
    // A disk from a host's time as the only voter acknowledges changes alone, and the user must choose a history.
    const hasOnlyVoter = site.machines.some(({ replica }) => replica?.isOnlyVoter);
    for (let count = random.integer(0, 3); count > 0; count--) await this.#change();
    for (const machine of site.machines.filter(({ isOff }) => isOff)) {
      site.note(machine, 'power on');
      await machine.powerOn();
    }
    await this.#operator.repair();

    const { followed, hasLostHosts } = this.#operator;
    const networks = await this.#pick(site.machines).networks();
    if (hasThreeVoters && !hasOnlyVoter && victims.length === 1 && off.length === 0) {
      const recoveries = followed.filter(({ first }) => first?.command.includes('recover'));
      expect(recoveries, 'one fault among three voters needs no recovery').toEqual([]);
      expect(networks).toEqual(expect.arrayContaining(this.#acknowledged));
    }
    // What an intact host had is lost only by advice that names it.
    const isNamed = (network: string): boolean =>
      followed.some(({ text }) => new RegExp(`network ${network}\\b| more\\.`).test(text));
    const lost = networksBefore.filter((network) => !networks.includes(network) && !isNamed(network));
    if (hasIntactHost && !hasLostHosts) expect(lost).toEqual([]);
    this.#expectSubnetsKept(subnetsBefore);
    this.#acknowledged = [...networks];
    await this.#changeEverywhere();
  }

  /** The subnets by node id, which only a reinstallation changes. */
  #subnets(): ReadonlyMap<string, unknown> {
    return new Map(this.#site.machines.map(({ report }) => [report.node.id, report.lease?.subnet]));
  }

  /** A host gets another subnet only if the chosen copy has leased its own to another host, or one of its earlier ones to it. */
  #expectSubnetsKept(before: ReadonlyMap<string, unknown>): void {
    const leases = [...(this.#site.leader?.replica?.state?.leases.values() ?? [])];
    for (const [nodeId, subnet] of before) this.#held.add(`${nodeId} ${subnet}`);
    for (const [nodeId, subnet] of this.#subnets()) {
      const isTaken = leases.some((lease) => lease.subnet === before.get(nodeId) && lease.nodeId !== nodeId);
      if (before.has(nodeId) && !isTaken) expect(this.#held).toContain(`${nodeId} ${subnet}`);
    }
  }

  /** Backs up the disks one after another while containers start and settings change, and lets the cluster move on. */
  async #ageImages(): Promise<void> {
    const { machines } = this.#site;
    for (const machine of this.#random.sample(machines, machines.length)) {
      await this.#keepImage(machine);
      await this.#pick(machines).runContainer(`box${++this.#changes}`);
      if (this.#random.chance(0.5)) await this.#changeEverywhere();
      if (machines.length > 1 && this.#random.chance(0.7)) await delay(WINDOW_MS);
    }
    await this.#changeEverywhere();
    if (machines.length > 1) await delay(WINDOW_MS);
  }

  async #keepImage(machine: Machine): Promise<DiskImage> {
    const image = await machine.takeImage();
    this.#images.set(machine, [...(this.#images.get(machine) ?? []), image]);
    return image;
  }

  async #strike(victim: Machine, fault: (typeof FAULTS)[number]): Promise<void> {
    const site = this.#site;
    const images = this.#images.get(victim) ?? [];
    // The latest backup is the usual choice.
    const image = this.#pick(this.#random.chance(0.5) ? images.slice(-1) : images);
    site.note(victim, `${fault}, image ${images.indexOf(image) + 1} of ${images.length}`);
    switch (fault) {
      case 'revert':
        return await victim.boot(image);
      case 'clone':
        // Nobody could tell a clone that knows no other host from its original, unless both run.
        if (site.machines.length > 1 && this.#random.chance(0.3) && image !== this.#foundingImage) {
          site.note(victim, 'power off');
          await victim.powerOff();
        }
        return await site.add(victim.name).boot(image);
      case 'damage':
        await victim.stop();
        victim.damage(this.#pick(DAMAGES));
        return await victim.powerOn();
      case 'reinstall':
        this.#images.delete(victim);
        return await victim.boot(null);
    }
  }

  /** Tries to create a network on the leader, and returns whether that was acknowledged. */
  async #change(): Promise<boolean> {
    const { leader } = this.#site;
    if (leader === null) return false;
    const name = `net${++this.#changes}`;
    const { code } = await leader.host.run(`network create ${name} --timeout 3s`);
    this.#site.note(leader, `network create ${name}: exit ${code}`);
    if (code === 0) this.#acknowledged.push(name);
    return code === 0;
  }

  async #changeEverywhere(): Promise<void> {
    await passes('the cluster accepts a change', async () => expect(await this.#change()).toBe(true));
    await passes('the change reaches all hosts', () => this.#site.expectWhole());
  }

  #pick<T>(items: readonly T[]): T {
    return this.#random.pick(items) ?? expect.unreachable();
  }
}

test.concurrent.for(seeds())(
  'following the messages repairs the cluster of seed %i',
  { timeout: TIMEOUT_MS },
  async (seed) => {
    await using site = await Site.create();
    for (const name of ['a', 'b', 'c'].slice(0, 1 + (seed % 3))) site.add(name);
    await new Run(site, seed).run().catch((cause: unknown) => {
      throw new Error(`seed ${seed}:\n${site.describe()}`, { cause });
    });
  },
);
