/**
 * Measures a cluster of hundreds of hosts: three real agents as voters, one as a learner, and further learners of which
 * a hundred share a process (learners.ts). These join a hundred at a time, and the leader is killed in the middle of
 * the first hundred. Elapsed times would add up the work of all hosts, so the figures are what single agents use.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { type Ip, ipAdd, toIp } from '../../src/lib/net/ip.ts';
import { Agent } from '../lab/agent.ts';
import { type Cluster, leaderOf, startVoters } from '../lab/cluster.ts';
import type { Program } from '../lab/command.ts';
import { eventually, until } from '../lab/eventually.ts';
import { type Host, Lab } from '../lab/lab.ts';
import { type Usage, usageMeter } from './agent-usage.ts';
import { PATIENT } from './agents.ts';
import { processUsage } from './machine.ts';
import { median, round } from './statistics.ts';

const VOTERS = 3;
const STORM = 100;
const CROWD_MAC = '02:00:00:00:00:01';
const STORM_MS_MAX = 900_000;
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

/** The medians for a real agent. Its probes to the hosts of learners.ts get no response. */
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
  const { voters, further, crowd } = await makeHosts(lab, Math.max(...sizes) + joins * sizes.length);
  const cluster = await startVoters(voters, ['--network', '10.128.0.0/9']);
  const learner = new Agent(further);
  await learner.join(
    cluster.token,
    voters.map(({ address }) => address),
    PATIENT,
  );
  const programs: Program[] = [];
  const figures: Fleet[] = [];
  let hosts = VOTERS + 1;
  for (const size of sizes) {
    while (hosts < size) {
      const count = Math.min(size - hosts, STORM - (hosts % STORM));
      programs.push(startLearners(crowd, cluster, hosts, count));
      if (programs.length === 1) await replaceLeader(cluster, hosts + count / 2);
      hosts += count;
      await allKnow(programs, hosts);
      progress(`${hosts} hosts have joined`);
    }
    await delay(SETTLE_MS);
    progress(`${joins} single joins`);
    const termBefore = (await learner.ask('snapshotSave', {})).data.term;
    const samples: Samples = { idle: [], admission: [], lease: [] };
    for (let turn = 0; turn < joins; turn++) {
      const agents = { leader: await leaderKnownTo(learner, cluster), learner };
      samples.idle.push(await sample(agents, async () => undefined));
      const joiner = startLearners(crowd, cluster, hosts, 1, ['--hold-lease']);
      programs.push(joiner);
      samples.admission.push(await sample(agents, () => allKnow([joiner], hosts)));
      hosts += 1;
      const takeLease = (): Promise<void> => {
        joiner.kill('SIGUSR2');
        return allKnow(programs, hosts);
      };
      samples.lease.push(await sample(agents, takeLease));
    }
    figures.push({
      hosts: size,
      hadElection: (await learner.ask('snapshotSave', {})).data.term !== termBefore,
      leader: costOf(await leaderKnownTo(learner, cluster), 'leader', samples),
      learner: costOf(learner, 'learner', samples),
    });
    progress(JSON.stringify(figures.at(-1)));
  }
  return figures;
}

/** Creates the hosts of the real agents, and the one that has the addresses of all other learners. */
async function makeHosts(lab: Lab, size: number): Promise<{ voters: Host[]; further: Host; crowd: Host }> {
  const l2 = await lab.l2('x');
  const addresses = Array.from({ length: size }, (_, place) => addressOf(place));
  const crowd = await lab.host('crowd', { l2, address: '10.99.3.1/16' });
  await crowd.configure([
    `link set eth0 address ${CROWD_MAC}`,
    ...addresses.map((address) => `address add ${address}/16 dev eth0`),
  ]);
  const make = async (number: number): Promise<Host> => {
    const host = await lab.host(`h${number}`, { l2, address: `10.99.1.${number}/16` });
    // All namespaces share the kernel's limit of 1,024 neighbours, and permanent ones do not count.
    await host.configure(addresses.map((address) => `neighbour add ${address} lladdr ${CROWD_MAC} dev eth0`));
    return host;
  };
  return { voters: [await make(1), await make(2), await make(3)], further: await make(4), crowd };
}

function addressOf(place: number): Ip {
  return ipAdd(toIp('10.99.4.1'), place);
}

function startLearners(
  crowd: Host,
  { token, agents }: Cluster,
  firstPlace: number,
  count: number,
  options: readonly string[] = [],
): Program {
  const script = fileURLToPath(new URL('./learners.js', import.meta.url));
  const voters = agents.map(({ host }) => host.address).join();
  return crowd.start([
    process.execPath,
    script,
    token,
    voters,
    addressOf(firstPlace),
    `${count}`,
    ...options,
  ]);
}

/** Kills the leader once the cluster has this many members, and starts its agent again when another voter leads. */
async function replaceLeader({ agents }: Cluster, members: number): Promise<void> {
  const leader = await leaderOf(agents);
  await until(`${members} members`, async () => (await leader.members()).length >= members);
  await leader.kill();
  await leaderOf(agents.filter((agent) => agent !== leader));
  await leader.agent();
}

/** Avoids `status`, which would make the measured agents diagnose hundreds of hosts that respond to no probe. */
function leaderKnownTo(learner: Agent, { agents }: Cluster): Promise<Agent> {
  return eventually('a leader', async () => {
    const leader = (await learner.members()).find((member) => member.leader);
    return agents.find(({ host }) => host.name === leader?.name);
  });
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
    rssMb: round(processUsage(agent.program.pid).rssBytes / 1e6),
  };
}

function usageOf(amount: (unit: keyof Usage) => number): Usage {
  return { cpuMs: Math.round(amount('cpuMs')), bytes: Math.round(amount('bytes')) };
}

/** Waits until all learners of these programs know of this number of leases. */
async function allKnow(programs: readonly Program[], leases: number): Promise<void> {
  const knows = ({ stdout }: Program): true | undefined =>
    stdout.split('\n').includes(`${leases}`) || undefined;
  const what = `all learners knew of ${leases} leases`;
  await Promise.all(programs.map((one) => one.until(() => knows(one), what, STORM_MS_MAX)));
}
