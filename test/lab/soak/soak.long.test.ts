/**
 * Random faults on five hosts, from one seed, for thirty minutes. Every ten seconds the faults pause. Within five seconds
 * every container must then reach every other, our rules must be in place, and all agents must list the same leases, none of
 * which overlap. In the end memory and file descriptors must not have grown.
 */
import { describe, expect, test } from 'vitest';
import { Random } from '../../../raft/sim/random.ts';
import { areWell, voters } from '../../support/lab/cluster.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { SEED } from '../../support/seed.ts';
import { AGENT_FAULTS, NETWORK_FAULTS, Nemesis, REPLACED } from './faults.ts';
import { Site, strain, type Usage, usageOf } from './site.ts';

const MINUTES = Number(process.env['TSFLANNEL_SOAK_MINUTES'] ?? 30);
const FAULTS_MS = 10_000;
/** The time allowed from the last fault until all containers reach each other, on a quiet machine. */
const REACH_MS = 5_000;
/** A learner makes room for a new host in one round of this many. */
const REPLACE_EVERY = 3;
/** The hosts whose agents are never killed: one voter, and the learner behind the router. */
const SPARED = ['c', 'd'];
/** The growth of memory that is allowed: the heap of a young agent still grows, and V8 frees memory late. */
const GROWTH_MIB = 16;
/** The growth of descriptors that is allowed, for connections to agents that were just killed. */
const GROWTH_FDS = 6;

interface Round {
  readonly reachMs: number;
  readonly strain: number;
}

describe(`five hosts, TSFLANNEL_TEST_SEED=${SEED}`, () => {
  const end = performance.now() + MINUTES * 60_000;
  let site: Site;
  let agents: Nemesis;
  let network: Nemesis;
  const rounds: Round[] = [];
  const usage = new Map<string, Usage[]>(SPARED.map((name) => [name, []]));

  useLab(async (lab: Lab) => {
    site = await Site.create(lab);
    const random = new Random(SEED);
    agents = new Nemesis(site, random.fork(), AGENT_FAULTS, SPARED);
    network = new Nemesis(site, random.fork(), NETWORK_FAULTS);
  });

  async function faults(): Promise<void> {
    const deadline = performance.now() + FAULTS_MS;
    for (const { log } of [agents, network]) log.length = 0;
    const ofAgents = async (): Promise<void> => {
      if (rounds.length % REPLACE_EVERY === 1) await agents.replace('e');
      await agents.strikeUntil(deadline);
    };
    await Promise.all([ofAgents(), network.strikeUntil(deadline)]);
    await network.lastBlow();
  }

  /** Resolves when all containers reach each other; throws when that takes longer than it may. */
  async function recovery(): Promise<Round> {
    const since = performance.now();
    const measured = strain();
    for (;;) {
      const broken = await site.broken();
      const reachMs = performance.now() - since;
      const round = { reachMs, strain: await measured };
      const boundMs = REACH_MS * round.strain;
      if (reachMs > boundMs) throw new Error(tooLate(broken, reachMs, boundMs));
      if (broken.length === 0) return round;
    }
  }

  function tooLate(broken: readonly string[], reachMs: number, boundMs: number): string {
    const faults = [...agents.log, ...network.log].join('\n');
    const what = broken.length === 0 ? 'all is well, but only now' : broken.join(', ');
    return `${Math.round(reachMs)} ms of ${Math.round(boundMs)} after the last fault: ${what}. The faults:\n${faults}`;
  }

  test(
    `${MINUTES} minutes of faults: after every ten seconds all containers reach each other, and no leases overlap`,
    async () => {
      while (performance.now() < end) {
        await faults();
        const round = await recovery();
        rounds.push(round);
        expect(await site.agreedLeases(6 * REACH_MS * round.strain)).toHaveLength(site.posts.length);
        for (const [name, samples] of usage) samples.push(usageOf(site.post(name)));
      }
      process.stdout.write(summary(rounds, [agents, network], usage));
    },
    MINUTES * 60_000 * 3,
  );

  test('every kind of fault was injected', () => {
    const kinds = [...AGENT_FAULTS, ...NETWORK_FAULTS].map(({ kind }) => kind);
    const struck = new Set([...agents.counts.keys(), ...network.counts.keys()]);
    expect([...kinds, REPLACED].filter((kind) => !struck.has(kind))).toEqual([]);
  });

  test.each(SPARED)('the agent of %s, which was never killed, leaks no resources', (name) => {
    const growth = (of: (one: Usage) => number): number => {
      const [first = Number.NaN, , last = Number.NaN] = thirds((usage.get(name) ?? []).map(of));
      return last - first;
    };
    expect.soft(growth(({ rssMiB }) => rssMiB)).toBeLessThan(GROWTH_MIB);
    expect.soft(growth(({ fds }) => fds)).toBeLessThan(GROWTH_FDS);
  });

  test('the cluster ends with three voters', async () => {
    await voters(
      site.posts.map(({ agent }) => agent),
      3,
    );
  });

  // The return to direct paths may take a minute, which is too long for a short soak.
  if (MINUTES >= 30)
    test('doctor reports no findings on any host', async () => {
      await areWell(site.posts.map(({ agent }) => agent));
    });
});

function median(values: readonly number[]): number {
  const sorted = [...values].sort((a, b) => a - b);
  return sorted[Math.floor(sorted.length / 2)] ?? Number.NaN;
}

/** The medians of the first, the middle and the last third. */
function thirds(values: readonly number[]): readonly number[] {
  const size = Math.max(1, Math.floor(values.length / 3));
  return [values.slice(0, size), values.slice(size, -size), values.slice(-size)].map(median);
}

function summary(
  rounds: readonly Round[],
  nemeses: readonly Nemesis[],
  usage: ReadonlyMap<string, readonly Usage[]>,
): string {
  const counts = nemeses.flatMap(({ counts: one }) => [...one]);
  const reach = rounds.map(({ reachMs }) => reachMs);
  const worst = rounds.reduce((one, other) => (other.reachMs > one.reachMs ? other : one));
  const total = counts.reduce((sum, [, count]) => sum + count, 0);
  return [
    `    ${rounds.length} rounds, ${total} faults: ${counts.map(([kind, count]) => `${kind} ${count}`).join(', ')}`,
    `    all reached all after ${Math.round(median(reach))} ms, at worst ${Math.round(worst.reachMs)} ms on a machine strained ${worst.strain.toFixed(1)} times`,
    ...[...usage].map(([name, samples]) => {
      const mib = thirds(samples.map(({ rssMiB }) => rssMiB)).map(Math.round);
      const fds = thirds(samples.map((one) => one.fds));
      return `    the agent of ${name}, third by third: ${mib.join(', ')} MiB, ${fds.join(', ')} descriptors`;
    }),
    '',
  ].join('\n');
}
