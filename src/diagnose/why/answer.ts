/**
 * Builds the answer to `tsflannel why` from what the agent on the sender's host has observed. The command line then
 * refines that answer with the containers of all hosts, in causes.ts. Pure.
 */

import type { WhyAnswer } from '../../api/answers.ts';
import { clashAdvice } from '../../api/bypasses.ts';
import { NETWORK_CAUSES, noActiveReplica } from '../../api/problems/network-conclusions.ts';
import { SENDER_INCONCLUSIVE } from '../../api/problems/sender-conclusions.ts';
import type { Conclusion } from '../../api/why.ts';
import { ipFamily } from '../../lib/net/ip.ts';
import { serviceRejection } from '../host/strict-firewalld.ts';
import { concludeAttempt } from './attempt.ts';
import type { Attempt, Destination, Observations, Query, Sender } from './observations.ts';
import { uncheckedParts } from './sender-faults.ts';
import { resolve } from './sender-lookup.ts';

/** The causes that keep a sender from an address, but not from resolving its name. */
const NAME_INDEPENDENT: readonly string[] = ['port-closed', 'port-filtered', 'policy-denied'];
/** The results of a ping that say nothing about a UDP port. */
const OF_PING_ONLY: readonly string[] = [
  'works',
  'local',
  'firewall-here',
  'firewall-there',
  'container-silent',
];

export function answerWhy(observations: Observations): WhyAnswer {
  const { sender, query, request } = observations;
  const { udpPort } = request;
  const answer = sender && query ? answerName(observations, sender, query) : answerAddresses(observations);
  const facts = {
    ...answer.facts,
    ...(sender && { client: sender.container.name }),
    ...(udpPort && { udpPort }),
  };

  let { conclusion } = answer;
  const unchecked = sender === null ? [] : uncheckedParts(sender, facts.lookup);
  if (udpPort !== undefined && OF_PING_ONLY.includes(conclusion.code))
    conclusion = SENDER_INCONCLUSIVE.udpUntested(conclusion, udpPort);
  const mayBeInHostsFile = conclusion.code === 'name-unresolved' && sender?.hostsFile === null;
  if (sender !== null && (conclusion.kind === 'works' || mayBeInHostsFile) && unchecked.length > 0)
    conclusion = SENDER_INCONCLUSIVE.unchecked(conclusion, sender.container.name, unchecked);
  return { ...answer, facts, conclusion };
}

function answerName(observations: Observations, sender: Sender, query: Query): WhyAnswer {
  const { host, request, untested } = observations;
  const { lookup, obstacle } = resolve(host, sender, query, ipFamily(request.ip));
  const answer = obstacle === null ? answerAddresses(observations) : { ...untested, conclusion: obstacle };
  const isUnresolved = obstacle === null && lookup.addresses.length === 0;
  const conclusion = isUnresolved
    ? unresolved(sender, query, answer)
    : consideringClash(query, answer.conclusion);
  return { ...answer, facts: { ...answer.facts, lookup }, conclusion };
}

/**
 * Explains why a name does not resolve. `expected` is the diagnosis of the address to which it should resolve. If the
 * sender cannot reach that address, the same cause usually explains the failed lookup, and is returned.
 */
function unresolved({ container }: Sender, { name }: Query, expected: WhyAnswer): Conclusion {
  const { kind, code } = expected.conclusion;
  if (kind === 'cause' && !NAME_INDEPENDENT.includes(code)) return expected.conclusion;
  return NETWORK_CAUSES.unresolved(container.name, name, kind === 'works' ? expected.facts.ip : null);
}

/**
 * Changes the advice for a policy denial if the name may resolve to another container than the intended one. The usual
 * advice, to add an `allow-from` label, would grant access to that wrong container.
 */
function consideringClash({ clash }: Query, conclusion: Conclusion): Conclusion {
  return clash !== null && conclusion.code === 'policy-denied'
    ? { ...conclusion, fix: clashAdvice(clash) }
    : conclusion;
}

function answerAddresses(observations: Observations): WhyAnswer {
  const { destinations, untested } = observations;
  const answers = destinations.flatMap((each) => answerDestination(observations, each) ?? []);
  return worstOf(answers) ?? { ...untested, conclusion: SENDER_INCONCLUSIVE.noAddress };
}

function answerDestination(
  observations: Observations,
  { service, attempts }: Destination,
): WhyAnswer | undefined {
  const answer = worstOf(attempts.map((attempt) => answerAttempt(observations, attempt)));
  if (answer === undefined || service === undefined) return answer;
  // The probes went straight to the replicas. A real connection goes to the service's address and through DNAT, which
  // firewalld may reject, so check firewalld's rules as well.
  const { host, request } = observations;
  const network = host.ranges.named.find(({ name }) => name === service.network);
  if (network !== undefined && answer.conclusion.kind === 'works') {
    const traffic = { port: request.port ?? null, isForHost: request.from === null };
    const conclusion = serviceRejection(host.firewalld, host.name, network, traffic) ?? answer.conclusion;
    return { ...answer, service, conclusion };
  }
  // A service without replicas is examined at its virtual address, which is in no host's subnet: hence `no-lease`.
  const isEmpty = answer.conclusion.code === 'no-lease';
  return { ...answer, service, ...(isEmpty && { conclusion: noActiveReplica(service) }) };
}

function answerAttempt(observations: Observations, attempt: Attempt): WhyAnswer {
  const { name, listeners } = attempt;
  const conclusion = concludeAttempt(observations, attempt);
  // The probe came from the host, which egress rules do not restrict. Do not show the port as open to the sender.
  const { port, ...withoutPort } = attempt.facts;
  const facts = conclusion.code === 'egress-denied' && port?.state === 'open' ? withoutPort : attempt.facts;
  return { facts, conclusion, name, ...(listeners && { listeners }) };
}

/**
 * The first failing answer, with the addresses of the working answers added to its facts. If all work, the first
 * answer.
 */
function worstOf(answers: readonly WhyAnswer[]): WhyAnswer | undefined {
  const failed = answers.find(({ conclusion }) => conclusion.kind !== 'works');
  const working = answers
    .filter(({ conclusion }) => conclusion.kind === 'works')
    .map(({ facts }) => facts.ip);
  if (failed === undefined || working.length === 0) return failed ?? answers[0];
  return { ...failed, facts: { ...failed.facts, working } };
}
