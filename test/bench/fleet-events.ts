/**
 * Measures how real agents get through what happens in a large cluster: racks fail, a host joins, all voters restart.
 * Each row builds a new cluster, for this build and then for the build of `--against`.
 */
import { loadavg } from 'node:os';
import { setTimeout as delay } from 'node:timers/promises';
import { until } from '../support/eventually.ts';
import { type Agent, executable } from '../support/lab/agent.ts';
import { Lab } from '../support/lab/lab.ts';
import { usageMeter, usageSoFar } from './agent-usage.ts';
import { baseOf, FleetLab, type Rack, WAIT_MS_MAX } from './fleet-lab.ts';
import { memoryMb } from './memory.ts';
import { round, sum } from './statistics.ts';
import { markdownTable } from './table.ts';

const MINUTE_MS = 60_000;
/** How long agents stay busy after the cluster was built. */
const SETTLE_MS = 30_000;
/** How long a failure is watched. */
const FAILURE_MS = 135_000;
/** How long the voters stay away: long enough for every learner to search for the leader. */
const OUTAGE_MS = 10_000;
/** How long the voters stay busy after the hosts have caught up. */
const AFTERMATH_MS = 5_000;
const RACK_HOSTS_MAX = 100;
/** Sends a packet a second to the discard port of each address on its command line. */
const SENDER = `const socket = require('dgram').createSocket('udp4');
  setInterval(() => process.argv.slice(1).forEach((to) => socket.send('x', 9, to, () => {})), 1000);`;

/** Figures by their description. Null stands for something that did not happen while it was watched. */
type Figures = Readonly<Record<string, number | null>>;

interface Row {
  readonly simulatedHosts: number;
  readonly measure: (fleet: FleetLab) => Promise<Figures>;
}

const ROWS: Readonly<Record<string, Row>> = {
  busy: { simulatedHosts: 60, measure: failBusyPeers },
  newcomer: { simulatedHosts: 250, measure: addNewcomer },
  idle: { simulatedHosts: 500, measure: failIdlePeers },
  restart: { simulatedHosts: 1_000, measure: restartVoters },
};
const SHORT_HOSTS = 60;

export interface FleetEvent {
  readonly row: string;
  readonly simulatedHosts: number;
  readonly thisBuild: Figures;
  readonly otherBuild: Figures | null;
}

interface Options {
  readonly rows?: string;
  readonly hosts?: string;
  readonly against?: string;
  readonly short?: boolean;
}

export async function measureFleetEvents(
  { rows, hosts, against, short }: Options,
  progress: (text: string) => void,
): Promise<readonly FleetEvent[]> {
  const events: FleetEvent[] = [];
  for (const name of rows?.split(',') ?? Object.keys(ROWS)) {
    const row = ROWS[name];
    if (row === undefined) throw new Error(`--rows takes ${Object.keys(ROWS).join(', ')}, not ${name}`);
    const sizes = hosts?.split(',').map(Number) ?? [short ? SHORT_HOSTS : row.simulatedHosts];
    for (const simulatedHosts of sizes) {
      const measureBuild = (build: string): Promise<Figures> =>
        measureRow({ ...row, simulatedHosts }, build, (text) => progress(`${name}: ${text}`));
      const thisBuild = await measureBuild(executable());
      const otherBuild = against === undefined ? null : await measureBuild(against);
      events.push({ row: name, simulatedHosts, thisBuild, otherBuild });
    }
  }
  return events;
}

export function fleetEventTable(events: readonly FleetEvent[]): string {
  const rows = events.flatMap(({ row, simulatedHosts, thisBuild, otherBuild }) =>
    Object.keys(thisBuild).map((what) => [
      `${row}, ${simulatedHosts} hosts`,
      what,
      `${thisBuild[what] ?? '-'}`,
      `${otherBuild?.[what] ?? '-'}`,
    ]),
  );
  return markdownTable(['row', 'measurement', 'this build', 'other build'], rows);
}

async function measureRow(
  { simulatedHosts, measure }: Row,
  build: string,
  progress: (text: string) => void,
): Promise<Figures> {
  await using lab = await Lab.createPlain();
  const fleet = await FleetLab.start(lab, { build, simulatedMax: simulatedHosts + 1 });
  progress(`${simulatedHosts} hosts are added to ${build}`);
  // A multiple of three racks, so that a third of the hosts can fail.
  await fleet.populate(simulatedHosts, 3 * Math.ceil(simulatedHosts / RACK_HOSTS_MAX / 3), progress);
  progress('all hosts run');
  for (const voter of fleet.voters) await routesDirectly(voter, fleet);
  await delay(SETTLE_MS);
  progress('measuring');
  const figures = { ...(await measure(fleet)), "the machine's load": round(loadavg()[0] ?? 0) };
  progress(JSON.stringify(figures));
  return figures;
}

async function failBusyPeers(fleet: FleetLab): Promise<Figures> {
  const { follower } = await fleet.roles();
  const subnets = await subnetsOf(fleet.racks, follower);
  follower.host.start([process.execPath, '-e', SENDER, ...subnets.map(baseOf)]);
  await delay(SETTLE_MS / 2);
  const [first] = await Promise.all([failThird(fleet, 0, follower), delay(MINUTE_MS)]);
  const second = await failThird(fleet, 1, follower);
  return {
    'a third fail, until all are down, s': first.seconds,
    'another third a minute later, s': second.seconds,
  };
}

async function failIdlePeers(fleet: FleetLab): Promise<Figures> {
  const { leader, follower } = await fleet.roles();
  const [idleLeader, idleFollower] = await Promise.all([
    cpuPercent(leader, MINUTE_MS),
    cpuPercent(follower, MINUTE_MS),
  ]);
  const [failure, leaderMeanwhile, followerMeanwhile] = await Promise.all([
    failThird(fleet, 0, follower),
    cpuPercent(leader, FAILURE_MS),
    cpuPercent(follower, FAILURE_MS),
  ]);
  return {
    'idle leader, % of a core': idleLeader,
    'another idle voter, %': idleFollower,
    'a third fail, until all are down, s': failure.seconds,
    [`down within ${FAILURE_MS / 1_000} s`]: failure.down,
    'the leader meanwhile, %': leaderMeanwhile,
    'another voter meanwhile, %': followerMeanwhile,
    'changes of the leader, which spoil these figures': Number((await fleet.roles()).leader !== leader),
  };
}

async function addNewcomer(fleet: FleetLab): Promise<Figures> {
  const agent = await fleet.createAgent();
  const startMs = performance.now();
  const firstMinute = delay(MINUTE_MS).then(() => usageSoFar(agent.program.pid));
  await fleet.join(agent);
  const readySeconds = secondsSince(startMs);
  await routesDirectly(agent, fleet);
  return {
    'join until ready, s': readySeconds,
    'join until all routes are direct, s': secondsSince(startMs),
    'CPU time in the first minute, s': round((await firstMinute).cpuMs / 1_000),
  };
}

/** The hosts have caught up when they have all lists, and the lease of a host that has joined after the restart. */
async function restartVoters(fleet: FleetLab): Promise<Figures> {
  const termBefore = await termOf(fleet);
  // Traffic is counted for the host, so its counters outlast the agent.
  const bytesBefore = sum(fleet.voters.map(({ program }) => usageSoFar(program.pid).bytes));
  await fleet.killVoters();
  await delay(OUTAGE_MS);
  const startMs = performance.now();
  await fleet.resumeVoters();
  const readySeconds = secondsSince(startMs);
  fleet.startRack(1);
  await fleet.caughtUp();
  await fleet.haveAllLists();
  const seconds = secondsSince(startMs);
  await delay(AFTERMATH_MS);
  const pids = fleet.voters.map(({ program }) => program.pid);
  const usages = pids.map(usageSoFar);
  const bytesPerVoter = (sum(usages.map(({ bytes }) => bytes)) - bytesBefore) / pids.length;
  return {
    'until the voters are ready, s': readySeconds,
    'until every host has caught up, s': seconds,
    "the busiest voter's CPU time, s": round(Math.max(...usages.map(({ cpuMs }) => cpuMs)) / 1_000),
    "a voter's peak memory, MB": Math.round(Math.max(...pids.map((pid) => memoryMb(pid, 'peak')))),
    "a voter's traffic for each host, kB": round(bytesPerVoter / fleet.hosts / 1_000),
    elections: (await termOf(fleet)) - termBefore,
  };
}

async function termOf(fleet: FleetLab): Promise<number> {
  const { leader } = await fleet.roles();
  return (await leader.ask('snapshotSave', {})).data.term;
}

/** Fails the first (0) or second (1) third of the racks, and watches the log of `observer` for FAILURE_MS at most. */
async function failThird(
  fleet: FleetLab,
  third: number,
  observer: Agent,
): Promise<{ readonly seconds: number | null; readonly down: number }> {
  const racks = fleet.racks.filter((_, place) => place % 3 === third);
  const subnets = await subnetsOf(racks, observer);
  await fleet.fail(racks, subnets);
  const startMs = performance.now();
  let down = 0;
  while (performance.now() - startMs < FAILURE_MS) {
    await delay(250);
    const logged = new Set(observer.program.stderr.match(/path to \S+ is down/g));
    down = subnets.filter((subnet) => logged.has(`path to ${subnet} is down`)).length;
    if (down === subnets.length) return { seconds: secondsSince(startMs), down };
  }
  return { seconds: null, down };
}

/** The subnet behind each peer to which an agent has a direct route. */
async function directRoutes({ host }: Agent): Promise<ReadonlyMap<string, string>> {
  const routes: { dst: string; gateway: string }[] = JSON.parse(
    await host.ip('-json route show proto 139 dev eth0'),
  );
  return new Map(routes.map(({ gateway, dst }) => [gateway, dst]));
}

function routesDirectly(agent: Agent, fleet: FleetLab): Promise<void> {
  const hasAll = async (): Promise<boolean> => (await directRoutes(agent)).size === fleet.hosts - 1;
  return until(`direct routes on ${agent.host.name}`, hasAll, WAIT_MS_MAX);
}

async function subnetsOf(racks: readonly Rack[], observer: Agent): Promise<readonly string[]> {
  const routes = await directRoutes(observer);
  return racks.flatMap(({ addresses }) => addresses).flatMap((address) => routes.get(address) ?? []);
}

async function cpuPercent(agent: Agent, forMs: number): Promise<number> {
  const usage = usageMeter(agent);
  await delay(forMs);
  return round((100 * usage().cpuMs) / forMs);
}

function secondsSince(startMs: number): number {
  return round((performance.now() - startMs) / 1_000);
}
