/**
 * The parts of `why` that differ for an address of a named network. A host's own address may not send into such a network on
 * another host, so a remote container is probed from a container's address.
 */

import { CAUSES, works } from '../../../api/problems/conclusions.ts';
import { NETWORK_DOUBTS } from '../../../api/problems/network-conclusions.ts';
import type { Params } from '../../../api/protocol.ts';
import type { Conclusion, WhyObservations } from '../../../api/why.ts';
import { hasHostAccess, type NamedNetwork } from '../../../cluster/state/networks/named-network.ts';
import type { NetworkOnHost } from '../../../dataplane/networks/host-networks.ts';
import { deadline } from '../../../lib/deadline.ts';
import type { Ip } from '../../../lib/net/ip.ts';
import type { System } from '../../../linux/system.ts';
import type { RunningAgent } from '../operation.ts';

export const PING_MS = 1_000;
/** Covers the SYN that the kernel repeats after one second. */
export const CONNECT_MS = 2_000;

/** The command that gives this host access to a network; null if it has access. */
export function hostAccessCommand(
  { connectedReplica: replica, nodeId, options }: RunningAgent,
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

/** The conclusion about an address in this host's slice. */
export function concludeInSlice({ host, ip, ping, port }: WhyObservations, network: string): Conclusion {
  const where = `${ip} is on network ${network} on this host`;
  if (port?.state === 'open')
    return works('local', `${where}, and accepts connections to TCP port ${port.number}.`);
  if (port?.state === 'closed') return CAUSES.portClosed(host, ip, port.number);
  if (!ping?.answered) return NETWORK_DOUBTS.noReply(host, ip, network);
  return port
    ? CAUSES.portFiltered(host, ip, port.number)
    : works('local', `${where}, and replies to pings.`);
}

/** Probes a container on another host, from the address `from` of this host's slice. Null if that is not possible. */
export async function probeRemote(
  system: System,
  from: Ip,
  { ip: to, port }: Params<'why'>,
  signal: AbortSignal,
): Promise<Pick<WhyObservations, 'ping' | 'port'> | null> {
  const [echo, syn] = await Promise.all([
    system.probeAsContainer({ from, to, port: null }, deadline(PING_MS, signal)),
    port === undefined ? null : system.probeAsContainer({ from, to, port }, deadline(CONNECT_MS, signal)),
  ]);
  if (echo.kind === 'unable' || syn?.kind === 'unable') return null;
  const ping = { answered: echo.kind === 'replied', rttMs: echo.kind === 'replied' ? echo.rttMs : null };
  if (port === undefined || syn === null) return { ping };
  const state = syn.kind === 'replied' ? 'open' : syn.kind === 'reset' ? 'closed' : 'filtered';
  return { ping, port: { number: port, state } };
}
