/** Applies the commands about members: cluster creation, joining and leaving, tokens, the CA, and container names. Pure. */
import { toReplicaId } from '../../../../raft/core/types.ts';
import {
  CONTAINER_NAMES_MAX,
  MEMBERS_MAX,
  NAMED_CONTAINERS_MAX,
  TOKENS_MAX,
} from '../../../config/limits.ts';
import { EXIT, type UserError, userError } from '../../../lib/errors.ts';
import { type Cidr, cidrContains } from '../../../lib/net/cidr.ts';
import { BASE_LEVEL, type CommandOf, type CommandResult } from '../command.ts';
import { applyDifference, exceedsLimits, type NamedContainer, withHost } from '../containers/names.ts';
import { beginHistory } from '../history.ts';
import { flannelHostsError, leasesOf } from '../leases/flannel-host.ts';
import { subnetsOf } from '../leases/lease.ts';
import { abandon, releaseLeases } from '../leases/lease-commands.ts';
import { sliceOf } from '../networks/named-network.ts';
import { portsWithout } from '../ports/port-commands.ts';
import {
  answerTo,
  type ClusterState,
  leasesHeldBy,
  notAMember,
  type Outcome,
  remember,
  superseded,
} from '../state.ts';
import { locationOf, type Member, type MemberProfile, nodeIdOf } from './member.ts';
import type { NodeId } from './node-id.ts';
import { checkToken, type Token, type TokenGrant, tokenOf } from './token.ts';

/** Creates the cluster with its first host as replica 1. */
export function bootstrap(command: CommandOf<'bootstrap'>, index: number): Outcome {
  const { config, time, featureLevel, flannelHosts, caCertificates } = command;
  const refusal = identityError(command.member) ?? flannelHostsError(config, flannelHosts);
  if (refusal !== null) return refusal;
  const first: Member = { ...command.member, replicaId: toReplicaId(1), joinedAt: time };
  const token = tokenOf(command.token, time);
  const state = {
    featureLevel,
    clusterId: command.clusterId,
    epoch: command.epoch,
    time,
    index,
    nextReplicaId: toReplicaId(2),
    config,
    configRevision: 1,
    peers: command.peers,
    members: new Map([[first.nodeId, first]]),
    tokens: new Map([[token.id, token]]),
    leases: leasesOf(config, flannelHosts, time),
    reservations: new Map(),
    released: new Map(),
    names: new Map(),
    services: new Map(),
    networks: [],
    slots: new Map(),
    serviceAddresses: [],
    labels: new Map(),
    identities: new Map(),
    ports: [],
    publications: new Map(),
    leaderTime: 0,
    expired: [],
    awaited: [],
    answers: [],
    ca: { certificates: caCertificates, holders: [first.replicaId] },
  };
  const history = beginHistory(state, first.nodeId);
  return { state: { ...state, history }, result: joined(state, first) };
}

/** Applies `bootstrap` to an existing cluster: a repetition of the first command succeeds, any other is refused. */
export function bootstrapAgain(state: ClusterState, command: CommandOf<'bootstrap'>): Outcome {
  const first = state.members.get(command.member.nodeId);
  if (state.clusterId === command.clusterId && state.epoch === command.epoch && first !== undefined)
    return { state, result: joined(state, first) };
  return userError(
    'already-initialised',
    EXIT.conflict,
    `Cluster ${state.clusterId} is already initialised.`,
    'Use "tsflannel join" to add a host.',
  );
}

interface EpochStart {
  /** The number of the new epoch. Has to be above every epoch that this cluster ever had. */
  readonly epoch: number;
  /** The host that begins the epoch, as its only member. */
  readonly profile: MemberProfile;
  /** The first join token of the epoch; all earlier tokens are dropped. */
  readonly token: TokenGrant;
  /** The certificate of the new CA; PEM. */
  readonly caCertificates: string;
}

/**
 * The state that a new epoch begins with, after a lost quorum or from a snapshot file. The state has one member; the
 * other hosts have to join again, and their replica ids are retired. Leases stay, so that each host gets its subnet
 * back. Tokens and remembered request results are dropped, because they belong to the old CA. This is not a command in
 * the log: the returned state becomes the first snapshot.
 */
export function newEpoch(
  state: ClusterState,
  { epoch, profile, token, caCertificates }: EpochStart,
): { readonly state: ClusterState; readonly member: Member } {
  const replicaId = state.nextReplicaId;
  const drained = state.members.get(profile.nodeId)?.drained;
  const member: Member = { ...profile, replicaId, joinedAt: state.time, ...(drained && { drained }) };
  const holders = new Set([...state.leases.values()].map(({ nodeId }) => nodeId));
  const awaited = [...holders]
    .filter((nodeId) => nodeId !== member.nodeId && isPermanent(state, nodeId))
    .sort();
  const next: ClusterState = {
    ...state,
    epoch,
    nextReplicaId: toReplicaId(replicaId + 1),
    members: new Map([[member.nodeId, member]]),
    tokens: new Map([[token.id, tokenOf(token, state.time)]]),
    answers: [],
    expired: [],
    awaited,
    featureLevel: Math.max(state.featureLevel, BASE_LEVEL),
    // The other hosts report their container names when they have joined.
    names: withHost(new Map(), member.nodeId, state.names.get(member.nodeId) ?? []),
    services: withHost(new Map(), member.nodeId, state.services.get(member.nodeId) ?? []),
    labels: withHost(new Map(), member.nodeId, state.labels.get(member.nodeId) ?? []),
    identities: withHost(new Map(), member.nodeId, state.identities.get(member.nodeId) ?? []),
    publications: withHost(new Map(), member.nodeId, state.publications.get(member.nodeId) ?? []),
    ca: { certificates: caCertificates, holders: [replicaId] },
  };
  return { state: next, member };
}

export function join(state: ClusterState, command: CommandOf<'join'>): Outcome {
  const { nodeId, requestId, time } = command;
  const before = answerTo(state, requestId, nodeId);
  if (before !== undefined) {
    const current = state.members.get(nodeId);
    return current !== undefined && current.replicaId === before.replicaId
      ? { state, result: joined(state, current) }
      : superseded();
  }
  const check = checkToken(state.tokens.get(command.tokenId), time);
  if (!check.ok) return check.refusal;
  const { token } = check;
  const conflict = profileConflict(state, command);
  if (conflict !== null) return conflict;
  const { publicKey, name } = command;
  const wantsVoter = roleAtJoin(state, command, token);
  const tokens = new Map(state.tokens).set(token.id, { ...token, uses: token.uses + 1 });
  const profile = { nodeId, publicKey, name, ...locationOf(command), wantsVoter };
  const isEphemeral = token.ephemeral === true && !isPermanent(state, nodeId);
  const awaited = state.awaited.filter((other) => other !== nodeId);
  return addReplica({ ...state, tokens, awaited }, profile, requestId, isEphemeral);
}

/** Whether a host is a permanent member, or was before a recovery. No token makes such a host ephemeral. */
function isPermanent({ members, awaited }: ClusterState, nodeId: NodeId): boolean {
  const member = members.get(nodeId);
  return member === undefined ? awaited.includes(nodeId) : member.ephemeral === undefined;
}

/** Gives a member a new replica id. The old one is retired, because its database cannot be trusted any more. */
export function rejoin(state: ClusterState, command: CommandOf<'rejoin'>): Outcome {
  const { nodeId, requestId, retired } = command;
  const old = state.members.get(nodeId);
  if (old === undefined) return notAMember(state, nodeId);
  const before = answerTo(state, requestId, nodeId);
  if (before !== undefined && before.replicaId === old.replicaId)
    return { state, result: joined(state, old) };
  if (old.replicaId !== retired)
    return userError(
      'replaced-since',
      EXIT.refused,
      `Host ${old.name} has rejoined as replica ${old.replicaId}; replica ${retired} is retired.`,
      'This data directory is an old copy: use the newer one, or run "tsflannel down --purge" and join again.',
    );
  return addReplica(state, old, requestId, old.ephemeral !== undefined);
}

/** Records a host as a member under the next replica id, which retires any id that the host had before. */
function addReplica(
  state: ClusterState,
  profile: MemberProfile,
  requestId: string,
  isEphemeral: boolean,
): Outcome {
  const { nextReplicaId: replicaId, time } = state;
  const { nodeId } = profile;
  const drained = state.members.get(nodeId)?.drained;
  const member: Member = {
    ...profile,
    replicaId,
    joinedAt: time,
    ...(drained && { drained }),
    ...(isEphemeral && { ephemeral: {} }),
  };
  const next: ClusterState = {
    ...state,
    nextReplicaId: toReplicaId(replicaId + 1),
    members: new Map(state.members).set(nodeId, member),
    answers: remember(state, { requestId, time, nodeId, replicaId, subnet: null }),
  };
  return { state: next, result: joined(next, member) };
}

export function setRole(state: ClusterState, { nodeId, wantsVoter }: CommandOf<'member-role'>): Outcome {
  const old = state.members.get(nodeId);
  if (old === undefined) return notAMember(state, nodeId);
  const { ephemeral: _, ...permanent } = old;
  return replaceMember(state, { ...(wantsVoter ? permanent : old), wantsVoter });
}

export function setDrained(state: ClusterState, { nodeId, drained }: CommandOf<'member-drain'>): Outcome {
  const old = state.members.get(nodeId);
  if (old === undefined) return notAMember(state, nodeId);
  const { drained: _, ...inService } = old;
  return replaceMember(state, drained ? { ...inService, drained } : inService);
}

export function updateMember(state: ClusterState, command: CommandOf<'member-update'>): Outcome {
  const { nodeId, name } = command;
  const old = state.members.get(nodeId);
  if (old === undefined) return notAMember(state, nodeId);
  const { publicKey, wantsVoter, replicaId, joinedAt, drained, ephemeral } = old;
  const kept = { publicKey, wantsVoter, replicaId, joinedAt, ...(drained && { drained }) };
  const member: Member = { nodeId, name, ...locationOf(command), ...kept, ...(ephemeral && { ephemeral }) };
  return nameOrAddressConflict(state, member) ?? replaceMember(state, member);
}

function replaceMember(state: ClusterState, member: Member): Outcome {
  const next = { ...state, members: new Map(state.members).set(member.nodeId, member) };
  return { state: next, result: { kind: 'member-updated', member } };
}

export function removeMember(
  state: ClusterState,
  { nodeId, keepsLease }: CommandOf<'member-remove'>,
): Outcome {
  const member = state.members.get(nodeId);
  if (member === undefined) return notAMember(state, nodeId);
  if (state.members.size === 1)
    return userError(
      'last-member',
      EXIT.failed,
      `Host ${member.name} is the last member of the cluster.`,
      'Run "tsflannel down --purge" on it to delete the cluster.',
    );
  const members = new Map(state.members);
  members.delete(nodeId);
  const rest = {
    ...state,
    members,
    names: withHost(state.names, nodeId, []),
    services: withHost(state.services, nodeId, []),
    labels: withHost(state.labels, nodeId, []),
    identities: withHost(state.identities, nodeId, []),
    ports: portsWithout(state, nodeId),
    publications: withHost(state.publications, nodeId, []),
  };
  const held = leasesHeldBy(state, nodeId);
  if (keepsLease)
    return {
      state: abandon(rest, held),
      result: { kind: 'member-removed', member, released: [] },
    };
  const next = releaseLeases(rest, held);
  const released = held.flatMap(subnetsOf);
  return { state: next, result: { kind: 'member-removed', member, released } };
}

/** Creates a token. Repeating the command returns the existing token, because the first answer may have been lost. */
export function createToken(state: ClusterState, { token: grant, time }: CommandOf<'token-create'>): Outcome {
  const old = state.tokens.get(grant.id);
  if (old !== undefined && old.secretHash !== grant.secretHash)
    return userError(
      'token-exists',
      EXIT.conflict,
      `Token ${grant.id} already exists.`,
      'Run the command again to get a different id.',
    );
  if (old !== undefined) return { state, result: { kind: 'token-created', token: old } };
  // Expired, revoked and used-up tokens are dropped only when the number of tokens reaches TOKENS_MAX.
  const usable = [...state.tokens].filter(
    ([, token]) => state.tokens.size < TOKENS_MAX || checkToken(token, time).ok,
  );
  if (usable.length >= TOKENS_MAX)
    return userError(
      'too-many-tokens',
      EXIT.failed,
      `Token limit reached (${usable.length} active tokens).`,
      'Revoke one with "tsflannel token rm ID".',
    );
  const token = tokenOf(grant, time);
  return {
    state: { ...state, tokens: new Map(usable).set(token.id, token) },
    result: { kind: 'token-created', token },
  };
}

export function revokeToken(state: ClusterState, { tokenId }: CommandOf<'token-revoke'>): Outcome {
  const token = state.tokens.get(tokenId);
  if (token === undefined)
    return userError(
      'no-such-token',
      EXIT.failed,
      `Token ${tokenId} does not exist.`,
      'List the tokens with "tsflannel token ls".',
    );
  const tokens = new Map(state.tokens).set(tokenId, { ...token, revoked: true });
  return { state: { ...state, tokens }, result: { kind: 'token-revoked', tokenId } };
}

export function setCa(state: ClusterState, { certificates, holders }: CommandOf<'set-ca'>): Outcome {
  return { state: { ...state, ca: { certificates, holders } }, result: { kind: 'ca-set' } };
}

export function setNames(state: ClusterState, command: CommandOf<'set-names'>): Outcome {
  const { nodeId } = command;
  const member = state.members.get(nodeId);
  if (member === undefined) return notAMember(state, nodeId);
  if (!command.containers.every((container) => holdsAddresses(state, nodeId, container)))
    return userError(
      'names-outside-lease',
      EXIT.conflict,
      `Host ${member.name} published DNS names for addresses outside its subnet.`,
      'No action is needed: the host publishes its names again once it has its lease.',
    );
  const containers = applyDifference(state.names.get(nodeId) ?? [], command);
  const names = withHost(state.names, nodeId, containers);
  const services = command.services ? withHost(state.services, nodeId, command.services) : state.services;
  const mayGrow = command.containers.length + (command.services?.length ?? 0) > 0;
  // A command that only removes names is never refused.
  if (mayGrow && (containers.length > CONTAINER_NAMES_MAX || exceedsLimits(names, services)))
    return userError(
      'too-many-names',
      EXIT.failed,
      `DNS name limit reached (${CONTAINER_NAMES_MAX} containers per host, ${NAMED_CONTAINERS_MAX} per cluster).`,
      'Other hosts cannot resolve the newest containers by name; use their IP addresses.',
    );
  return { state: { ...state, names, services }, result: { kind: 'names-set' } };
}

/** Whether a container's addresses lie in a host's leases, or in its slice of the container's network. */
export function holdsAddresses(state: ClusterState, host: NodeId, container: NamedContainer): boolean {
  const { addresses, network } = container;
  const subnets =
    network === undefined ? leasesHeldBy(state, host).flatMap(subnetsOf) : slicesOf(state, host, network);
  return addresses.every((ip) => subnets.some((subnet) => cidrContains(subnet, ip)));
}

/** A host's slice of the network with this id, if it has one. */
function slicesOf({ networks, slots }: ClusterState, nodeId: NodeId, id: string): readonly Cidr[] {
  const slot = slots.get(nodeId);
  return networks.flatMap((each) =>
    each.id === id && slot !== undefined ? (sliceOf(each.range, slot) ?? []) : [],
  );
}

function joined(
  { clusterId, epoch }: Pick<ClusterState, 'clusterId' | 'epoch'>,
  member: Member,
): CommandResult {
  return { kind: 'joined', clusterId, epoch, member };
}

/**
 * The refusal for a joining host whose key is wrong, whose name or address is taken, or that finds the cluster full;
 * else null.
 */
function profileConflict(state: ClusterState, profile: MemberProfile): UserError | null {
  const known = state.members.get(profile.nodeId);
  const refusal = identityError(profile, known);
  if (refusal !== null) return refusal;
  if (known === undefined && state.members.size >= MEMBERS_MAX)
    return userError(
      'cluster-full',
      EXIT.failed,
      `Member limit reached (${state.members.size} hosts).`,
      'Run "tsflannel leave" on hosts that you no longer need.',
    );
  return nameOrAddressConflict(state, profile);
}

/** The refusal if the node id is not the digest of the public key, or the member record has another key; else null. */
function identityError({ nodeId, publicKey }: MemberProfile, known?: Member): UserError | null {
  if (nodeIdOf(publicKey) === nodeId && (known === undefined || known.publicKey === publicKey)) return null;
  return userError(
    'wrong-identity',
    EXIT.refused,
    `Node id ${nodeId} does not match the key of the joining host.`,
    'Use the data directory in which the node id was created, or an empty one.',
  );
}

/**
 * Decides whether a joining host should be a voter; null leaves that to the cluster. Hosts listed in `--peers` vote,
 * unless they join with `--learner`, an ephemeral token, or a binding token (one that keeps its hosts learners). An
 * address behind NAT never matches `--peers`, because other hosts may share it. The address is compared only at the
 * join, when the leader has verified it, so a member cannot become a voter by changing its address.
 */
function roleAtJoin(
  state: ClusterState,
  { wantsVoter, address, behindNat }: CommandOf<'join'>,
  token: Token,
): boolean | null {
  if (wantsVoter === false || token.ephemeral) return false;
  if (state.peers.includes(address) && !behindNat) return true;
  return token.role === 'learner' ? null : wantsVoter;
}

/** Refuses a name or address that another member has. Hosts behind NAT may share an address with anybody. */
function nameOrAddressConflict(
  state: ClusterState,
  { nodeId, name, address, behindNat }: MemberProfile,
): UserError | null {
  for (const other of state.members.values()) {
    if (other.nodeId === nodeId) continue;
    if (other.name === name)
      return userError(
        'name-taken',
        EXIT.conflict,
        `The name ${name} belongs to member ${other.nodeId} at ${other.address}.`,
        'Run the command again with "--name NEW-NAME". Remove the old member instead only if this host replaces it.',
      );
    if (other.address === address && !behindNat && !other.behindNat)
      return userError(
        'address-taken',
        EXIT.conflict,
        `The address ${address} belongs to member ${other.name}.`,
        'Choose another interface or --public-ip, or remove the old member first.',
      );
  }
  return null;
}
