/**
 * Decides what a learner may read of another host's problems. Many texts name that host's own containers, Docker
 * networks, routes or clients, so only the problems in OPEN_AREAS keep their full text. Pure.
 */
import { array, looseObject, unlessMalformed } from '../../lib/text/strict-json.ts';
import { type Problem, parseProblem } from '../status.ts';
import { AGENT_PROBLEMS } from './agent.ts';
import { entryOf } from './catalogue.ts';
import { CLUSTER_PROBLEMS } from './cluster.ts';
import { ERROR_PROBLEMS } from './errors.ts';
import { FIREWALL_PROBLEMS } from './firewall.ts';
import { HOST_SETTING_PROBLEMS } from './host-settings.ts';
import { KERNEL_PROBLEMS } from './kernel.ts';
import { PEER_PROBLEMS } from './peers.ts';
import { ROUTE_PROBLEMS } from './routes.ts';

const OPEN_AREAS = [
  AGENT_PROBLEMS,
  CLUSTER_PROBLEMS,
  ERROR_PROBLEMS,
  FIREWALL_PROBLEMS,
  HOST_SETTING_PROBLEMS,
  KERNEL_PROBLEMS,
  PEER_PROBLEMS,
  ROUTE_PROBLEMS,
];
/** The problems of the open areas that learners still may not read, because they list foreign routes and addresses. */
const EXCEPTIONS: readonly string[] = ['network-in-use', 'network-covered', 'range-in-use'];

const withProblems = looseObject({ problems: array(parseProblem) });

/** A host's status, possibly from another version, as a learner gets it. Empty if its problems are malformed. */
export function statusForLearners(status: object): object {
  const problems = unlessMalformed(() => withProblems(status))?.problems;
  return problems === undefined ? {} : { ...status, problems: problems.map(forLearners) };
}

function forLearners(problem: Problem): Problem {
  const { code, severity, explainedBy } = problem;
  if (OPEN_AREAS.some((area) => Object.hasOwn(area, code)) && !EXCEPTIONS.includes(code)) return problem;
  return parseProblem({
    code,
    severity,
    text: `${entryOf(code)?.title ?? `Problem ${code}`}.`,
    fix: 'For details, run "tsflannel status" on that host, or "tsflannel status --all" on a voter.',
    ...(explainedBy !== undefined && { explainedBy }),
  });
}
