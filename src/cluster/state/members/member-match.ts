/**
 * Finds the member that a user means by the argument HOST: a name, id or address, or a prefix of a name or id that only
 * one member has. If nothing else matches, a whole name may differ in case. Pure.
 */

import {
  DOCKER_TERMS,
  isKubernetes,
  LIST_NODES,
  type PlatformTerms,
} from '../../../api/problems/runtime-terms.ts';
import { EXIT, type UserError, userError } from '../../../lib/errors.ts';
import { leaseKey } from '../leases/lease.ts';
import { type ClusterState, leasesHeldBy } from '../state.ts';
import type { Member } from './member.ts';

/** The properties by which a user can refer to a member. */
interface Named {
  readonly name: string;
  readonly nodeId: string;
  /** The member's host address, as opposed to an address in the container network. */
  readonly address?: string | null;
}

export type MatchedMember<M> =
  { readonly ok: true; readonly member: M } | { readonly ok: false; readonly refusal: UserError };

export function matchMember<M extends Named>(
  members: readonly M[],
  text: string,
  terms: PlatformTerms = DOCKER_TERMS,
): MatchedMember<M> {
  const exact = members.find(({ name, nodeId }) => name === text || nodeId === text);
  if (exact !== undefined) return { ok: true, member: exact };
  // Hosts behind NAT may share an address.
  const atAddress = members.filter(({ address }) => address === text);
  const matches =
    atAddress.length > 0
      ? atAddress
      : members.filter(({ name, nodeId }) => name.startsWith(text) || nodeId.startsWith(text));
  const [first, ...others] = text === '' ? [] : matches;
  if (first === undefined) return matchInAnyCase(members, text, terms);
  if (others.length > 0) return { ok: false, refusal: ambiguous(text, matches) };
  return { ok: true, member: first };
}

/**
 * Finds the member whose whole name equals `text` in any case. `ALL` never matches a host named `all`, since
 * whoever types it means all hosts.
 */
function matchInAnyCase<M extends Named>(
  members: readonly M[],
  text: string,
  terms: PlatformTerms,
): MatchedMember<M> {
  const wanted = text.toLowerCase();
  const matches = wanted === 'all' ? [] : members.filter(({ name }) => name.toLowerCase() === wanted);
  const [first, ...others] = matches;
  if (first === undefined) return { ok: false, refusal: unknown(text, terms) };
  return others.length > 0 ? { ok: false, refusal: ambiguous(text, matches) } : { ok: true, member: first };
}

/**
 * Finds the member that a command is to change. The name of a former member is not taken as a prefix, so that removing
 * `node1` twice does not remove `node10`.
 */
export function memberToChange(state: ClusterState, text: string): MatchedMember<Member> {
  const { members, history } = state;
  const found = matchMember([...members.values()], text);
  const former = history.tenures.filter(({ name, nodeId }) => name === text && !members.has(nodeId));
  const isExact = found.ok && [found.member.name, found.member.address].includes(text);
  if (former.length === 0 || isExact) return found;

  const ids = new Set(former.map(({ nodeId }) => nodeId));
  const steps = [...ids]
    .flatMap((id) => leasesHeldBy(state, id))
    .map((lease) => `"tsflannel lease rm ${leaseKey(lease)}"`);
  const refusal = { ...unknown(text), text: `Host ${text} is no longer a member.` };
  const fix = steps.length === 0 ? refusal.fix : `To free its subnet, run ${steps.join(' and ')}.`;
  return { ok: false, refusal: { ...refusal, fix } };
}

function unknown(text: string, terms: PlatformTerms = DOCKER_TERMS): UserError {
  return userError(
    'no-such-member',
    EXIT.failed,
    `No member matches "${text}" by name, id or address.`,
    isKubernetes(terms) ? LIST_NODES : 'List the members with "tsflannel member ls".',
  );
}

function ambiguous(text: string, matches: readonly Named[]): UserError {
  const names = matches.map(({ name }) => name).sort();
  const shown = names.length > 5 ? [...names.slice(0, 5), '...'] : names;
  return userError(
    'ambiguous-member',
    EXIT.usage,
    `"${text}" is ambiguous: it matches ${shown.join(', ')}.`,
    'Use the name, or a longer prefix of the name or id.',
  );
}
