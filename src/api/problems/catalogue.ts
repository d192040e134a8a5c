/**
 * The catalogue of problems. Every problem that `status`, `doctor`, the web UI, the metrics and the log report is declared
 * once, in the file of its area, and created with `problem`. docs/reference/problems.md is generated from it.
 */

import type { UserError } from '../../lib/errors.ts';
import type { Problem } from '../status.ts';
import { AGENT_PROBLEMS } from './agent.ts';
import { ALLOW_FROM_PROBLEMS } from './allow-from.ts';
import { BRIDGE_PROBLEMS } from './bridges.ts';
import { CLOSED_OUTPUT_PROBLEMS } from './closed-output.ts';
import { CLOSED_PORT_PROBLEMS } from './closed-ports.ts';
import { CLUSTER_PROBLEMS } from './cluster.ts';
import { COVERED_HOST_PROBLEMS } from './covered-hosts.ts';
import { andMore, type Definition } from './definition.ts';
import { DNS_PROBLEMS } from './dns.ts';
import { DOCKER_PROBLEMS } from './docker.ts';
import { DOCKER_NETWORK_PROBLEMS } from './docker-networks.ts';
import { DOCKER_START_PROBLEMS } from './docker-start.ts';
import { EGRESS_PROBLEMS } from './egress.ts';
import { ERROR_PROBLEMS } from './errors.ts';
import { FIREWALL_PROBLEMS } from './firewall.ts';
import { HOST_LIMIT_PROBLEMS } from './host-limits.ts';
import { HOST_SETTING_PROBLEMS } from './host-settings.ts';
import { ISOLATION_PROBLEMS } from './isolation.ts';
import { KERNEL_PROBLEMS } from './kernel.ts';
import { KUBERNETES_PROBLEMS } from './kubernetes.ts';
import { MOVE_PROBLEMS } from './moves.ts';
import { PEER_PROBLEMS } from './peers.ts';
import { POD_FIREWALL_PROBLEMS } from './pod-firewall.ts';
import { PORT_PROBLEMS } from './ports.ts';
import { PRECONDITION_PROBLEMS } from './preconditions.ts';
import { RESTRICTION_PROBLEMS } from './restrictions.ts';
import { ROUTE_PROBLEMS } from './routes.ts';
import { DOCKER_TERMS, type PlatformTerms } from './runtime-terms.ts';
import { SERVICE_PROBLEMS } from './services.ts';

const DEFINITIONS = {
  ...AGENT_PROBLEMS,
  ...BRIDGE_PROBLEMS,
  ...CLOSED_PORT_PROBLEMS,
  ...CLOSED_OUTPUT_PROBLEMS,
  ...CLUSTER_PROBLEMS,
  ...COVERED_HOST_PROBLEMS,
  ...DNS_PROBLEMS,
  ...DOCKER_PROBLEMS,
  ...DOCKER_START_PROBLEMS,
  ...FIREWALL_PROBLEMS,
  ...HOST_LIMIT_PROBLEMS,
  ...HOST_SETTING_PROBLEMS,
  ...KERNEL_PROBLEMS,
  ...KUBERNETES_PROBLEMS,
  ...ISOLATION_PROBLEMS,
  ...DOCKER_NETWORK_PROBLEMS,
  ...PEER_PROBLEMS,
  ...POD_FIREWALL_PROBLEMS,
  ...PORT_PROBLEMS,
  ...PRECONDITION_PROBLEMS,
  ...RESTRICTION_PROBLEMS,
  ...EGRESS_PROBLEMS,
  ...ALLOW_FROM_PROBLEMS,
  ...ROUTE_PROBLEMS,
  ...SERVICE_PROBLEMS,
  ...MOVE_PROBLEMS,
};

export type ProblemCode = keyof typeof DEFINITIONS;
type Cause = ProblemCode | keyof typeof ERROR_PROBLEMS;
export type FactsOf<Code extends ProblemCode> = (typeof DEFINITIONS)[Code]['examples'][number];

/** The definitions by code. The type annotation makes an unknown code in `explainedBy` a compile error. */
const CATALOGUE: { readonly [Code in ProblemCode]: Definition<FactsOf<Code>, Cause> } = DEFINITIONS;

const ORIGINS = new WeakMap<Problem, { readonly code: ProblemCode; readonly facts: FactsOf<ProblemCode> }>();

export const PROBLEM_CODES = Object.keys(CATALOGUE) as readonly ProblemCode[];

/**
 * Creates a problem from its facts.
 *
 * @example problem('no-lease', { name: 'web-1' })
 */
export function problem<Code extends ProblemCode>(
  code: Code,
  facts: FactsOf<Code>,
  terms: PlatformTerms = DOCKER_TERMS,
): Problem {
  const { severity, text, fix, peers, containers, traits } = CATALOGUE[code];
  const created = {
    code,
    severity: typeof severity === 'string' ? severity : severity(facts),
    text: text(facts, terms),
    fix: fix(facts, terms),
    ...(peers && { peers: peers(facts) }),
    ...(containers && { containers: containers(facts) }),
    ...(traits && { traits: traits(facts) }),
  } as Problem;
  ORIGINS.set(created, { code, facts });
  return created;
}

/**
 * Rewords a problem for a platform (Docker, Podman or Kubernetes), which most parts of the agent do not know. `found`
 * must be the object that `problem` returned: a copy, or a problem from an agent's JSON, stays as it is.
 */
export function inTermsOf(terms: PlatformTerms, found: Problem): Problem {
  const origin = ORIGINS.get(found);
  return origin === undefined ? found : problem(origin.code, origin.facts, terms);
}

/** Whether a problem's fix needs a running agent. False unless `found` is the object that `problem` returned. */
export function fixNeedsAgent(found: Problem): boolean {
  const origin = ORIGINS.get(found);
  return origin !== undefined && needsAgent(origin.code, origin.facts);
}

function needsAgent<Code extends ProblemCode>(code: Code, facts: FactsOf<Code>): boolean {
  const { fixNeedsAgent: flag = false } = CATALOGUE[code];
  return typeof flag === 'boolean' ? flag : flag(facts);
}

/** A problem's text without its number of similar cases. Like `inTermsOf`, this takes the object that `problem` returned. */
export function textWithoutCount(found: Problem): string {
  const facts: object = ORIGINS.get(found)?.facts ?? {};
  return 'count' in facts ? found.text.replace(andMore(Number(facts.count)), '') : found.text;
}

/**
 * Converts the error that an operation has failed with, or would fail with, into a problem. It takes a UserError
 * instead of a code and a text, so that any other new problem has to be declared in the catalogue.
 */
export function problemFromError({ code, text, fix }: UserError): Problem {
  return { code, severity: 'error', text, fix } as Problem;
}

/** The part of a definition that does not depend on facts. */
export type Entry = Pick<
  Definition<never, Cause>,
  | 'title'
  | 'isAdvisory'
  | 'check'
  | 'explainedBy'
  | 'isolatesHost'
  | 'isRaftOnly'
  | 'repair'
  | 'isJudgedByAgent'
>;

const ENTRIES: ReadonlyMap<string, Entry> = new Map(Object.entries({ ...ERROR_PROBLEMS, ...CATALOGUE }));

/** Looks up a code. Undefined for one that is not in the catalogue, as from an agent of a newer version. */
export function entryOf(code: ProblemCode): Entry;
export function entryOf(code: string): Entry | undefined;
export function entryOf(code: string): Entry | undefined {
  return ENTRIES.get(code);
}

export function examplesOf<Code extends ProblemCode>(code: Code, terms?: PlatformTerms): readonly Problem[] {
  return CATALOGUE[code].examples.map((facts) => problem(code, facts, terms));
}
