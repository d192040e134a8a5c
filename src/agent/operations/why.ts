/**
 * `why` in the agent: finds out which host owns an address, and how this host and the owner each treat packets to it.
 * src/diagnose/why/conclusion.ts draws the conclusion. Also answers such questions from other members, but only about
 * packets to or from this host's own lease.
 */

import { TokenBucket } from '../../../raft/token-bucket.ts';
import type { WhyAnswer } from '../../api/answers.ts';
import {
  type HostQuestion,
  type HostView,
  type Owner,
  type PathsToPeer,
  type PeerAnswer,
  parseHostView,
  type WhyObservations,
} from '../../api/why.ts';
import type { Replica } from '../../cluster/replica.ts';
import { HOST_VIEW_VERSION, type HostViewRequest } from '../../cluster/rpc.ts';
import { shownAddress } from '../../cluster/state/address-claims.ts';
import { awaitedAddress } from '../../cluster/state/flannel-host.ts';
import { type Lease, type LeaseSnapshot, leaseSide, subnetOf, subnetsOf } from '../../cluster/state/lease.ts';
import { type NetworkConfig, networkFamilies, subnetRange } from '../../config/network-config.ts';
import { hostAddress } from '../../dataplane/interface/interface-selection.ts';
import { tunnelOf } from '../../dataplane/tunnels/tunnel-of.ts';
import { judge } from '../../diagnose/why/conclusion.ts';
import { pathKindOf, type TracedHost, tracePackets } from '../../diagnose/why/trace.ts';
import { deadline } from '../../lib/deadline.ts';
import { EXIT, TsflannelError, type UserError, userError } from '../../lib/errors.ts';
import { type Cidr, cidrBase, cidrContains } from '../../lib/net/cidr.ts';
import { type Family, type Ip, ipAdd, ipFamily } from '../../lib/net/ip.ts';
import { pingOnce } from '../../linux/icmp/ping.ts';
import { KernelError } from '../../linux/kernel.ts';
import { firstHop, mayPassOn, passOn } from './ask-member.ts';
import { nodeRef, type RunningAgent } from './operation.ts';
import { pathStatuses } from './status.ts';

type Snapshot = LeaseSnapshot<NetworkConfig>;

const ASK_MS = 5_000;
const PING_MS = 1_000;
/** The rate limit for `host-view` requests from all members together: each answer costs two processes and a ping. */
const QUESTIONS_MAX = 5;
const QUESTIONS_PER_SECOND = 2;

export async function why(
  agent: RunningAgent,
  { ip, from }: { readonly ip: Ip; readonly from: Ip | null },
  signal: AbortSignal,
): Promise<WhyAnswer> {
  const snapshot = snapshotFor(agent, ip, from ?? ip);
  if (snapshot === null) throw new TsflannelError(noNetwork());
  const own = snapshot.own === null ? null : subnetOf(snapshot.own, ipFamily(ip));
  if (from !== null && (own === null || !cidrContains(own, from)))
    throw new TsflannelError(notOurs(from, own));
  const owner = ownerOf(agent, snapshot, ip);
  const facts: WhyObservations = {
    ip,
    from,
    host: agent.options.name,
    owner,
    path: null,
    here: null,
    there: null,
    ping: null,
    ...(own === null ? {} : await gather(agent, snapshot, own, owner, { ip, from }, signal)),
  };
  return { facts, conclusion: judge(facts), name: agent.names?.scope.directory.fullNameOf(ip) ?? null };
}

async function gather(
  agent: RunningAgent,
  snapshot: Snapshot,
  own: Cidr,
  owner: Owner,
  { ip, from }: { readonly ip: Ip; readonly from: Ip | null },
  signal: AbortSignal,
): Promise<Partial<WhyObservations>> {
  // Without --from, the source is the first address that Docker gives to a container. It represents any container on
  // this host.
  const src = from ?? ipAdd(cidrBase(own), 2);
  if (owner.kind === 'own') {
    // The destination is on this host, so trace packets that come in from an arbitrary address outside its subnet.
    const other = ipAdd(cidrBase(own), -1);
    return {
      here: await viewOfThisHost(agent, snapshot, { src: other, dst: ip, way: 'direct' }, null, signal),
    };
  }
  if (owner.kind !== 'peer') return {};
  const peer = snapshot.peers.find((lease) => subnetsOf(lease).includes(owner.subnet)) ?? null;
  const first = await viewOfThisHost(agent, snapshot, { src, dst: ip, way: 'direct' }, peer, signal);
  const device = tunnelOf(snapshot.config)?.device(ipFamily(ip)) ?? null;
  const way = first === null ? 'direct' : pathKindOf(first, device);
  const there = await ask(agent, owner.id, { src, dst: ip, way }, signal);
  const back = there.kind === 'view' ? returnPath(there.view, snapshot, ip) : way;
  const here =
    back === 'direct'
      ? first
      : await viewOfThisHost(agent, snapshot, { src, dst: ip, way: back }, peer, signal);
  const ping = await pingOnce({ source: cidrBase(own), to: ip, length: null, waitMs: PING_MS, signal });
  return {
    path: pathOf(agent, owner.subnet),
    here,
    there,
    ping:
      ping.kind === 'unable'
        ? null
        : { answered: ping.kind === 'answered', rttMs: ping.kind === 'answered' ? ping.rttMs : null },
  };
}

/**
 * The path (direct or tunnel) that reply packets take, judged by the other host's route. That host's tunnel device has
 * the same name as ours.
 */
function returnPath(view: HostView, { config }: Snapshot, ip: Ip): HostQuestion['way'] {
  return pathKindOf(view, tunnelOf(config)?.device(ipFamily(ip)) ?? null);
}

/**
 * The lease snapshot for tracing packets between two addresses, with `own` set to the lease of this host that contains
 * one of them. If no lease does, a draining lease is preferred, because the containers of a host that moves to another
 * subnet are still on the old one.
 */
function snapshotFor({ dataPlane: { snapshot } }: RunningAgent, ...ends: readonly [Ip, Ip]): Snapshot | null {
  if (snapshot === null || snapshot.own === null) return snapshot;
  const { own, draining = [] } = snapshot;
  const held = [...draining.filter((lease) => subnetOf(lease, ipFamily(ends[0])) !== null), own];
  const isAtEnd = (subnet: Cidr): boolean => ends.some((ip) => cidrContains(subnet, ip));
  return { ...snapshot, own: held.find((lease) => subnetsOf(lease).some(isAtEnd)) ?? held[0] ?? own };
}

/** How this host treats these packets; null if it has no lease or the kernel refuses to say. */
async function viewOfThisHost(
  agent: RunningAgent,
  snapshot: Snapshot,
  question: HostQuestion,
  peer: Lease | null,
  signal: AbortSignal,
): Promise<HostView | null> {
  const parts = lookParts(agent, snapshot, question, peer, signal);
  if (parts === null) return null;
  return await tracePackets(parts, question).catch((error: unknown) => {
    if (error instanceof KernelError) return null;
    throw error;
  });
}

function lookParts(
  { options, dataPlane }: RunningAgent,
  { config, own }: Snapshot,
  { src }: HostQuestion,
  peer: Lease | null,
  signal: AbortSignal,
): TracedHost | null {
  const family = ipFamily(src);
  const lease = own === null ? null : subnetOf(own, family);
  if (lease === null) return null;
  const { host } = dataPlane;
  const tunnel = tunnelOf(config);
  const outerFamily = tunnel?.outerFamily(family) ?? family;
  const outer = peer === null ? null : shownAddress(leaseSide(peer, outerFamily)?.publicIp);
  const address = host === null ? null : hostAddress(host, outerFamily);
  return {
    host: options.name,
    lease,
    uplink: host?.iface ?? null,
    device: tunnel?.device(family) ?? null,
    signal,
    tunnel:
      tunnel === null || outer === null || address === null
        ? null
        : { own: address, peer: outer, port: tunnel.port },
  };
}

async function ask(
  { replica }: RunningAgent,
  nodeId: string,
  question: HostQuestion,
  signal: AbortSignal,
): Promise<PeerAnswer> {
  const target = [...(replica?.state?.members.values() ?? [])].find(
    (member) => member.nodeId === nodeId,
  )?.replicaId;
  if (replica === null || target === undefined) return { kind: 'silent' };
  const asked = firstHop(replica, target);
  if (asked === null) return { kind: 'apart' };
  const request = { method: 'host-view', version: HOST_VIEW_VERSION, ...question } as const;
  const answer = await replica.ask(asked, request, deadline(ASK_MS, signal));
  if (answer?.kind === 'refused') {
    const { code } = answer.refusal;
    if (code === 'not-understood') return { kind: 'old' };
    // The leader was asked to forward the request, but runs an earlier version that does not forward requests.
    if (code === 'not-concerned' && asked !== target) return { kind: 'apart' };
    return { kind: code === 'asked-too-often' ? 'busy' : 'silent' };
  }
  const view = answer?.kind === 'host-view' ? parseHostView(answer.view) : undefined;
  return view === undefined ? { kind: 'silent' } : { kind: 'view', view };
}

/**
 * Makes the handler for other members' `host-view` requests. The handler throws TsflannelError for a request that is
 * not allowed.
 */
export function packetViewer(agent: RunningAgent): (question: HostViewRequest) => Promise<object> {
  const questions = new TokenBucket({ burst: QUESTIONS_MAX, intervalMs: 1_000 / QUESTIONS_PER_SECOND });
  return async (question) => {
    const { src, dst, way } = question;
    if (!questions.tryTake(performance.now())) throw new TsflannelError(tooOften());
    const snapshot = snapshotFor(agent, src, dst);
    if (snapshot === null) throw new TsflannelError(notBetween());
    const peer = peerLease(snapshot, src, dst);
    if (peer === null) return await passOnToHolder(agent, snapshot, question);
    const view = await viewOfThisHost(agent, snapshot, { src, dst, way }, peer, deadline(ASK_MS));
    if (view === null) throw new TsflannelError(notBetween());
    return view;
  };
}

/** Forwards a `host-view` request to the learner whose lease contains the destination address. */
async function passOnToHolder(
  { replica }: RunningAgent,
  { peers }: Snapshot,
  question: HostViewRequest,
): Promise<object> {
  const holder = peers.find((lease) => subnetsOf(lease).some((each) => cidrContains(each, question.dst)));
  const target = holder && replica?.state?.members.get(holder.nodeId)?.replicaId;
  if (replica === null || target === undefined || !mayPassOn(replica, target))
    throw new TsflannelError(notBetween());
  return await passOn(replica, target, question, ASK_MS);
}

/**
 * The peer's lease for packets between `src` and `dst`; null unless exactly one of them is in this host's own lease.
 */
function peerLease({ own, peers }: Snapshot, src: Ip, dst: Ip): Lease | null {
  if (own === null || ipFamily(src) !== ipFamily(dst)) return null;
  const subnet = subnetOf(own, ipFamily(src));
  if (subnet === null) return null;
  const ends = [src, dst].filter((ip) => !cidrContains(subnet, ip));
  const [other] = ends;
  if (other === undefined || ends.length !== 1) return null;
  return peers.find((lease) => subnetsOf(lease).some((each) => cidrContains(each, other))) ?? null;
}

function ownerOf({ replica }: RunningAgent, { config, own, peers }: Snapshot, ip: Ip): Owner {
  const networks = networkFamilies(config).flatMap((family) => subnetRange(config, family)?.network ?? []);
  const holds = (lease: Lease): Cidr | undefined =>
    subnetsOf(lease).find((subnet) => cidrContains(subnet, ip));
  const ours = own === null ? undefined : holds(own);
  if (own !== null && ours !== undefined) return { kind: 'own', subnet: ours, state: own.state };
  for (const lease of peers) {
    const subnet = holds(lease);
    if (subnet !== undefined) return peerOwner(replica, lease, subnet, ipFamily(ip));
  }
  if (!networks.some((network) => cidrContains(network, ip))) {
    const allowedBy = config.AllowedSources?.find((range) => cidrContains(range, ip));
    return { kind: 'outside', networks, ...(allowedBy && { allowedBy }) };
  }
  const [, holder] =
    [...(replica?.state?.reservations ?? [])].find(([subnet]) => cidrContains(subnet, ip)) ?? [];
  return { kind: 'none', reservedFor: holder === undefined ? null : nodeRef(replica, holder).name };
}

function peerOwner(replica: Replica | null, lease: Lease, subnet: Cidr, family: Family): Owner {
  const { nodeId: id, attributes, state } = lease;
  const publicIp = shownAddress(family === 4 ? attributes.publicIp : attributes.publicIpv6);
  const reserved = awaitedAddress(lease) !== null || replica?.state?.reservations.get(subnet) === id;
  return { kind: 'peer', id, name: nodeRef(replica, id).name, publicIp, subnet, state, reserved };
}

export function pathOf({ dataPlane }: RunningAgent, subnet: Cidr): PathsToPeer | null {
  const path = dataPlane.paths.detailed.get(subnet);
  const lease = dataPlane.snapshot?.peers.find((peer) => subnetsOf(peer).includes(subnet));
  if (path === undefined || lease === undefined) return null;
  const { state, reason, kind, mtus } = path;
  return {
    path: state,
    reason,
    mtu: kind === null ? null : (mtus[kind] ?? null),
    ...pathStatuses(dataPlane, lease, path),
  };
}

function noNetwork(): UserError {
  const text = 'This host does not know its network yet.';
  return userError('no-network', EXIT.failed, text, 'See "tsflannel status".');
}

function notOurs(from: Ip, own: Cidr | null): UserError {
  return userError(
    'not-of-this-host',
    EXIT.usage,
    `--from ${from} is not in the lease of this host${own === null ? '' : ` (${own})`}.`,
    `Run the command on the host that has that container. For an external host, "tsflannel why ${from}" says whether it may connect to containers.`,
  );
}

function tooOften(): UserError {
  return userError(
    'asked-too-often',
    EXIT.failed,
    'That host was asked too often.',
    'Ask again in a second.',
  );
}

function notBetween(): UserError {
  const text = 'That host has no part in packets between these addresses.';
  return userError('not-concerned', EXIT.refused, text, 'Ask the host that holds the subnet.');
}
