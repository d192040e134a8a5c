/** What the agent can do with a DNS query, and what follows from the upstream resolver's reaction to one. Pure. */
import { ipToBytes } from '../../../lib/net/ip.ts';
import type { Client, LocalContainer } from '../../catalog/local/local-container.ts';
import type { Sender } from '../senders/attribution.ts';
import type { Directory } from './directory.ts';
import { resolveDotted } from './lookup.ts';
import { type Answer, deniesName, hasRecords, type Question, saysNameExists, TYPE } from './message.ts';
import { addressesOf, type Target } from './target.ts';

export type Outcome =
  /** Decide again when Docker has described the sender, or the service has its address. */
  | { readonly kind: 'wait' }
  /** Send nothing, because any response could be wrong. The client retries. */
  | { readonly kind: 'drop' }
  /** Send the cluster's response. `isUnknownUpstream` is set if the upstream resolver was just found to lack the name. */
  | { readonly kind: 'respond'; readonly answer: Answer; readonly isUnknownUpstream?: boolean }
  /** Send the cluster's response to a container's short name, whose use `status` may warn about. */
  | ShortNameResponse
  /** The name is not the cluster's: query the upstream resolver. */
  | { readonly kind: 'pass on' }
  | UpstreamFirst
  /** Send the upstream resolver's response. `isExternal` is set if it has other addresses for a name of the cluster. */
  | { readonly kind: 'relay'; readonly response: Buffer; readonly isExternal: boolean };

export interface ShortNameResponse {
  readonly kind: 'respond to short name';
  readonly answer: Answer;
  readonly targets: readonly Target[];
  readonly client: Client | LocalContainer | undefined;
  /** Whether to query the upstream resolver after responding, to find out if the name shadows a machine on the LAN. */
  readonly checksLan: boolean;
}

/** The name may also exist upstream: query that resolver, and send `answer` only after a miss. */
export interface UpstreamFirst {
  readonly kind: 'upstream first';
  readonly answer: Answer;
  readonly targets: readonly Target[];
  readonly fallBackOn: Miss;
  /** Whether to send NXDOMAIN instead of `answer` if the name exists in one of the client's search domains. */
  readonly yieldsToSearch?: boolean;
}

/**
 * Which upstream results count as a miss. `denial`: only NXDOMAIN. `error`: any error response. `silence`: any error
 * response or a timeout.
 */
export type Miss = 'denial' | 'error' | 'silence';

export const WAIT: Outcome = { kind: 'wait' };
export const DROP: Outcome = { kind: 'drop' };
export const PASS_ON: Outcome = { kind: 'pass on' };
export const NXDOMAIN: Outcome = { kind: 'respond', answer: { kind: 'no such name' } };
export const SERVFAIL: Outcome = { kind: 'respond', answer: { kind: 'failure' } };

/** Whether this outcome ends a query without an address. */
export function isFailure(outcome: Outcome): boolean {
  if (outcome.kind === 'relay') return !saysNameExists(outcome.response);
  if (outcome.kind === 'upstream first' || !('answer' in outcome)) return outcome.kind === 'drop';
  return outcome.answer.kind === 'no such name' || outcome.answer.kind === 'failure';
}

/** The outcome once the upstream resolver has been queried. `response` is null if none came in time. */
export function outcomeAfterUpstream(
  asked: Outcome,
  question: Question | null,
  response: Buffer | null,
  { sender, directory }: { readonly sender: Sender; readonly directory: Directory },
): Outcome {
  // Reject a response that gives a container on a named network an address which the resolver has cached for the shared
  // network.
  const isOnNamed = sender.kind === 'container' && sender.clients.some(({ networks }) => networks.length > 0);
  const shared = (isOnNamed && question && resolveDotted(directory.shared, question.name)) || [];
  const leadsElsewhere = hasAddressOf(
    response,
    shared.filter(({ kind }) => kind !== 'host'),
  );
  if (asked.kind !== 'upstream first' || question === null) {
    if (response === null) return DROP;
    return leadsElsewhere ? NXDOMAIN : { kind: 'relay', response, isExternal: false };
  }
  const { answer, targets, fallBackOn } = asked;
  const isDotted = question.name.includes('.');
  const fallBack: Outcome = { kind: 'respond', answer, isUnknownUpstream: isDotted };
  if (response === null) return fallBackOn === 'silence' ? fallBack : SERVFAIL;
  if (fallBackOn === 'denial' ? deniesName(response) : !saysNameExists(response)) return fallBack;
  if (leadsElsewhere) return { kind: 'respond', answer };
  const hasAddresses = (question.type === TYPE.a || question.type === TYPE.aaaa) && hasRecords(response);
  // A response with the cluster's own address is not external, because the resolver may have got it from the agent.
  const isExternal = isDotted && hasAddresses && !hasAddressOf(response, targets);
  return { kind: 'relay', response, isExternal };
}

function hasAddressOf(response: Buffer | null, targets: readonly Target[]): boolean {
  return targets.flatMap(addressesOf).some((ip) => response?.includes(Buffer.from(ipToBytes(ip))));
}
