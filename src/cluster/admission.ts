/**
 * The leader's side of a join: checks the secret, the proof of possession and the address, gets the host into the log
 * and signs its certificate. A member that comes back with a damaged database needs no secret, because its key is on
 * record. The names in a certificate come from the log, not from the joiner. Keeps no state: whether a token still
 * admits a host is decided again when the entry is applied.
 *
 * A host that was removed gives back here what the cluster keeps for it: as no member it cannot propose that itself.
 */
import type { Caller } from '../../raft/index.ts';
import { EXIT, type Refusal, refuse } from '../errors.ts';
import { ipFamily } from '../net/ip.ts';
import type { Proposal } from '../state/command.ts';
import { leaseKey, type NodeId, subnetsOf } from '../state/lease.ts';
import { type Member, nodeIdOf } from '../state/member.ts';
import type { ClusterState } from '../state/state.ts';
import { checkToken, secretMatches } from '../state/token.ts';
import type { Credentials } from './credentials.ts';
import { provesIdentity } from './join-proofs.ts';
import type { Leadership } from './leader.ts';
import type { Replica } from './replica.ts';
import type {
  JoinAnswer,
  JoinRequest,
  LeasesReturnedAnswer,
  NotLeaderAnswer,
  RefusedAnswer,
  RejoinRequest,
  ReturnLeasesRequest,
  UncertainAnswer,
} from './rpc.ts';

/** The replica that leads. */
export interface AdmittingReplica extends Pick<Replica, 'state' | 'clusterTime' | 'hears' | 'knownVoters'> {
  readonly credentials: Pick<Credentials, 'authority' | 'certify'>;
  readonly leadership: Pick<Leadership, 'propose' | 'raisingTo'>;
}

/** The leader's answer to a join. `uncertain` and `not-leader` ask the joiner to try again. */
export type Admission = JoinAnswer | RefusedAnswer | UncertainAnswer | NotLeaderAnswer;

export async function admit(
  replica: AdmittingReplica,
  state: ClusterState,
  request: JoinRequest,
  caller: Caller,
): Promise<Admission> {
  // The feature level is about to rise above the joiner's, so its admission cannot be decided yet.
  if (request.featureLevel < (replica.leadership.raisingTo ?? 0)) return { kind: 'uncertain' };
  const refusal = refusalOf(replica, state, request, caller);
  return refusal === null ? await enter(replica, joinProposal(request)) : { kind: 'refused', refusal };
}

/** Gives a member a new replica id. The log entry retires its old replica, and with it all that replica's promises. */
export async function readmit(
  replica: AdmittingReplica,
  state: ClusterState,
  request: RejoinRequest,
  caller: Caller,
): Promise<Admission> {
  const { requestId, retired, publicKey } = request;
  const nodeId = nodeIdOf(publicKey);
  const member = state.members.get(nodeId);
  if (!provesIdentity(request, caller)) return { kind: 'refused', refusal: noProof() };
  if (member === undefined) return { kind: 'refused', refusal: noMember(nodeId) };
  // Refuse a member that runs, even one that has rejoined: then the request is from an old copy of its data directory.
  if (replica.hears(member.replicaId)) return { kind: 'refused', refusal: stillRuns(member) };
  return await enter(replica, { kind: 'rejoin', requestId, nodeId, retired });
}

/** Frees the leases that are kept for a removed host. Only the host itself knows when no container uses them any more. */
export async function takeLeasesBack(
  { leadership }: Pick<AdmittingReplica, 'leadership'>,
  state: ClusterState,
  request: ReturnLeasesRequest,
  caller: Caller,
): Promise<LeasesReturnedAnswer | RefusedAnswer | UncertainAnswer | NotLeaderAnswer> {
  const nodeId = nodeIdOf(request.publicKey);
  if (!provesIdentity(request, caller)) return { kind: 'refused', refusal: noProof() };
  const member = state.members.get(nodeId);
  // The request of an old copy of a data directory, whose owner has joined again since.
  if (member !== undefined) return { kind: 'refused', refusal: stillMember(member) };
  const kept = [...state.leases.values()].filter((lease) => lease.nodeId === nodeId);
  for (const lease of kept) {
    const answer = await leadership.propose({ kind: 'release', nodeId, subnet: leaseKey(lease) });
    if (answer.kind !== 'applied') return answer;
    if (answer.result.kind === 'refused') return answer.result;
  }
  return { kind: 'leases-returned', subnets: kept.flatMap(subnetsOf) };
}

async function enter(replica: AdmittingReplica, proposal: Proposal): Promise<Admission> {
  const { credentials, leadership } = replica;
  // A new voter that leads already may not have the key of the CA yet.
  if (credentials.authority(replica.state) === null) return { kind: 'uncertain' };
  const answer = await leadership.propose(proposal);
  if (answer.kind !== 'applied') return answer;
  const { result } = answer;
  if (result.kind === 'refused') return result;
  if (result.kind !== 'joined') return { kind: 'uncertain' };
  const { clusterId, epoch, member } = result;
  // `certificates` is null if another CA has come into force meanwhile. The next attempt finds this entry again.
  const certificates = credentials.certify(member, replica.state);
  if (certificates === null) return { kind: 'uncertain' };
  const { replicaId } = member;
  return { kind: 'joined', clusterId, epoch, replicaId, ...certificates, known: replica.knownVoters() };
}

/** The reason to refuse a join; null if the join may be proposed. */
function refusalOf(
  { clusterTime }: AdmittingReplica,
  state: ClusterState,
  request: JoinRequest,
  caller: Caller,
): Refusal | null {
  const token = state.tokens.get(request.tokenId);
  // A join whose answer was lost has used the token already, and must not be refused for it.
  const isRepeated = state.answers.some((answer) => answer.requestId === request.requestId);
  const checked =
    isRepeated && token !== undefined ? { ok: true as const, token } : checkToken(token, clusterTime);
  if (!checked.ok) return checked.refusal;
  if (!secretMatches(checked.token, request.secret)) return wrongSecret(request.tokenId);
  if (!provesIdentity(request, caller)) return noProof();
  if (request.featureLevel < state.featureLevel) return tooOld(state);
  if (request.role === 'voter' && checked.token.role !== 'voter') return learnersOnly(request.tokenId);
  const holder = [...state.members.values()].find((member) => member.address === request.address);
  if (holder !== undefined && holder.publicKey !== request.publicKey) return addressTaken(holder);
  if (caller.remoteAddress !== request.address) return otherAddress(request, caller);
  return null;
}

function joinProposal(request: JoinRequest): Proposal {
  const { requestId, tokenId, publicKey, name, address, port, role } = request;
  const wantsVoter = role === null ? null : role === 'voter';
  return {
    kind: 'join',
    requestId,
    tokenId,
    nodeId: nodeIdOf(publicKey),
    publicKey,
    name,
    address,
    port,
    wantsVoter,
  };
}

function tooOld({ featureLevel }: ClusterState): Refusal {
  return refuse(
    'version-too-old',
    EXIT.refused,
    `The cluster uses features that tsflannel on this host does not know (feature level ${featureLevel}).`,
    'Install the version that the other hosts run, then join again.',
  );
}

function wrongSecret(tokenId: string): Refusal {
  return refuse(
    'wrong-secret',
    EXIT.refused,
    `The secret of token ${tokenId} is wrong.`,
    'Copy the whole token, or make a new one with "tsflannel token create" on a voter.',
  );
}

function noProof(): Refusal {
  return refuse(
    'no-proof',
    EXIT.refused,
    'The host did not prove that it holds the key that it wants to join with.',
    'Run "tsflannel join" on the host itself, with nothing between it and the cluster that ends TLS.',
  );
}

function noMember(nodeId: NodeId): Refusal {
  return refuse(
    'not-a-member',
    EXIT.refused,
    `Host ${nodeId} is not a member of the cluster any more.`,
    'Join it anew: "tsflannel down --purge", then "tsflannel join TOKEN ADDR".',
  );
}

function stillRuns({ name, replicaId }: Member): Refusal {
  return refuse(
    'still-running',
    EXIT.conflict,
    `Replica ${replicaId} of host ${name} still runs: a member comes back only when it has gone.`,
    'Where two hosts run from copies of one data directory, stop one and run "tsflannel down --purge" on it.',
  );
}

function stillMember({ name }: Member): Refusal {
  return refuse(
    'still-a-member',
    EXIT.conflict,
    `Host ${name} is a member of the cluster, which gives its lease back itself.`,
    'Run "tsflannel leave" where its agent runs.',
  );
}

function learnersOnly(tokenId: string): Refusal {
  return refuse(
    'learners-only',
    EXIT.refused,
    `Token ${tokenId} admits learners only, and the host asked for --voter.`,
    'Use a token of "tsflannel token create --role voter", or join without --voter.',
  );
}

function addressTaken({ name, address }: Member): Refusal {
  return refuse(
    'address-taken',
    EXIT.conflict,
    `The address ${address} is that of member ${name}.`,
    `If this host was ${name} before it was set up anew, run "tsflannel member remove ${name}" on a voter, then join again. Else give this host an address of its own with --iface or --public-ip.`,
  );
}

function otherAddress(request: JoinRequest, caller: Caller): Refusal {
  return refuse(
    'other-address',
    EXIT.refused,
    `The host announces ${request.address} and speaks from ${caller.remoteAddress}.`,
    `Behind 1:1 NAT add "--iface ${request.address} --public-ip${ipFamily(request.address) === 6 ? 'v6' : ''} ${caller.remoteAddress}". Else give --iface with the interface that leads to the cluster.`,
  );
}
