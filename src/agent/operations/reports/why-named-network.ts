/**
 * The parts of `why` that differ for an address of a named network. A host's own address may not send into such a network on
 * another host, so a remote container is probed from a container's address.
 */

import { CAUSES, works } from '../../../api/problems/conclusions.ts';
import { NETWORK_DOUBTS } from '../../../api/problems/network-conclusions.ts';
import type { Params } from '../../../api/protocol.ts';
import type { Conclusion, Owner, WhyObservations } from '../../../api/why.ts';
import { hasHostAccess, type NamedNetwork, sliceOf } from '../../../cluster/state/named-network.ts';
import type { NetworkOnHost } from '../../../dataplane/networks/host-networks.ts';
import { holdersOf } from '../../../dataplane/networks/peer-slices.ts';
import { deadline } from '../../../lib/deadline.ts';
import { type Cidr, cidrBase, cidrContains } from '../../../lib/net/cidr.ts';
import { type Ip, ipAdd } from '../../../lib/net/ip.ts';
import { probeAsContainer } from '../../../linux/container-probe.ts';
import { pingOnce } from '../../../linux/icmp/ping.ts';
import { nextProbePort } from '../../../linux/probe-ports.ts';
import { probePort } from '../../../linux/tcp-probe.ts';
import { nodeRef, type RunningAgent } from '../operation.ts';
import { peerLeaseOf, type Snapshot } from '../queries/host-view.ts';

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
  { network, slice }: NetworkOnHost,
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

/** The command that gives this host access to a network; null if it has access. */
export function hostAccessCommand(
  { replica, nodeId, options }: RunningAgent,
  network: NamedNetwork,
): string | null {
  const { hostAccess = [], name } = network;
  if (hostAccess === 'all' || hasHostAccess(network, nodeId)) return null;
  // The option replaces the list, so the present members in it are repeated.
  const others = hostAccess.flatMap((host) => replica?.state?.members.get(host)?.name ?? []);
  return `"tsflannel network update ${name} --host-access=${[...others, options.name].join(',')}"`;
}

/** Adds to the conclusion about this host's containers, of which it may have none, what holds for its programs. */
export function forHost(
  agent: RunningAgent,
  { network }: NetworkOnHost,
  { ip, ping, port }: WhyObservations,
  conclusion: Conclusion,
): Conclusion {
  if (conclusion.kind !== 'works' && conclusion.code !== 'no-bridge-here') return conclusion;
  const command = hostAccessCommand(agent, network);
  if (command !== null)
    return {
      ...conclusion,
      text: `${conclusion.text} Programs of this host need host access to reach it: ${command}.`,
    };
  if (conclusion.kind === 'works') return conclusion;
  const isReached = port === undefined ? ping?.answered : port.state === 'open';
  return isReached
    ? works('works', `${ip} responds, and this host has access to network ${network.name}.`)
    : NETWORK_DOUBTS.noResponse(ip);
}

/** Examines an address in this host's slice. */
export async function examineLocal(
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
  const state = await probePort({ to: ip, port, sourcePort: nextProbePort() }, deadline(CONNECT_MS, signal));
  const conclusions = {
    open: works('local', `${where}, and accepts connections to TCP port ${port}.`),
    closed: CAUSES.portClosed(host, ip, port),
    filtered: ping?.answered ? CAUSES.portFiltered(host, ip, port) : noReply,
  };
  return { observed: { ping, port: { number: port, state } }, conclusion: conclusions[state] };
}

/** Probes a container on another host, from the address `from` of this host's slice. Null if that is not possible. */
export async function probeRemote(
  from: Ip,
  { ip: to, port }: Params<'why'>,
  signal: AbortSignal,
): Promise<Pick<WhyObservations, 'ping' | 'port'> | null> {
  const [echo, syn] = await Promise.all([
    probeAsContainer({ from, to, port: null }, deadline(PING_MS, signal)),
    port === undefined ? null : probeAsContainer({ from, to, port }, deadline(CONNECT_MS, signal)),
  ]);
  if (echo.kind === 'unable' || syn?.kind === 'unable') return null;
  const ping = { answered: echo.kind === 'replied', rttMs: echo.kind === 'replied' ? echo.rttMs : null };
  if (port === undefined || syn === null) return { ping };
  const state = syn.kind === 'replied' ? 'open' : syn.kind === 'reset' ? 'closed' : 'filtered';
  return { ping, port: { number: port, state } };
}
