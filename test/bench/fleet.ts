/**
 * Measures a cluster of hundreds of hosts: three real agents as voters, one as a learner, and further learners of which
 * a hundred share a process (learners.ts). These join a hundred at a time, and the leader is killed in the middle of
 * the first hundred. Elapsed times would add up the work of all hosts, so the figures are what single agents use.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { until } from '../support/eventually.ts';
import { type Agent, executable } from '../support/lab/agent.ts';
import { leaderOf } from '../support/lab/cluster.ts';
import { Lab } from '../support/lab/lab.ts';
import { type Usage, usageMeter } from './agent-usage.ts';
import { FleetLab, knowsLeases } from './fleet-lab.ts';
import { memoryMb } from './memory.ts';
import { median, round } from './statistics.ts';

const STORM = 100;
/** How long agents stay busy after a hundred joins. */
const SETTLE_MS = 15_000;
/** How long they stay busy after one change. They batch leases for up to two seconds. */
const AFTERMATH_MS = 3_000;

/** The figures of the cluster at one size. */
export interface Fleet {
  readonly hosts: number;
  /** An election during the measurement, as on an overloaded machine, spoils the leader's figures. */
  readonly hadElection: boolean;
  readonly leader: Cost;
  readonly learner: Cost;
}

/** The medians for a real agent. */
interface Cost {
  /** Another host's whole join, including its lease, beyond idling. */
  readonly join: Usage;
  /** That lease alone. */
  readonly lease: Usage;
  readonly idlePerSecond: Usage;
  readonly rssMb: number;
}

type Role = 'leader' | 'learner';

/** What each agent used during a step. */
interface Sample extends Readonly<Record<Role, Usage>> {
  readonly seconds: number;
}

type Samples = Readonly<Record<'idle' | 'admission' | 'lease', Sample[]>>;

export interface FleetPlan {
  /** The numbers of hosts at which the growing cluster is measured. */
  readonly sizes: readonly number[];
  /**
   * How often a further host joins at each size. The first joins compete with the aftermath of the last hundred, and one or
   * two may fall into a snapshot of all learners.
   */
  readonly joins: number;
}

export const WHOLE_FLEET: FleetPlan = { sizes: [50, 200, 500], joins: 9 };
export const SHORT_FLEET: FleetPlan = { sizes: [50], joins: 3 };

export async function measureFleet(
  { sizes, joins }: FleetPlan,
  progress: (text: string) => void,
): Promise<readonly Fleet[]> {
  await using lab = await Lab.createPlain();
  const fleet = await FleetLab.start(lab, {
    build: executable(),
    simulatedMax: Math.max(...sizes) + joins * sizes.length,
  });
  const learner = await fleet.createAgent();
  await fleet.join(learner);
  await fleet.enableContainers();
  const figures: Fleet[] = [];
  for (const size of sizes) {
    while (fleet.hosts < size) {
      const count = Math.min(size - fleet.hosts, STORM - (fleet.hosts % STORM));
      fleet.startRack(count, ['--containers']);
      if (fleet.racks.length === 1) await replaceLeader(fleet.voters, fleet.hosts - count / 2);
      await fleet.caughtUp();
      await fleet.haveAllLists();
      progress(`${fleet.hosts} hosts have joined`);
    }
    await delay(SETTLE_MS);
    progress(`${joins} single joins`);
    const termBefore = (await learner.ask('snapshotSave', {})).data.term;
    const samples: Samples = { idle: [], admission: [], lease: [] };
    for (let turn = 0; turn < joins; turn++) {
      const agents = { leader: (await fleet.roles()).leader, learner };
      samples.idle.push(await sample(agents, async () => undefined));
      const joiner = fleet.startRack(1, ['--hold-lease']).program;
      samples.admission.push(await sample(agents, () => knowsLeases(joiner, fleet.hosts - 1)));
      const takeLease = (): Promise<void> => {
        joiner.kill('SIGUSR2');
        return fleet.caughtUp();
      };
      samples.lease.push(await sample(agents, takeLease));
    }
    figures.push({
      hosts: size,
      hadElection: (await learner.ask('snapshotSave', {})).data.term !== termBefore,
      leader: costOf((await fleet.roles()).leader, 'leader', samples),
      learner: costOf(learner, 'learner', samples),
    });
    progress(JSON.stringify(figures.at(-1)));
  }
  return figures;
}

/** Kills the leader once the cluster has this many members, and starts its agent again when another voter leads. */
async function replaceLeader(agents: readonly Agent[], members: number): Promise<void> {
  const leader = await leaderOf(agents);
  await until(`${members} members`, async () => (await leader.members()).length >= members);
  await leader.kill();
  await leaderOf(agents.filter((agent) => agent !== leader));
  await leader.agent();
}

async function sample(agents: Readonly<Record<Role, Agent>>, step: () => Promise<void>): Promise<Sample> {
  const startMs = performance.now();
  const leader = usageMeter(agents.leader);
  const learner = usageMeter(agents.learner);
  await step();
  await delay(AFTERMATH_MS);
  return { leader: leader(), learner: learner(), seconds: (performance.now() - startMs) / 1_000 };
}

function costOf(agent: Agent, role: Role, samples: Samples): Cost {
  const idle = (unit: keyof Usage): number =>
    median(samples.idle.map((one) => one[role][unit] / one.seconds));
  const beyondIdle = (step: keyof Samples, unit: keyof Usage): number =>
    median(samples[step].map((one) => one[role][unit] - idle(unit) * one.seconds));
  return {
    join: usageOf((unit) => beyondIdle('admission', unit) + beyondIdle('lease', unit)),
    lease: usageOf((unit) => beyondIdle('lease', unit)),
    idlePerSecond: usageOf(idle),
    rssMb: round(memoryMb(agent.program.pid, 'resident')),
  };
}

function usageOf(amount: (unit: keyof Usage) => number): Usage {
  return { cpuMs: Math.round(amount('cpuMs')), bytes: Math.round(amount('bytes')) };
}
