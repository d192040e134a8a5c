/**
 * Decides which problems people see: causes without their consequences, and a repeated problem once. Health, exit codes,
 * metrics and JSON use the full list. Pure.
 */

import { groupBy } from '../../lib/group-by.ts';
import type { Problem } from '../status.ts';
import { entryOf } from './catalogue.ts';
import { list } from './definition.ts';

/**
 * Sets `explainedBy` on each problem whose cause is among `all`. A problem about other hosts is explained only if
 * each of them has a cause about that host or about this one. A warning never explains an error, so a degraded host
 * always shows an error.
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
  return mergeRepeated(shared, ({ hosts }) => hosts.join()).toSorted(
    (a, b) => Number(b.severity === 'error') - Number(a.severity === 'error'),
  );
}

interface HostProblem {
  readonly name: string;
  readonly problem: Problem;
}

/** Two hosts report such a problem of each other. Its first sentence names both, in an order that depends on the version. */
function isMutual({ code }: Problem): boolean {
  return code === 'history-diverged';
}

function identityOf(problem: Problem): string {
  const { code, text } = problem;
  if (!isMutual(problem)) return `${code} ${text}`;
  const [first = ''] = sentencesOf(text);
  const words = first.split(/[\s,.]+/);
  return [code, ...words.sort()].join(' ');
}

/** The report that knows most, with what each host adds about itself. */
function mergeMutual(reports: readonly HostProblem[]): Problem {
  const parts = reports.map(({ name, problem }) => {
    const sentences = sentencesOf(problem.text);
    const own = sentences.slice(1).filter((sentence) => sentence.startsWith(`${name} `));
    return { problem, own, common: sentences.filter((sentence) => !own.includes(sentence)).join(' ') };
  });
  const best = parts.reduce((most, part) => (part.common.length > most.common.length ? part : most));
  const added = new Set(parts.flatMap(({ own }) => own).filter((one) => !best.common.includes(one)));
  return { ...best.problem, text: [best.common, ...added].join(' ') };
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
    const others = peers.filter((name) => !first.peers?.includes(name));
    if (others.length === 0) return first;
    return { ...first, peers, text: `${first.text} The same applies to ${list(others)}.` };
  });
}

const ADDRESS = /^\[?(?:\d+(?:\.\d+){3}|[\da-f]*:[\da-f]*:)/;

/** The words of a problem, without the name and the addresses of the host that it is about. */
function patternOf({ code, text, fix, peers }: Problem): string {
  const words = `${text} ${fix}`.split(/[.:]?(?:[\s(),;"]+|'s\b|$)/);
  const isSpecific = (word: string): boolean =>
    peers?.length === 1 && (word === peers[0] || ADDRESS.test(word));
  return [code, ...words.filter((word) => !isSpecific(word))].join(' ');
}
