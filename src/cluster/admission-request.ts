/**
 * The joiner's side of a join: finds the leader through the hosts that it was given, checks that each of them belongs
 * to the cluster of the token before it sends anything, and shows the secret to the leader alone. A member that comes
 * back with a damaged database knows the CA of its cluster and needs no secret. All attempts have one request id, so
 * that a lost answer never makes two members of one host.
 *
 * A host that was removed finds the leader in the same way, to give back the lease that the cluster keeps for it.
 */

import { randomUUID, type X509Certificate } from 'node:crypto';
import { setTimeout as delay } from 'node:timers/promises';
import type { Endpoint } from '../../raft/index.ts';
import { type AnonymousSession, connectAnonymous, TransportError } from '../../raft/index.ts';
import { deadline } from '../deadline.ts';
import { EXIT, type Refusal, refuse, TsflannelError } from '../errors.ts';
import type { Cidr } from '../net/cidr.ts';
import type { Family, Ip } from '../net/ip.ts';
import { FEATURE_LEVEL } from '../state/command.ts';
import type { Membership } from './cluster-file.ts';
import type { Identity } from './identity.ts';
import { proveIdentity, provesLeadership } from './join-proofs.ts';
import { isOfCluster } from './peer-identity.ts';
import {
  encodeRpc,
  type JoinAnswer,
  type JoinRequest,
  type LeasesReturnedAnswer,
  type ProbeAnswer,
  parseRpcAnswer,
  type RpcAnswer,
  type RpcRequest,
  type SignedRequest,
} from './rpc.ts';
import { certificateDigest, type JoinToken } from './token.ts';

/** The address that this host connects from, and the one that it announces. They differ behind NAT. */
export interface OwnAddress {
  readonly local: Ip;
  readonly announced: Ip;
}

type SignedAnswer = JoinAnswer | LeasesReturnedAnswer;

/** A signed request on its way to the leader, which answers with `A` or a refusal. */
interface Errand<A extends SignedAnswer> {
  readonly contacts: readonly Endpoint[];
  readonly identity: Identity;
  readonly requestId: string;
  /** This host's address in a family; null if it has none. */
  readonly own: (family: Family) => OwnAddress | null;
  /**
   * True if the holder of `leaf` belongs to the right cluster. `issuers` are the certificates above it, the nearest
   * first.
   */
  readonly trusts: (leaf: X509Certificate, issuers: readonly X509Certificate[]) => boolean;
  /** Refuses a cluster by what its member says, before the request is sent; null accepts it. */
  readonly accepts: (probe: ProbeAnswer) => Refusal | null;
  readonly request: (session: AnonymousSession, own: OwnAddress) => SignedRequest;
  readonly answer: A['kind'];
  /** Time for each host in the first round; ATTEMPT_MS_MIN by default. */
  readonly attemptMs?: number;
}

export interface JoinParameters extends Omit<Errand<JoinAnswer>, 'trusts' | 'request' | 'answer'> {
  readonly token: JoinToken;
  readonly name: string;
  readonly port: number;
  readonly role: 'voter' | 'learner' | null;
}

export interface RejoinParameters extends Pick<Errand<JoinAnswer>, 'contacts' | 'identity' | 'own'> {
  /** The membership of the replica with the damaged database. */
  readonly membership: Membership;
}

export interface ReturnLeasesParameters extends Pick<Errand<JoinAnswer>, 'contacts' | 'identity' | 'own'> {
  /** How this host recognises its former cluster. */
  readonly membership: Pick<Membership, 'known' | 'caCert'>;
}

/** Code of the refusal after which the join may have happened nevertheless. */
export const NO_ANSWER = 'no-answer';
/** Code of the refusal for a host that does not belong to the cluster of the token. */
export const WRONG_CLUSTER = 'wrong-cluster';
const RETRY_MS = 200;
/**
 * Time for one host, which doubles with each round. So a silent host does not use up the time for the others, and a
 * slow one is not given up each time just before it answers.
 */
const ATTEMPT_MS_MIN = 2_000;
const ATTEMPT_MS_MAX = 30_000;

/**
 * Joins the cluster of a token. Throws TsflannelError: wrong cluster or secret (6), conflict (7), no answer (8), no
 * leader (4).
 */
export async function joinCluster(parameters: JoinParameters, signal: AbortSignal): Promise<JoinAnswer> {
  const { token } = parameters;
  const errand: Errand<JoinAnswer> = {
    ...parameters,
    // The CA of an older token is further up in the chain.
    trusts: (_leaf, issuers) => issuers.some((ca) => certificateDigest(ca.raw) === token.caDigest),
    request: (session, own) => joinRequest(parameters, session, own),
    answer: 'joined',
  };
  return await deliver(errand, signal);
}

/** Gets a new replica id for a member whose database is damaged. Throws as joinCluster does. */
export async function rejoinCluster(parameters: RejoinParameters, signal: AbortSignal): Promise<JoinAnswer> {
  const { membership, identity } = parameters;
  const { replicaId: retired } = membership;
  // The request id is the same for all attempts to replace this replica, also after a restart, so that a lost answer is
  // found again.
  const requestId = `rejoin-${retired}`;
  const errand: Errand<JoinAnswer> = {
    ...parameters,
    requestId,
    accepts: () => null,
    trusts: (leaf, issuers) => isOfCluster(membership, leaf, issuers),
    request: (session) => ({
      method: 'rejoin',
      requestId,
      retired,
      ...proveIdentity('rejoin', identity, requestId, session),
    }),
    answer: 'joined',
  };
  return await deliver(errand, signal);
}

/**
 * Gives back the leases that the cluster keeps for this host after its removal. Resolves with the subnets. Throws as
 * joinCluster does.
 */
export async function returnLeases(
  parameters: ReturnLeasesParameters,
  signal: AbortSignal,
): Promise<readonly Cidr[]> {
  const { membership, identity } = parameters;
  const requestId = randomUUID();
  const errand: Errand<LeasesReturnedAnswer> = {
    ...parameters,
    requestId,
    accepts: () => null,
    trusts: (leaf, issuers) => isOfCluster(membership, leaf, issuers),
    request: (session) => ({
      method: 'return-leases',
      requestId,
      ...proveIdentity('return-leases', identity, requestId, session),
    }),
    answer: 'leases-returned',
  };
  return (await deliver(errand, signal)).subnets;
}

async function deliver<A extends SignedAnswer>(parameters: Errand<A>, signal: AbortSignal): Promise<A> {
  let last: Refusal = nobodyListens(parameters.contacts);
  const { attemptMs = ATTEMPT_MS_MIN } = parameters;
  for (let round = 0; !signal.aborted; round++) {
    const attemptMsMax = Math.min(attemptMs * 2 ** Math.min(round, 16), ATTEMPT_MS_MAX);
    for (const contact of parameters.contacts) {
      const outcome = await attempt(parameters, contact, attemptMsMax, signal);
      if (outcome.kind === 'done') return outcome.answer;
      if (outcome.kind === 'final') throw new TsflannelError(outcome.refusal);
      // The answer of a member explains more than the silence of another host.
      if (outcome.refusal.code !== 'nobody-listens') last = outcome.refusal;
    }
    await delay(RETRY_MS, undefined, { signal }).catch(() => undefined); // the loop sees the abort
  }
  throw new TsflannelError(last);
}

type Outcome<A> =
  | { readonly kind: 'done'; readonly answer: A }
  | { readonly kind: 'final'; readonly refusal: Refusal }
  | { readonly kind: 'again'; readonly refusal: Refusal };

async function attempt<A extends SignedAnswer>(
  parameters: Errand<A>,
  contact: Endpoint,
  attemptMs: number,
  signal: AbortSignal,
): Promise<Outcome<A>> {
  const first = await approach(parameters, contact, attemptMs, signal);
  if (first.kind !== 'probe') return first;
  if (first.leader === null) return { kind: 'again', refusal: noQuorum(first, contact) };
  const second = await approach(parameters, first.leader, attemptMs, signal);
  return second.kind === 'probe' ? { kind: 'again', refusal: noQuorum(second, first.leader) } : second;
}

/** Asks a host who leads. If it proves that it leads itself, sends it the signed request. */
async function approach<A extends SignedAnswer>(
  parameters: Errand<A>,
  endpoint: Endpoint,
  attemptMs: number,
  signal: AbortSignal,
): Promise<Outcome<A> | ProbeAnswer> {
  const attemptSignal = deadline(attemptMs, signal);
  return await withSession(parameters, endpoint, attemptSignal, async (session, own, ca) => {
    const probe = await ask(session, { method: 'probe' }, attemptSignal);
    if (probe?.kind !== 'probe') return unclear(endpoint);
    const refusal = parameters.accepts(probe);
    if (refusal !== null) return { kind: 'final', refusal };
    if (!probe.isLeader) return probe;
    if (!provesLeadership(probe, ca, session)) return { kind: 'again', refusal: unproven(endpoint) };
    return await sendRequest(parameters, session, own, endpoint, signal);
  });
}

async function sendRequest<A extends SignedAnswer>(
  parameters: Errand<A>,
  session: AnonymousSession,
  own: OwnAddress,
  endpoint: Endpoint,
  signal: AbortSignal,
): Promise<Outcome<A>> {
  const answer = await ask(session, parameters.request(session, own), signal);
  if (answer?.kind === 'refused') {
    const again = answer.refusal.exitCode === EXIT.noQuorum;
    return { kind: again ? 'again' : 'final', refusal: answer.refusal };
  }
  return isAnswerTo(parameters, answer) ? { kind: 'done', answer } : unclear(endpoint);
}

function isAnswerTo<A extends SignedAnswer>(
  { answer: kind }: Errand<A>,
  answer: RpcAnswer | undefined,
): answer is A {
  return answer?.kind === kind;
}

function joinRequest(parameters: JoinParameters, session: AnonymousSession, own: OwnAddress): JoinRequest {
  const { identity, requestId } = parameters;
  return {
    method: 'join',
    requestId,
    tokenId: parameters.token.id,
    secret: parameters.token.secret,
    ...proveIdentity('join', identity, requestId, session),
    name: parameters.name,
    address: own.announced,
    port: parameters.port,
    role: parameters.role,
    featureLevel: FEATURE_LEVEL,
  };
}

async function ask(
  session: AnonymousSession,
  request: RpcRequest,
  signal: AbortSignal,
): Promise<RpcAnswer | undefined> {
  return parseRpcAnswer(await session.request(encodeRpc(request), { signal }));
}

/** Calls `use` with a session to a host that has proven to belong to the right cluster, and closes it afterwards. */
async function withSession<T>(
  parameters: Pick<Errand<SignedAnswer>, 'own' | 'trusts'>,
  endpoint: Endpoint,
  attemptSignal: AbortSignal,
  /** `ca` has signed the certificate that the host shows. */
  use: (session: AnonymousSession, own: OwnAddress, ca: X509Certificate | undefined) => Promise<T>,
): Promise<T | { readonly kind: 'final' | 'again'; readonly refusal: Refusal }> {
  const own = parameters.own(endpoint.host.includes(':') ? 6 : 4);
  if (own === null) return { kind: 'again', refusal: noAddress(endpoint) };
  let session: AnonymousSession;
  let ca: X509Certificate | undefined;
  const verify: Errand<SignedAnswer>['trusts'] = (leaf, issuers) => {
    [ca] = issuers;
    return parameters.trusts(leaf, issuers);
  };
  try {
    const { local: localAddress } = own;
    session = await connectAnonymous(endpoint, {
      verify,
      signal: attemptSignal,
      localAddress,
    });
  } catch (error) {
    if (!(error instanceof TransportError)) throw error;
    if (error.code === 'untrusted') return { kind: 'final', refusal: otherCluster(endpoint) };
    return { kind: 'again', refusal: nobodyListens([endpoint]) };
  }
  try {
    return await use(session, own, ca);
  } catch (error) {
    if (!(error instanceof TransportError)) throw error;
    return unclear(endpoint);
  } finally {
    session.close();
  }
}

/** The outcome of a request that got no answer. It may have been carried out; only its repetition can tell. */
function unclear(endpoint: Endpoint): { kind: 'again'; refusal: Refusal } {
  const refusal = refuse(
    NO_ANSWER,
    EXIT.timeout,
    `The host at ${formatEndpoint(endpoint)} did not answer the join.`,
    'Run the same command again: it goes on with the same join.',
  );
  return { kind: 'again', refusal };
}

/**
 * The refusal for a host that does not prove that it leads. Worth another try: a new leader, or one whose CA was just
 * replaced, may not have the CA key yet.
 */
function unproven(endpoint: Endpoint): Refusal {
  return refuse(
    'not-proven',
    EXIT.noQuorum,
    `The host at ${formatEndpoint(endpoint)} says that it leads the cluster, and does not prove it.`,
    'Join through another host; if this one goes on saying so, look who runs it.',
  );
}

function noQuorum(probe: ProbeAnswer, contact: Endpoint): Refusal {
  const missing = probe.missing.length === 0 ? '' : `; it does not hear ${probe.missing.join(', ')}`;
  return refuse(
    'no-quorum',
    EXIT.noQuorum,
    `The cluster behind ${formatEndpoint(contact)} has no leader${missing}.`,
    'Bring the missing hosts back, then join again.',
  );
}

function nobodyListens(endpoints: readonly Endpoint[]): Refusal {
  return refuse(
    'nobody-listens',
    EXIT.timeout,
    `No agent answered at ${endpoints.map(formatEndpoint).join(', ')}.`,
    'Check the address, that the agent runs there, and that TCP and UDP on its port are open.',
  );
}

function noAddress(endpoint: Endpoint): Refusal {
  const family = endpoint.host.includes(':') ? 'IPv6' : 'IPv4';
  return refuse(
    'no-address',
    EXIT.usage,
    `The interface of this host has no ${family} address to reach ${formatEndpoint(endpoint)} from.`,
    'Give it one, or name another interface with --iface.',
  );
}

function otherCluster(endpoint: Endpoint): Refusal {
  return refuse(
    WRONG_CLUSTER,
    EXIT.refused,
    `The host at ${formatEndpoint(endpoint)} does not belong to the cluster of this token.`,
    'Take a token from "tsflannel token create" on a voter of the cluster that you mean.',
  );
}

export function formatEndpoint({ host, port }: Endpoint): string {
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`;
}
