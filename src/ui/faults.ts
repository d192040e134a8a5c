/**
 * Reduces the problems that all hosts report to faults: one for each cause, with the hosts whose containers it affects.
 * Every host reports what it sees, so a single dead host otherwise appears in several wordings. Pure.
 */
import { entryOf } from '../api/problems/catalogue.ts';
import { list } from '../api/problems/definition.ts';
import { markExplained, type SharedProblem, sharedProblems } from '../api/problems/explain.ts';
import { traitsOf } from '../api/problems/traits.ts';
import { type Problem, reachesNobody } from '../api/status.ts';
import { groupBy } from '../lib/collections/group-by.ts';

/** Which containers a fault affects. Hosts are given by name. */
export type Impact =
  | { readonly kind: 'none' }
  /** The containers on `hosts`, which are unreachable (`down`) or have a problem of their own (`local`). */
  | { readonly kind: 'down' | 'local'; readonly hosts: readonly string[] }
  /** The containers with connections between `host` and one of `peers`. */
  | { readonly kind: 'paths'; readonly host: string; readonly peers: readonly string[] };

export interface Fault extends Pick<Problem, 'code' | 'severity' | 'text' | 'fix'> {
  readonly title: string;
  /** The names of the hosts to look at. */
  readonly hosts: readonly string[];
  readonly impact: Impact;
}

export interface HostReport {
  readonly name: string;
  /** Null if the host's agent is not responding. */
  readonly problems: readonly Problem[] | null;
}

/** One host's report that it has no working path to another host. */
interface BrokenPath {
  readonly from: string;
  readonly to: string;
  readonly problem: Problem;
}

/** Up to this many unreachable hosts are a fault each. More are likely to have one cause, such as a site's uplink. */
const SEPARATE_HOSTS_MAX = 2;
/** The checks of `doctor` that concern only the agents. Containers keep working whatever they find. */
const CONTROL_CHECKS: readonly string[] = ['D10', 'D11', 'D12', 'D13', 'D18', 'D19', 'D20', 'D21'];

/** The faults of a cluster, errors first. */
export function findFaults(reports: readonly HostReport[]): readonly Fault[] {
  const silent = reports.filter(({ problems }) => problems === null).map(({ name }) => name);
  const isolated = isolatedHost(reports);
  if (isolated !== undefined) return faultsOfIsolated(isolated, silent);
  const broken = reports.flatMap(({ name, problems }) => (problems ?? []).flatMap(brokenPaths(name)));
  const pathFaults = causesOfBrokenPaths(broken, silent);
  // Match each host's problems against the causes that any host reports, because a host may notice a consequence before
  // it notices the cause.
  const causes = [...groupBy(broken, ({ to }) => to).values()].map(([{ problem }]) => problem);
  const others = sharedProblems(
    reports.map(({ name, problems }) => ({
      name,
      problems: markExplained(
        (problems ?? []).filter((one) => one.explainedBy === undefined && !isBrokenPath(one)),
        causes,
      ),
    })),
  );
  const dead = pathFaults.flatMap(({ impact }) => (impact.kind === 'down' ? impact.hosts : []));
  const mentioned = new Set([...broken.map(({ to }) => to), ...others.flatMap(({ peers }) => peers ?? [])]);
  const unmentioned = silent.filter((name) => !mentioned.has(name));
  return [
    ...pathFaults,
    ...others.filter((one) => !isOnlyAbout(one, dead)).map(otherFault),
    ...(unmentioned.length === 0 ? [] : [silentAgents(unmentioned)]),
  ];
}

/** The report of the host that serves the web UI, if that host reaches no other. */
export function isolatedHost(reports: readonly HostReport[]): HostReport | undefined {
  return reports.find(
    ({ problems }) =>
      problems?.some(reachesNobody) &&
      reports.every((other) => other.problems === problems || !other.problems?.length),
  );
}

/**
 * The faults of a host that reaches nobody. It knows nothing about the other hosts or their quorum, so only its own
 * problems are added.
 */
function faultsOfIsolated({ name, problems }: HostReport, peers: readonly string[]): readonly Fault[] {
  const causes = (problems ?? []).filter(({ explainedBy }) => explainedBy === undefined);
  const { text = '', fix = '' } = causes.find(reachesNobody) ?? problems?.find(reachesNobody) ?? {};
  const own = causes.filter((one) => one.code !== 'no-quorum' && !one.peers?.length);
  return [
    {
      code: 'peer-down',
      severity: 'error',
      text,
      fix,
      title: `This host, ${name}, reaches no other host`,
      hosts: [name],
      impact: { kind: 'paths', host: name, peers },
    },
    ...sharedProblems([{ name, problems: own }]).map(otherFault),
  ];
}

/**
 * Whether a problem concerns only these hosts. A lost quorum never does: it names the missing voters, but
 * concerns the whole cluster.
 */
function isOnlyAbout({ code, peers = [] }: Problem, hosts: readonly string[]): boolean {
  return code !== 'no-quorum' && peers.length > 0 && peers.every((name) => hosts.includes(name));
}

function isBrokenPath({ code, peers }: Problem): boolean {
  return code === 'peer-down' && peers !== undefined;
}

function brokenPaths(from: string): (problem: Problem) => readonly BrokenPath[] {
  return (problem) =>
    isBrokenPath(problem) && problem.explainedBy === undefined
      ? (problem.peers ?? []).map((to) => ({ from, to, problem }))
      : [];
}

/**
 * Groups broken paths into faults. Blames the hosts that do not respond first, and then repeatedly the host
 * that most of the remaining paths have in common.
 */
function causesOfBrokenPaths(broken: readonly BrokenPath[], silent: readonly string[]): readonly Fault[] {
  const byTarget = groupBy(broken, ({ to }) => to);
  const down = silent.filter((name) => byTarget.has(name));
  const groups = down.length > SEPARATE_HOSTS_MAX ? [down] : down.map((name) => [name]);
  const faults = groups.map((hosts) =>
    hostsDown(
      hosts,
      hosts.flatMap((name) => byTarget.get(name) ?? []),
    ),
  );
  let rest = broken.filter(({ to }) => !down.includes(to));
  while (rest.length > 0) {
    const host = commonHost(rest);
    const touches = ({ from, to }: BrokenPath): boolean => from === host || to === host;
    faults.push(pathsDown(host, rest.filter(touches)));
    rest = rest.filter((path) => !touches(path));
  }
  return faults;
}

function commonHost(paths: readonly BrokenPath[]): string {
  const ends = groupBy(
    paths.flatMap(({ from, to }) => [to, from]),
    (name) => name,
  );
  return [...ends.values()].reduce((most, same) => (same.length > most.length ? same : most))[0];
}

/**
 * The most detailed report of these paths. Reports differ in detail because a host diagnoses only a few of its
 * unreachable peers.
 */
function bestReport(paths: readonly BrokenPath[]): Pick<Problem, 'code' | 'severity' | 'text' | 'fix'> {
  const isExamined = ({ problem }: BrokenPath): boolean => traitsOf(problem).cause !== 'unexamined';
  const { text = '', fix = '' } = (paths.find(isExamined) ?? paths[0])?.problem ?? {};
  return { code: 'peer-down', severity: 'error', text, fix };
}

function hostsDown(hosts: readonly string[], paths: readonly BrokenPath[]): Fault {
  const title = hosts.length === 1 ? `${hosts[0]} is unreachable` : `${hosts.length} hosts are unreachable`;
  return { ...bestReport(paths), title, hosts, impact: { kind: 'down', hosts } };
}

function pathsDown(host: string, paths: readonly BrokenPath[]): Fault {
  const peers = [...new Set(paths.map(({ from, to }) => (from === host ? to : from)))].sort();
  return {
    ...bestReport(paths),
    title: `No path between ${host} and ${peers.length === 1 ? peers[0] : `${peers.length} other hosts`}`,
    hosts: peers.length === 1 ? [host, ...peers] : [host],
    impact: { kind: 'paths', host, peers },
  };
}

function otherFault({ code, severity, text, fix, hosts, peers }: SharedProblem): Fault {
  const entry = entryOf(code);
  const isLocal = severity === 'error' && peers === undefined && !CONTROL_CHECKS.includes(entry?.check ?? '');
  return {
    code,
    severity,
    text,
    fix,
    title: entry?.title ?? code,
    hosts: peers?.length ? peers : hosts,
    impact: isLocal ? { kind: 'local', hosts } : { kind: 'none' },
  };
}

function silentAgents(hosts: readonly string[]): Fault {
  return {
    code: 'learner-missing',
    severity: 'warning',
    title: 'Agent is not responding',
    text: `No response from the agent on ${list(hosts)}.`,
    fix: 'Start it there ("systemctl enable --now tsflannel"). If it is running, run "tsflannel doctor" there.',
    hosts,
    impact: { kind: 'none' },
  };
}
