/**
 * The conclusion of `why` for a container's packets that do not stay on a cluster network: packets to a neighbour on a
 * local network, to the container's host, or through the container's gateway. Pure.
 */
import { CAUSES, INCONCLUSIVE, works } from '../../api/problems/conclusions.ts';
import { NETWORK_CAUSES, NETWORK_INCONCLUSIVE } from '../../api/problems/network-conclusions.ts';
import type { Conclusion, Evaluation, WhyObservations } from '../../api/why.ts';
import type { EngineNetwork } from '../../runtime/engine/engine.ts';
import { isolatesContainers } from '../../runtime/networks/bridge-options.ts';
import type { Endpoint, Route } from '../topology/topology.ts';

/** What the sender's host does with the first packet. */
export interface ForwardingPath {
  readonly route: Route;
  /** Where the packet goes. `published`: the destination is a port of this host that NAT passes on to a container. */
  readonly kind: 'bridged' | 'host' | 'published' | 'forwarded';
  /** The container of this host that would get the packet. */
  readonly receiver: Endpoint | undefined;
  /** The runtime's network whose subnet contains the destination, if the host routes the packet to that network. */
  readonly entered?: EngineNetwork | undefined;
  /** Whether the packet is forwarded from a bridge to which the private-bridge filter applies. */
  readonly isFromPrivateBridge?: boolean;
  /** The verdict of other programs' firewall rules, Docker's among them. */
  readonly firewall: Evaluation;
}

/** What stops the packet on this host; null if nothing is known to. */
export function forwardingFault(
  { host, ip, owner }: WhyObservations,
  path: ForwardingPath,
  port: number | null,
): Conclusion | null {
  const { route, kind, receiver, entered, firewall } = path;
  const { network } = route.endpoint;
  const place = { host, side: 'here' } as const;
  if (network.internal && (kind === 'forwarded' || kind === 'published'))
    return NETWORK_CAUSES.internal(route.source, network.name, ip);
  const isDropped = firewall.verdict === 'drop';
  if (entered && receiver === undefined && (owner.kind === 'peer' || (isDropped && kind === 'forwarded')))
    return NETWORK_CAUSES.hiddenRange('foreign-route', host, ip, entered);
  if (!isDropped || firewall.rule === null) return null;
  if (kind === 'forwarded' && receiver !== undefined)
    return NETWORK_CAUSES.otherBridge(ip, receiver.container.name, receiver.network.name);
  if (kind === 'bridged' && isolatesContainers(network)) return NETWORK_CAUSES.noIcc(network.name);
  return CAUSES.firewall(place, firewall.rule, port);
}

/** The conclusion from the probes, for a packet without a `forwardingFault`. */
export function concludeForwarding(facts: WhyObservations, path: ForwardingPath): Conclusion {
  const { host, ip, ping, port } = facts;
  const { route, kind, receiver, entered, firewall } = path;
  const network = route.endpoint.network.name;
  const isReached = port === undefined ? ping?.answered === true : port.state === 'open';
  if (port?.state === 'closed') return NETWORK_CAUSES.refused(ip, port.number, network);
  if (!isReached && entered !== undefined && receiver === undefined)
    return NETWORK_CAUSES.hiddenRange(
      kind === 'bridged' ? 'nobody-here' : 'foreign-route',
      host,
      ip,
      entered,
    );
  if (!isReached) return NETWORK_INCONCLUSIVE.noReplyThrough(host, ip, network);

  // A successful probe is not enough: it comes from the host, and so bypasses the rules for a container's packets.
  if (firewall.rule !== null) return INCONCLUSIVE.unclearRule(host, firewall.rule);
  if (firewall.verdict !== 'pass') return INCONCLUSIVE.unreadableRules(host);
  const result = port === undefined ? 'replies to pings' : `accepts connections to TCP port ${port.number}`;
  const subject = kind === 'bridged' && receiver ? `${receiver.container.name} (${ip})` : ip;
  return works(kind === 'forwarded' ? 'works' : 'local', `${subject} ${result} through network ${network}.`);
}
