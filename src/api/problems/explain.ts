/**
 * Decides which problems people see: causes without their consequences, and a repeated problem once. Health, exit codes,
 * metrics and JSON use the full list. Pure.
 */

import { groupBy } from '../../lib/collections/group-by.ts';
import type { Problem, Status } from '../status.ts';
import { entryOf } from './catalogue.ts';
import { CLOSED_PORT_PROBLEMS } from './closed-ports.ts';
import { list } from './definition.ts';
import { haltedText } from './history.ts';
import { quorumStep, quorumSummary } from './quorum-summary.ts';
import { OUTSIDE_HOSTS } from './restored-hosts.ts';
import { lacksCause, traitsOf } from './traits.ts';

/**
 * Sets `explainedBy` on each problem whose cause is among `all`. A problem about peers is explained only by a cause
 * that names no peers, or if each of its peers is named by some cause. A warning never explains an error, so a degraded
 * host always shows an error.
 */
export function markExplained(
  problems: readonly Problem[],
  all: readonly Problem[] = problems,
): readonly Problem[] {
  const byCode = groupBy(all, ({ code }) => code);
  return problems.map(({ explainedBy: _, ...problem }) => {
    const causes = (entryOf(problem.code)?.explainedBy ?? [])
      .flatMap((code) => byCode.get(code) ?? [])
      .filter(({ severity }) => severity === 'error' || problem.severity === 'warning')
      .filter((cause) => coversContainers(cause, problem));
    const ofPeers = (problem.peers ?? []).map((name) => causes.find(({ peers }) => peers?.includes(name)));
    const cause =
      causes.find(({ peers }) => peers === undefined) ??
      (ofPeers.includes(undefined) ? undefined : ofPeers[0]);
    return cause === undefined ? problem : { ...problem, explainedBy: cause.code };
  });
}

function coversContainers(cause: Problem, { containers }: Problem): boolean {
  if (cause.containers === undefined) return true;
  const covered = new Set(cause.containers);
  return containers?.every((name) => covered.has(name)) === true;
}

/** The problems of one host as people see them. */
export function shownProblems(problems: readonly Problem[]): readonly Problem[] {
  return mergeRepeated(problems.filter(isCause), () => '');
}

/**
 * The problems for the text of `status`, whose reader follows only the first advice. Hides more consequences than
 * `explainedBy` does, and leaves the alternative fixes for a missing quorum to `doctor`.
 */
export function briefProblems(status: Status): readonly Problem[] {
  const causes = status.problems.filter(isCause).filter((each) => !repeatsNoQuorum(each, status.problems));
  const folding = causes.filter(({ code }) => Object.hasOwn(FOLDS, code));
  const isFolded = (each: Problem): boolean => folding.some((cause) => folds(cause, each, status));

  const brief = causes
    .filter((each) => !isFolded(each))
    .map((cause): Problem => {
      if (cause.code === 'no-quorum' && cause.peers)
        return { ...cause, ...quorumSummary(cause.peers, status) };
      if (!closesPorts(cause)) return cause;
      const cutOff = causes.filter((each) => each.code === 'peer-down' && folds(cause, each, status));
      return withCutOffHosts(cause, cutOff);
    });

  const isHostOff = causes.some((each) => each.code === 'peer-down' && lacksCause(each));
  const sorted = brief.toSorted(errorsFirst);
  return isHostOff ? sorted : networkFaultsBeforeQuorum(sorted);
}

function errorsFirst(a: Problem, b: Problem): number {
  return Number(b.severity === 'error') - Number(a.severity === 'error');
}

/** Moves network faults before `no-quorum`. If no host seems to be off, such faults are its likelier cause. */
function networkFaultsBeforeQuorum(problems: readonly Problem[]): readonly Problem[] {
  const place = problems.findIndex(({ code }) => code === 'no-quorum');
  if (place < 0) return problems;

  const faults = problems.slice(place).filter(({ code }) => NETWORK_FAULTS.includes(code));
  return problems.filter((each) => !faults.includes(each)).toSpliced(place, 0, ...faults);
}

const NETWORK_FAULTS: readonly string[] = [
  'peer-down',
  'no-route-to-host',
  'host-firewall-closed',
  'host-firewall-limits-output',
  'docker-network-covers-host',
];

/** For each cause, a test of whether its fix also ends another problem, which is then folded into the cause. */
const FOLDS: Readonly<Record<string, (cause: Problem, other: Problem, status: Status) => boolean>> = {
  'no-quorum': followsNoQuorum,
  'voter-missing': followsAbsence,
  'learner-missing': followsAbsence,
  'peer-down': followsAbsence,
  'no-route-to-host': followsAbsence,
  'docker-network-covers-host': followsCovering,
  'host-firewall-closed': followsClosedPorts,
  'host-firewall-limits-peers': followsClosedPorts,
};

function folds(cause: Problem, other: Problem, status: Status): boolean {
  return FOLDS[cause.code]?.(cause, other, status) === true;
}

function followsNoQuorum(cause: Problem, other: Problem, status: Status): boolean {
  if (other.code === 'peer-down')
    return (
      lacksCause(other) && isAbout(cause, other) && quorumStep(cause.peers ?? [], status).starts === 'hosts'
    );
  // Without a quorum, `names-not-shared` only repeats the no-quorum error of a failed write.
  if (other.code === 'names-not-shared') return traitsOf(other).cause === 'no-quorum';
  return other.code === 'no-lease' || followsAbsence(cause, other);
}

function followsCovering(cause: Problem, other: Problem): boolean {
  if (other.code !== 'voters-disconnected') return followsAbsence(cause, other);
  return traitsOf(other).hosts?.some((name) => cause.peers?.includes(name)) === true;
}

function followsAbsence(cause: Problem, other: Problem): boolean {
  return (other.code === 'containers-stale' || other.code === 'udp-blocked') && isAbout(cause, other);
}

/** Whether the other problem is about UDP ports that the cause closes, so that opening them fixes both. */
function followsClosedPorts(cause: Problem, other: Problem): boolean {
  if (other.code !== 'peer-down' && other.code !== 'udp-blocked') return false;
  const { udpPorts: closed = [] } = traitsOf(cause);
  const { udpPorts: needed = [] } = traitsOf(other);
  return needed.length > 0 && needed.every((port) => closed.includes(port));
}

/** Whether the cause is about all the hosts of the other problem. */
function isAbout(cause: Problem, { peers }: Problem): boolean {
  return peers?.every((name) => cause.peers?.includes(name)) === true;
}

function closesPorts({ code }: Problem): boolean {
  return Object.hasOwn(CLOSED_PORT_PROBLEMS, code);
}

/**
 * Adds the unreachable hosts to a warning about closed ports. The warning then replaces those hosts' errors, and so
 * becomes an error itself.
 */
function withCutOffHosts(closed: Problem, cutOff: readonly Problem[]): Problem {
  const hosts = cutOff.flatMap(({ peers = [] }) => peers);
  if (hosts.length === 0) return closed;
  return { ...closed, severity: 'error', text: `${closed.text} Containers cannot reach ${list(hosts)}.` };
}

/** Whether the problem is a second `no-quorum`. A lease that cannot be renewed reports one without `peers`. */
function repeatsNoQuorum({ code, peers }: Problem, all: readonly Problem[]): boolean {
  return code === 'no-quorum' && !peers && all.some((other) => other.code === code && other.peers);
}

/** A problem with the names of the hosts that report it. */
export type SharedProblem = Problem & { readonly hosts: readonly string[] };

/** The problems of many hosts as people see them: each once, errors first. */
export function sharedProblems(
  reports: readonly { readonly name: string; readonly problems: readonly Problem[] }[],
): readonly SharedProblem[] {
  const all = reports.flatMap(({ name, problems }) =>
    problems.filter(isCause).map((problem) => ({ name, problem })),
  );
  const shared = [...groupBy(all, ({ problem }) => identityOf(problem)).values()].map((same) => ({
    ...(isMutual(same[0].problem) ? mergeMutual(same) : same[0].problem),
    hosts: [...new Set(same.map(({ name }) => name))],
  }));
  return mergeRepeated(shared, ({ hosts }) => hosts.join()).toSorted(errorsFirst);
}

interface HostProblem {
  readonly name: string;
  readonly problem: Problem;
}

/** Whether the problem is one that two hosts report about each other. */
function isMutual({ code }: Problem): boolean {
  return code === 'history-diverged';
}

function identityOf(problem: Problem): string {
  const { hosts = [] } = isMutual(problem) ? traitsOf(problem) : {};
  return `${problem.code} ${hosts.length > 0 ? hosts.join() : problem.text}`;
}

/**
 * Merges the hosts' reports of a mutual problem. Keeps one report, preferably from a host that has compared both
 * states, and adds a sentence for each other halted host.
 */
function mergeMutual(reports: readonly [HostProblem, ...HostProblem[]]): Problem {
  const best = reports.find(({ problem }) => traitsOf(problem).isCompared) ?? reports[0];
  const halted = reports.filter(({ name, problem }) => name !== best.name && traitsOf(problem).isHalted);
  const added = new Set(halted.map(({ name }) => haltedText(name)));
  return { ...best.problem, text: [best.problem.text, ...added].join(' ') };
}

function sentencesOf(text: string): readonly string[] {
  return text.split(/(?<=\.) /);
}

function isCause({ explainedBy }: Problem): boolean {
  return explainedBy === undefined;
}

/** Merges the problems of one scope that differ only in the host that they are about. The first stands for all. */
function mergeRepeated<P extends Problem>(problems: readonly P[], scopeOf: (problem: P) => string): P[] {
  const groups = groupBy(problems, (problem) => `${scopeOf(problem)} ${patternOf(problem)}`);
  return [...groups.values()].map((same) => {
    const [first] = same;
    const peers = [...new Set(same.flatMap((problem) => problem.peers ?? []))];
    const others = [...new Set(same.flatMap(subjectsOf))].filter((name) => !subjectsOf(first).includes(name));
    if (others.length === 0) return first;
    // Identical texts describe one fault of this host that cuts off several peers, so "The same applies to" would be
    // wrong.
    if (same.every(({ text }) => text === first.text)) return { ...first, peers };

    const text = sentencesOf(first.text)
      .toSpliced(1, 0, `The same applies to ${list(others)}.`)
      .join(' ');
    return { ...first, peers, text };
  });
}

/**
 * The hosts that have the fault. For a code in OUTSIDE_HOSTS only the first peer has it; the rest are just affected.
 */
function subjectsOf({ code, peers = [] }: Problem): readonly string[] {
  return OUTSIDE_HOSTS.some((outside) => outside === code) ? peers.slice(0, 1) : peers;
}

const ADDRESS = /^\[?(?:\d+(?:\.\d+){3}|[\da-f]*:[\da-f]*:)/;

/** The words of a problem, without the name and the addresses of the host that it is about. */
function patternOf(problem: Problem): string {
  const { code, text, fix } = problem;
  const subjects = subjectsOf(problem);
  const words = `${text} ${fix}`.split(/[.:]?(?:[\s(),;"]+|'s\b|$)/);
  const isSpecific = (word: string): boolean =>
    subjects.length === 1 && (word === subjects[0] || ADDRESS.test(word));
  return [code, ...words.filter((word) => !isSpecific(word))].join(' ');
}
