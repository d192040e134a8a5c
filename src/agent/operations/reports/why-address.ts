/**
 * `why` on the cluster's networks: finds out which host holds an address, how this host and the holder treat packets to it, and
 * whether it replies. src/diagnose/why/conclusion.ts draws the conclusion.
 */

import type { WhyAnswer } from '../../../api/answers.ts';
import { NETWORK_CAUSES, NETWORK_DOUBTS } from '../../../api/problems/network-conclusions.ts';
import type { Params } from '../../../api/protocol.ts';
import type {
  Conclusion,
  HostView,
  Owner,
  PathsToPeer,
  PeerAnswer,
  WhyObservations,
} from '../../../api/why.ts';
import type { Replica } from '../../../cluster/replica.ts';
import { awaitedAddress } from '../../../cluster/state/leases/flannel-host.ts';
import { type Lease, subnetOf, subnetsOf } from '../../../cluster/state/leases/lease.ts';
import { shownAddress } from '../../../cluster/state/members/address-claims.ts';
import { gatewayOf, sliceLength } from '../../../cluster/state/networks/named-network.ts';
import { networkFamilies, subnetRange } from '../../../config/network-config.ts';
import type { NetworkOnHost } from '../../../dataplane/networks/host-networks.ts';
import { tunnelOf } from '../../../dataplane/tunnels/tunnel-of.ts';
import { isCutOff } from '../../../diagnose/peers/diagnosis.ts';
import { conclude } from '../../../diagnose/why/conclusion.ts';
import { networkAt, separation } from '../../../diagnose/why/named-networks.ts';
import { deadline } from '../../../lib/deadline.ts';
import { EXIT, TsflannelError, type UserError, userError } from '../../../lib/errors.ts';
import { type Cidr, cidrBase, cidrContains, cidrOf } from '../../../lib/net/cidr.ts';
import { type Family, type Ip, ipAdd, ipFamily, maskIp } from '../../../lib/net/ip.ts';
import { nextProbePort } from '../../../linux/probe-ports.ts';
import type { System } from '../../../linux/system.ts';
import { nodeRef, type RunningAgent } from '../operation.ts';
import {
  type HostLeases,
  holderOf,
  leasesForPacket,
  viewOfPeer,
  viewOfThisHost,
} from '../queries/host-view.ts';
import { pathsToPeer } from './status.ts';
import { CONNECT_MS, concludeInSlice, forHost, PING_MS, probeRemote } from './why-named-network.ts';
import { consideringMissingList, restrictionVerdict } from './why-restricted.ts';

/** One run of `why` for an address in a subnet that some host holds. */
interface Inquiry extends Params<'why'> {
  readonly agent: RunningAgent;
  readonly snapshot: HostLeases;
  /** This host's subnet in the family of the address, or its slice of the address's named network. */
  readonly own: Cidr;
  readonly isNamed: boolean;
  readonly signal: AbortSignal;
}

type Probe = Pick<Inquiry, 'ip' | 'port' | 'signal'>;

export async function examineAddress(
  agent: RunningAgent,
  params: Params<'why'>,
  signal: AbortSignal,
): Promise<WhyAnswer> {
  const verdict = await restrictionVerdict(agent, params);
  const answer =
    verdict.kind === 'denied'
      ? await examinePath(agent, params, signal, verdict.conclusion)
      : await examinePath(agent, { ...params, from: verdict.from }, signal, null);
  const conclusion = consideringMissingList(agent, params.ip, answer.conclusion);
  const note = verdict.kind === 'denied' ? '' : verdict.note;
  return { ...answer, conclusion: { ...conclusion, text: `${conclusion.text} ${note}`.trim() } };
}

/** The observations that need no test: who holds the address, and its name. */
export function locate(
  agent: RunningAgent,
  params: Params<'why'>,
): { facts: WhyObservations; name: string | null } {
  const { ip, from } = params;
  const snapshot = leasesFor(agent, params);
  const target = networkAt(agent.dataPlane.networks.list, ip);
  const owner = target ? sliceOwner(agent, snapshot, target, ip) : ownerOf(agent, snapshot, ip);
  const facts = {
    ip,
    from,
    host: agent.options.name,
    owner,
    path: null,
    here: null,
    there: null,
    ping: null,
  };
  return { facts, name: agent.names?.scope.directory.fullNameOf(ip) ?? null };
}

function leasesFor(agent: RunningAgent, { ip, from }: Params<'why'>): HostLeases {
  const snapshot = leasesForPacket(agent, ip, from ?? ip);
  if (snapshot === null) throw new TsflannelError(noNetwork());
  return snapshot;
}

/** With a `denial`, nothing is probed. */
async function examinePath(
  agent: RunningAgent,
  params: Params<'why'>,
  signal: AbortSignal,
  denial: Conclusion | null,
): Promise<WhyAnswer> {
  const { ip, from } = params;
  const snapshot = leasesFor(agent, params);
  const own = snapshot.own && subnetOf(snapshot.own, ipFamily(ip));
  const networks = agent.dataPlane.networks.list;
  const source = networkAt(networks, from);
  const target = networkAt(networks, ip);
  const local = source === undefined ? own : source.slice;
  if (from !== null && (local === null || !cidrContains(local, from)))
    throw new TsflannelError(sourceNotLocal(from, local));
  const { facts: nothing, name } = locate(agent, params);
  const { owner } = nothing;
  const apart = separation(networks, { ...nothing, isInDefault: owner.kind !== 'outside' }) ?? denial;
  if (apart !== null) return { facts: nothing, conclusion: apart, name };
  const network = target?.network.name;
  if (network !== undefined && owner.kind === 'own') {
    const facts = {
      ...nothing,
      ...(await probeAsHost(agent.system, gatewayOf(owner.subnet), { ...params, signal })),
    };
    return { facts, conclusion: concludeInSlice(facts, network), name };
  }
  if (network !== undefined && owner.kind !== 'peer')
    return { facts: nothing, conclusion: NETWORK_CAUSES.noSlice(ip, network), name };
  const near = target === undefined ? own : target.slice;
  if (near === null || !('subnet' in owner)) return { facts: nothing, conclusion: conclude(nothing), name };

  const inquiry = { ...params, agent, snapshot, own: near, isNamed: network !== undefined, signal };
  const lease = holderOf(snapshot, ip);
  if (owner.kind === 'own' || lease === undefined) {
    const facts = { ...nothing, ...(await observeLocal(inquiry)) };
    return { facts, conclusion: conclude(facts), name };
  }
  // A slice takes the path of its holder's subnet.
  const subnet = (network === undefined ? null : lease.subnet) ?? owner.subnet;
  const paths = pathsToSubnet(agent, subnet);
  const dead = paths !== null && isCutOff(paths) ? { lease, subnet, paths } : null;
  const [observed] = await Promise.all([
    observeRemote(inquiry, lease),
    dead && agent.outages.examine(dead, signal),
  ]);
  const facts = { ...nothing, path: paths, ...observed };
  if (network !== undefined && observed === null)
    return { facts, conclusion: NETWORK_DOUBTS.untested(ip, params.port, network, owner.name), name };
  const conclusion = conclude(facts, dead && agent.outages.diagnose(dead));
  return {
    facts,
    conclusion: target && from === null ? forHost(agent, target, facts, conclusion) : conclusion,
    name,
  };
}

async function observeLocal(inquiry: Inquiry): Promise<Partial<WhyObservations>> {
  const { agent, snapshot, own, ip, port, signal } = inquiry;
  // Traces packets that arrive from an arbitrary address outside this host's subnet.
  const query = { src: ipAdd(cidrBase(own), -1), dst: ip, isTunnelled: false, ...(port && { port }) };
  const [here, tried] = await Promise.all([
    viewOfThisHost(agent, snapshot, query, signal),
    tryPort(agent.system, inquiry),
  ]);
  return { here, ...tried };
}

/** Null if an address of a named network cannot be probed. */
async function observeRemote(inquiry: Inquiry, peer: Lease): Promise<Partial<WhyObservations> | null> {
  const { agent, own, from, isNamed, signal } = inquiry;
  const [views, probed] = await Promise.all([
    viewsOfBoth(inquiry, peer),
    isNamed
      ? probeRemote(agent.system, from ?? cidrBase(own), inquiry, signal)
      : probeAsHost(agent.system, cidrBase(own), inquiry),
  ]);
  return probed && { ...views, ...probed };
}

export async function probeAsHost(
  system: System,
  source: Ip,
  probe: Probe,
): Promise<Pick<WhyObservations, 'ping' | 'port'>> {
  const { ip, signal } = probe;
  const [ping, tried] = await Promise.all([
    system.pingOnce({ source, to: ip, length: null, waitMs: PING_MS, signal }),
    tryPort(system, probe, source),
  ]);
  const rttMs = ping.kind === 'answered' ? ping.rttMs : null;
  return { ...tried, ping: ping.kind === 'unable' ? null : { answered: rttMs !== null, rttMs } };
}

async function tryPort(
  system: System,
  { ip, port, signal }: Probe,
  source?: Ip,
): Promise<Pick<WhyObservations, 'port'>> {
  if (port === undefined) return {};
  const probe = { to: ip, port, sourcePort: nextProbePort(), ...(source && { source }) };
  const state = await system.probePort(probe, deadline(CONNECT_MS, signal));
  return { port: { number: port, state } };
}

/** Each host is asked about the path by which the other one sends, which may differ by direction. */
async function viewsOfBoth(inquiry: Inquiry, peer: Lease): Promise<Pick<WhyObservations, 'here' | 'there'>> {
  const { agent, snapshot, own, ip, from, port, signal } = inquiry;
  // Without --from, the first address that Docker gives to a container stands for any container of this host.
  const packet = { src: from ?? ipAdd(cidrBase(own), 2), dst: ip, ...(port && { port }) };
  const device = tunnelOf(snapshot.config)?.device(ipFamily(ip));
  const usesTunnel = (view: HostView | null): boolean =>
    device !== undefined && view?.out.route?.iface === device;
  const direct = await viewOfThisHost(agent, snapshot, { ...packet, isTunnelled: false }, signal);
  const response = await viewOfPeer(agent, peer, { ...packet, isTunnelled: usesTunnel(direct) }, signal);
  // An older agent ignores the port, and evaluates its firewall for a ping.
  const there: PeerAnswer =
    response.kind === 'view' && response.view.port !== port ? { kind: 'old' } : response;
  const isTunnelled = usesTunnel(
    response.kind === 'view' && response.view.out.route ? response.view : direct,
  );
  return {
    there,
    here: isTunnelled ? await viewOfThisHost(agent, snapshot, { ...packet, isTunnelled }, signal) : direct,
  };
}

function ownerOf(
  { connectedReplica: replica }: RunningAgent,
  { config, own, peers }: HostLeases,
  ip: Ip,
): Owner {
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

/** The host whose slice of a named network contains the address. */
function sliceOwner(
  { connectedReplica: replica }: RunningAgent,
  snapshot: HostLeases,
  on: NetworkOnHost,
  ip: Ip,
): Owner {
  const length = sliceLength(on.network.range);
  const subnet = cidrOf(maskIp(ip, length), length);
  if (subnet === on.slice) return { kind: 'own', subnet, state: 'active' };
  const lease = holderOf(snapshot, ip);
  return lease ? peerOwner(replica, lease, subnet, 4) : { kind: 'none', reservedFor: null };
}

function peerOwner(replica: Replica | null, lease: Lease, subnet: Cidr, family: Family): Owner {
  const { nodeId: id, attributes, state } = lease;
  const publicIp = shownAddress(family === 4 ? attributes.publicIp : attributes.publicIpv6);
  const reserved = awaitedAddress(lease) !== null || replica?.state?.reservations.get(subnet) === id;
  const nat = attributes.behindNat && { behindNat: true };
  return { kind: 'peer', id, name: nodeRef(replica, id).name, publicIp, ...nat, subnet, state, reserved };
}

export function pathsToSubnet(
  { dataPlane, connectedReplica: replica }: RunningAgent,
  subnet: Cidr,
): PathsToPeer | null {
  const path = dataPlane.paths.detailed.get(subnet);
  const lease = dataPlane.snapshot?.peers.find((peer) => subnetsOf(peer).includes(subnet));
  return path === undefined || lease === undefined
    ? null
    : pathsToPeer({ dataPlane, connectedReplica: replica }, lease, path);
}

function noNetwork(): UserError {
  const text = 'This host has not received the network configuration yet.';
  return userError('no-network', EXIT.failed, text, 'Check "tsflannel status".');
}

function sourceNotLocal(from: Ip, own: Cidr | null): UserError {
  return userError(
    'not-of-this-host',
    EXIT.usage,
    `--from ${from} is not in the subnet of this host${own === null ? '' : ` (${own})`}.`,
    `Run the command on the host that has that container. For an external host, "tsflannel why ${from}" shows whether it may connect to containers.`,
  );
}
