/**
 * What the agent answers to the command line. Reads are local and need no quorum; changes go through the log, and only
 * from a host that votes. Holds no state of its own.
 */

import { setTimeout as delay } from 'node:timers/promises';
import type { Replica } from '../cluster/replica.ts';
import { joinLine, newToken } from '../cluster/token.ts';
import type {
  CreatedToken,
  LeaseEntry,
  LocalRead,
  Member,
  RouteEntry,
  SavedState,
  TokenEntry,
} from '../control/answers.ts';
import type { AgentApi, Call, TokenCreateParams } from '../control/protocol.ts';
import { EXIT, type Refusal, refuse, TsflannelError } from '../errors.ts';
import { leaveCluster } from '../membership/leave.ts';
import { nameEntries } from '../names/name-entries.ts';
import { type Cidr, cidrFamily } from '../net/cidr.ts';
import { ipFamily } from '../net/ip.ts';
import { buildStatus, isReached, type WaitTarget } from '../observe/health.ts';
import type { ProcessLog } from '../observe/log.ts';
import type { LogLevel } from '../observe/log-level.ts';
import type { Status } from '../observe/status.ts';
import { awaitedAddress } from '../state/flannel-host.ts';
import { type Lease, type NodeId, subnetsOf } from '../state/lease.ts';
import type { Member as MemberRecord } from '../state/member.ts';
import { type ClusterState, encodeState, memberByReplica, ownLease } from '../state/state.ts';
import { checkToken, type Token } from '../state/token.ts';
import { change } from './cluster-change.ts';
import { configHistory, rollbackConfig, setConfig } from './config.ts';
import { rekey } from './encryption.ts';
import { type FactSources, gatherFacts, nodeRef, wallClock } from './gather-facts.ts';
import { hostStatus } from './host-status.ts';
import { leaseHistory, releaseLease, reserveLease } from './leases.ts';
import { changeRole, removeMember, transferLeader } from './members.ts';
import { ping } from './ping.ts';
import { why } from './why.ts';

export interface ApiParts {
  readonly sources: () => FactSources;
  readonly log: ProcessLog;
  /** Saves a copy of the cluster's state, before a change that a person may regret. */
  readonly backUp: () => Promise<void>;
  readonly stop: () => void;
  /** Notes that this host has left the cluster, so that the agent deletes its membership when it stops. */
  readonly left: () => void;
}

/** Pause between two checks of what `status --wait` waits for. */
const POLL_MS = 20;

export function agentApi(parts: ApiParts): AgentApi {
  const replica = (): Replica => {
    const one = parts.sources().replica;
    if (one === null) throw new TsflannelError(noReplica(parts.sources()));
    return one;
  };
  const state = (): ClusterState => {
    const one = replica().state;
    if (one === null) throw new TsflannelError(replica().noQuorum());
    return one;
  };
  const beforeRisk = async (): Promise<void> => {
    requireVoter(replica());
    await parts.backUp();
  };
  const local = <T>(data: T): LocalRead<T> => ({ data, staleMs: replica().staleMs() });
  return {
    version: async () => ({ version: gatherFacts(parts.sources()).version, pid: process.pid }),
    status: async () => buildStatus(gatherFacts(parts.sources())),
    wait: async ({ target }, call) => await waitFor(parts, target, call),
    members: async () => local(memberEntries(replica(), state())),
    leases: async () => local(leaseEntries(replica(), state())),
    routes: async () => routeEntries(parts.sources()),
    ...questions(parts),
    configGet: async () => local({ revision: state().configRevision, config: state().config }),
    configSet: async ({ config, yes }, call) => {
      await beforeRisk();
      return await setConfig(replica(), config, { sources: parts.sources(), yes }, call);
    },
    configRollback: async ({ revision, yes }, call) => {
      await beforeRisk();
      return await rollbackConfig(replica(), revision, { sources: parts.sources(), yes }, call);
    },
    configHistory: async () => local(configHistory(replica(), state())),
    rekey: async ({ yes }, call) => ({
      publicKey: await rekey({ sources: parts.sources(), replica: replica(), yes, call }),
    }),
    leaseReserve: async ({ subnet, node }, call) => {
      requireVoter(replica());
      return await reserveLease(replica(), subnet, node, call);
    },
    leaseRelease: async ({ subnet, yes }, call) => {
      await beforeRisk();
      return await releaseLease(replica(), subnet, yes, call);
    },
    leaseHistory: async ({ subnet, atMs }) => local(leaseHistory(replica(), state(), subnet, atMs)),
    tokenCreate: async (params, call) => {
      requireVoter(replica());
      return await createToken(parts.sources(), replica(), params, call);
    },
    tokenList: async () => local(tokenEntries(replica(), state())),
    tokenRevoke: async ({ id }, call) => {
      requireVoter(replica());
      await change(replica(), { kind: 'token-revoke', tokenId: id }, 'token-revoked', call);
      return { id };
    },
    snapshotSave: async () => local(savedState(parts.sources(), replica(), state())),
    memberRole: async ({ node, role }, call) => {
      requireVoter(replica());
      return await changeRole(replica(), node, role, call);
    },
    memberRemove: async ({ node, yes }, call) => {
      await beforeRisk();
      return await removeMember(replica(), node, yes, call);
    },
    transferLeader: async ({ node }, call) => {
      requireVoter(replica());
      return await transferLeader(replica(), node, call);
    },
    leave: async ({ yes }, call) => {
      const left = await leaveCluster(parts.sources(), replica(), yes, call.signal);
      parts.left();
      parts.stop();
      return left;
    },
    logLevel: async ({ level }) => ({ level: setLogLevel(parts.log, level) }),
    resync: async () => {
      await parts.sources().dataPlane.resync();
      return {};
    },
    shutdown: async () => {
      parts.stop();
      return {};
    },
  };
}

/** The calls that examine one address: why packets do not reach it, and whether it answers. */
function questions({ sources }: ApiParts): Pick<AgentApi, 'hostStatus' | 'names' | 'why' | 'ping'> {
  return {
    hostStatus: async ({ id }, { signal }) => await hostStatus(sources(), id, signal),
    names: async ({ name }) => nameEntries(sources().names?.hosts ?? [], name),
    why: async (question, { signal }) => await why(sources(), question, signal),
    ping: async (target, { signal }) => await ping(sources(), target, signal),
  };
}

/** Returns the log level, after a change unless `level` is null. */
function setLogLevel(log: ProcessLog, level: LogLevel | null): LogLevel {
  if (level === null || level === log.level) return log.level;
  // The change is logged at whichever of the old and new level still shows it.
  const isQuiet = level === 'error' || level === 'warn';
  const tell = (): void => log.info('log-level-changed', `The log level is ${level} now.`, { level });
  if (isQuiet) tell();
  log.level = level;
  if (!isQuiet) tell();
  return level;
}

async function waitFor(parts: ApiParts, target: WaitTarget, { signal }: Call): Promise<Status> {
  for (;;) {
    const facts = gatherFacts(parts.sources());
    // Docker waits for the lease and then reads subnet.env, so that file has to be there.
    const hasFile = target !== 'lease' || parts.sources().dataPlane.subnetFileWritten;
    const isProven = target !== 'quorum' || (await provesQuorum(parts.sources(), signal));
    if (hasFile && isProven && isReached(target, facts)) return buildStatus(facts);
    if (signal.aborted) throw new TsflannelError(notReached(parts.sources(), target));
    await delay(POLL_MS, undefined, { signal }).catch(() => undefined); // the loop sees the abort
  }
}

/** Asks a quorum to answer, because a leader that is cut off still takes itself for the leader for a while. */
async function provesQuorum({ replica }: FactSources, signal: AbortSignal): Promise<boolean> {
  if (replica === null) return false;
  return await replica.readBarrier(signal).then(
    () => true,
    (error: unknown) => {
      if (!(error instanceof TsflannelError)) throw error;
      return false;
    },
  );
}

/** Refuses a learner's change before the leader does, because this refusal can name the voters. Throws TsflannelError (exit 6). */
function requireVoter(replica: Replica): void {
  const { configuration } = replica.raft;
  if (configuration.voters.includes(replica.id)) return;
  const { state } = replica;
  const names =
    state === null ? [] : configuration.voters.flatMap((voter) => memberByReplica(state, voter)?.name ?? []);
  throw new TsflannelError(
    refuse(
      'not-a-voter',
      EXIT.refused,
      'This host does not vote, and only voters change the cluster.',
      `Run the command on ${names.join(' or ') || 'a voter'}.`,
    ),
  );
}

async function createToken(
  sources: FactSources,
  replica: Replica,
  { role, ttlMs, uses }: TokenCreateParams,
  call: Call,
): Promise<CreatedToken> {
  const made = newToken({ role, ttlMs, usesMax: uses });
  const { token } = await change(replica, { kind: 'token-create', token: made.grant }, 'token-created', call);
  const text = made.text(replica.credentials.shown.caCert);
  return { ...tokenEntry(replica, token), token: text, joinCommand: joinCommand(sources, text) };
}

export function joinCommand({ replica, nodeId, agent }: FactSources, token: string): string {
  const ip = replica?.state?.members.get(nodeId)?.address;
  return ip === undefined ? `tsflannel join ${token} ADDRESS` : joinLine(token, ip, agent.port);
}

function memberEntries(replica: Replica, state: ClusterState): readonly Member[] {
  const { configuration, leader, progress, last } = replica.raft;
  const contact = new Map(replica.peers().map((peer) => [peer.replica, peer.lastHeardMs]));
  return [...state.members.values()].map((member) => ({
    id: member.nodeId,
    name: member.name,
    ...publicAddresses(state, member),
    port: member.port,
    role: configuration.voters.includes(member.replicaId) ? 'voter' : 'learner',
    leader: member.replicaId === leader,
    lastContactMs: member.replicaId === replica.id ? 0 : (contact.get(member.replicaId) ?? null),
    matchIndex:
      member.replicaId === replica.id ? last.index : (progress.get(member.replicaId)?.match ?? null),
  }));
}

/** The address in the member's record, and from its lease the address of the other family. */
function publicAddresses(
  state: ClusterState,
  { nodeId, address }: MemberRecord,
): Pick<Member, 'publicIp' | 'publicIpv6'> {
  const attributes = ownLease(state, nodeId)?.attributes;
  return ipFamily(address) === 4
    ? { publicIp: address, publicIpv6: attributes?.publicIpv6 ?? null }
    : { publicIp: attributes?.publicIp ?? null, publicIpv6: address };
}

function leaseEntries(replica: Replica, state: ClusterState): readonly LeaseEntry[] {
  const held = [...state.leases.values()].map((lease) => ({
    subnet: lease.subnet,
    ipv6Subnet: lease.ipv6Subnet,
    nodeId: lease.nodeId,
    nodeName: nodeRef(replica, lease.nodeId).name,
    publicIp: lease.attributes.publicIp,
    publicIpv6: lease.attributes.publicIpv6,
    backendType: lease.attributes.backendType,
    backendData: lease.attributes.backendData,
    backendV6Data: lease.attributes.backendV6Data ?? null,
    ...standing(replica, state, lease),
  }));
  const reserved = [...state.reservations].filter(
    ([subnet]) => !held.some((lease) => lease.subnet === subnet || lease.ipv6Subnet === subnet),
  );
  return [...held, ...reserved.map(([subnet, nodeId]) => reservedEntry(replica, state, subnet, nodeId))];
}

/** The state of a lease as users see it. That of a host which flannel knew, and which has not joined yet, is reserved. */
function standing(
  replica: Replica,
  { reservations }: ClusterState,
  lease: Lease,
): Pick<LeaseEntry, 'expiresAt' | 'reserved' | 'state'> {
  if (awaitedAddress(lease) !== null) return { expiresAt: null, reserved: true, state: 'reserved' };
  return {
    expiresAt: wallClock(lease.expiresAt, replica.clusterTime),
    reserved: subnetsOf(lease).some((subnet) => reservations.get(subnet) === lease.nodeId),
    state: lease.state,
  };
}

/** A subnet that is reserved for a host which holds another one, or none. */
function reservedEntry(replica: Replica, state: ClusterState, subnet: Cidr, nodeId: NodeId): LeaseEntry {
  return {
    subnet: cidrFamily(subnet) === 4 ? subnet : null,
    ipv6Subnet: cidrFamily(subnet) === 6 ? subnet : null,
    nodeId,
    nodeName: nodeRef(replica, nodeId).name,
    publicIp: null,
    publicIpv6: null,
    backendType: state.config.Backend.Type,
    backendData: null,
    backendV6Data: null,
    expiresAt: null,
    reserved: true,
    state: 'reserved',
  };
}

async function routeEntries({ dataPlane, replica }: FactSources): Promise<readonly RouteEntry[]> {
  const names = new Map<string, string>(
    (dataPlane.snapshot?.peers ?? []).flatMap((peer) => {
      const name = replica === null ? peer.nodeId.slice(0, 8) : nodeRef(replica, peer.nodeId).name;
      return subnetsOf(peer).map((subnet) => [subnet, name] as const);
    }),
  );
  return (await dataPlane.routes()).map((route) => ({ ...route, peer: names.get(route.dst) ?? null }));
}

function savedState({ nodeId }: FactSources, { raft }: Replica, state: ClusterState): SavedState {
  const { term, configuration } = raft;
  return {
    nodeId,
    term,
    voters: configuration.voters,
    state: JSON.parse(Buffer.from(encodeState(state)).toString()),
  };
}

function tokenEntries(replica: Replica, state: ClusterState): readonly TokenEntry[] {
  return [...state.tokens.values()]
    .filter((token) => checkToken(token, replica.clusterTime).ok)
    .map((token) => tokenEntry(replica, token));
}

function tokenEntry(replica: Replica, { id, role, expiresAt, usesMax, uses }: Token): TokenEntry {
  const usesLeft = usesMax === null ? null : usesMax - uses;
  return { id, role, expiresAt: wallClock(expiresAt, replica.clusterTime), usesLeft };
}

/** The refusal when `status --wait` times out. Names the agent's failure, if that is known. */
function notReached({ replica, watcher, dataPlane }: FactSources, target: WaitTarget): Refusal {
  if (replica !== null && (target === 'quorum' || replica.raft.leader === null)) return replica.noQuorum();
  const fault = dataPlane.problems.find(({ severity }) => severity === 'error');
  return (
    watcher.refusal ??
    refuse(
      'not-reached',
      EXIT.timeout,
      `The agent did not reach "${target}" in time${fault === undefined ? '.' : `: ${fault.text}`}`,
      fault?.fix ?? 'See what is missing with "tsflannel status", or wait longer with --timeout.',
    )
  );
}

/** The refusal while the database is damaged, with the advice that belongs to the damage. */
function noReplica({ problems }: FactSources): Refusal {
  const fix = problems[0]?.fix ?? 'See "tsflannel status".';
  return refuse('raft-not-running', EXIT.failed, 'The replica of this host is not running.', fix);
}
