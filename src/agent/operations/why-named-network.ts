/**
 * `why` for an address of a named network. A host may not send into such a network on another host, so a remote container
 * is not tested: only the route and the path to its host are.
 */

import { CAUSES, DOUBTS, peerConclusion, works } from '../../api/problems/conclusions.ts';
import { NETWORK_CAUSES, NETWORK_DOUBTS } from '../../api/problems/network-conclusions.ts';
import type { Params } from '../../api/protocol.ts';
import type { Conclusion, Owner, WhyObservations } from '../../api/why.ts';
import { sliceOf } from '../../cluster/state/named-network.ts';
import type { HostNetwork } from '../../dataplane/networks/host-networks.ts';
import { holdersOf } from '../../dataplane/networks/peer-slices.ts';
import { isCutOff } from '../../diagnose/peers/diagnosis.ts';
import { deadline } from '../../lib/deadline.ts';
import { type Cidr, cidrBase, cidrContains } from '../../lib/net/cidr.ts';
import { type Ip, ipAdd } from '../../lib/net/ip.ts';
import { pingOnce } from '../../linux/icmp/ping.ts';
import { probePort } from '../../linux/tcp-probe.ts';
import { peerLeaseOf, type Snapshot } from './host-view.ts';
import { nodeRef, type RunningAgent } from './operation.ts';
import { pathsToPeer } from './status.ts';

export const PING_MS = 1_000;
/** Covers the SYN that the kernel repeats after one second. */
export const CONNECT_MS = 2_000;

interface Finding {
  readonly observed: Partial<WhyObservations>;
  readonly conclusion: Conclusion;
}

/** The host whose slice of the network contains the address. */
export function sliceOwner(
  { replica }: RunningAgent,
  snapshot: Snapshot,
  { network, slice }: HostNetwork,
  ip: Ip,
): Owner {
  if (slice !== null && cidrContains(slice, ip)) return { kind: 'own', subnet: slice, state: 'active' };
  for (const { side, slot } of holdersOf(snapshot)) {
    const subnet = sliceOf(network.range, slot);
    const lease = subnet !== null && cidrContains(subnet, ip) && peerLeaseOf(snapshot, cidrBase(side.subnet));
    if (!lease) continue;
    const { nodeId: id, state } = lease;
    return {
      kind: 'peer',
      id,
      name: nodeRef(replica, id).name,
      publicIp: side.publicIp,
      subnet,
      state,
      reserved: false,
    };
  }
  return { kind: 'none', reservedFor: null };
}

/** Examines an address of a network that is set up on this host, for a sender in the same network. */
export async function examineNamed(
  agent: RunningAgent,
  network: string,
  owner: Owner,
  params: Params<'why'>,
  signal: AbortSignal,
): Promise<Finding> {
  if (owner.kind === 'own')
    return await examineLocal(agent.options.name, network, owner.subnet, params, signal);
  if (owner.kind === 'peer') return await examineRemote(agent, network, owner, params, signal);
  return { observed: {}, conclusion: NETWORK_CAUSES.noSlice(params.ip, network) };
}

async function examineLocal(
  host: string,
  network: string,
  slice: Cidr,
  { ip, port }: Params<'why'>,
  signal: AbortSignal,
): Promise<Finding> {
  const source = ipAdd(cidrBase(slice), 1);
  const reply = await pingOnce({ source, to: ip, length: null, waitMs: PING_MS, signal });
  const rttMs = reply.kind === 'answered' ? reply.rttMs : null;
  const ping = reply.kind === 'unable' ? null : { answered: rttMs !== null, rttMs };
  const noReply = NETWORK_DOUBTS.noReply(host, ip, network);
  const where = `${ip} is on network ${network} on this host`;
  if (port === undefined)
    return {
      observed: { ping },
      conclusion: ping?.answered ? works('local', `${where}, and replies to pings.`) : noReply,
    };
  const state = await probePort({ to: ip, port }, deadline(CONNECT_MS, signal));
  const conclusions = {
    open: works('local', `${where}, and accepts connections to TCP port ${port}.`),
    closed: CAUSES.portClosed(host, ip, port),
    filtered: ping?.answered ? CAUSES.portFiltered(host, ip, port) : noReply,
  };
  return { observed: { ping, port: { number: port, state } }, conclusion: conclusions[state] };
}

async function examineRemote(
  { dataPlane, outages, options: { name: host } }: RunningAgent,
  network: string,
  owner: Extract<Owner, { kind: 'peer' }>,
  { ip, port }: Params<'why'>,
  signal: AbortSignal,
): Promise<Finding> {
  const lease = dataPlane.snapshot?.peers.findLast(({ nodeId }) => nodeId === owner.id);
  const path = lease?.subnet ? dataPlane.paths.detailed.get(lease.subnet) : undefined;
  const noRoute = CAUSES.noRoute({ host, side: 'here' });
  if (!lease?.subnet || path === undefined) return { observed: {}, conclusion: noRoute };
  const paths = pathsToPeer(dataPlane, lease, path);
  const observed = { path: paths };
  if (isCutOff(paths)) {
    const dead = { lease, subnet: lease.subnet, paths };
    await outages.examine(dead, signal);
    const fault = outages.diagnose(dead);
    return {
      observed,
      conclusion:
        fault.kind === 'unexamined' ? DOUBTS.noPath(owner.name, 'silent') : peerConclusion(fault, host),
    };
  }
  const { reconciler } = dataPlane;
  const foreign = reconciler.overrides.get(owner.subnet);
  if (foreign !== undefined)
    return {
      observed,
      conclusion: CAUSES.foreignRoute(
        host,
        foreign?.dst ?? owner.subnet,
        foreign?.iface ? ` dev ${foreign.iface}` : '',
      ),
    };
  return {
    observed,
    conclusion: reconciler.isInstalled(owner.subnet)
      ? NETWORK_DOUBTS.untested(ip, port, network, owner.name)
      : noRoute,
  };
}
