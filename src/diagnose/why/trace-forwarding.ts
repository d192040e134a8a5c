/** Looks up in this host's routes and firewall rules what becomes of a container's first packet. Sends nothing. */

import { type Evaluation, sendable } from '../../api/why.ts';
import {
  dockerTranslation,
  evaluatePacket,
  type Ruleset,
} from '../../dataplane/firewall/inspection/evaluator.ts';
import type { Packet } from '../../dataplane/firewall/inspection/packet-match.ts';
import { cidrContains } from '../../lib/net/cidr.ts';
import { type Ip, ipFamily } from '../../lib/net/ip.ts';
import { BRIDGE_FILTER } from '../../linux/proc/sysctl.ts';
import type { System } from '../../linux/system.ts';
import type { Route, Topology } from '../topology/topology.ts';
import type { ForwardingPath } from './forwarding-path.ts';
import { isFromPrivateBridge } from './private-bridges.ts';
import { headersOf, readRules } from './trace.ts';

const UNREAD: Evaluation = { verdict: 'unknown', rule: null };
const UNFILTERED: Evaluation = { verdict: 'pass', rule: null };
/** The verdict for a published port of Podman or of Docker's nftables backend, whose NAT rules are not evaluated. */
const OTHER_NAT: Evaluation = { verdict: 'unsure', rule: "the runtime's rules for published ports." };

export interface ForwardingQuery {
  readonly route: Route;
  /** The bridge of the route's network. */
  readonly bridge: string;
  readonly ip: Ip;
  readonly port: number | undefined;
}

/** The path of the packet on this host, or an errno if the kernel does not route it. Throws KernelError. */
export async function traceForwarding(
  system: System,
  topology: Topology,
  query: ForwardingQuery,
): Promise<ForwardingPath | string> {
  const { route, bridge, ip, port } = query;
  // Packets to the container's own address never leave it, so no rule of the host applies.
  if (ip === route.source) return { route, kind: 'bridged', receiver: route.endpoint, firewall: UNFILTERED };
  using kernel = system.openForwardingLookup();
  const found = await kernel.forwarded(await kernel.links(), route.source, ip, bridge);
  if (typeof found === 'string') return found;
  const rules = await readRules(system, ip);
  const [header] = headersOf({ src: route.source, dst: ip, isTunnelled: false, ...(port && { port }) });
  const packet: Packet = { ...header, in: bridge, out: found.iface };
  if (found.type === 'local') return { route, ...toHost(topology, rules, packet) };

  const isBridged = found.iface === bridge;
  const isFiltered = !isBridged || (await system.sysctls.read(BRIDGE_FILTER[ipFamily(ip)])) === '1';
  const firewall =
    rules === null ? UNREAD : sendable(evaluatePacket(rules, ['prerouting', 'forward'], packet));
  return {
    route,
    kind: isBridged ? 'bridged' : 'forwarded',
    receiver: topology.endpointAt(ip),
    entered: topology.networks.find(
      ({ device, subnets }) => device === found.iface && subnets.some((subnet) => cidrContains(subnet, ip)),
    ),
    isFromPrivateBridge: !isBridged && rules !== null && isFromPrivateBridge(rules, packet),
    firewall: isFiltered ? firewall : UNFILTERED,
  };
}

/**
 * Traces a packet addressed to this host. Docker serves a published port by NAT to clients on some bridges, and through
 * a proxy process on the host to the others.
 */
function toHost(topology: Topology, rules: Ruleset | null, packet: Packet): Omit<ForwardingPath, 'route'> {
  if (rules === null) return { kind: 'host', receiver: undefined, firewall: UNREAD };
  if (isPublished(topology, packet) && !rules.iptables.some((tables) => tables.get('nat')?.has('DOCKER')))
    return { kind: 'host', receiver: undefined, firewall: OTHER_NAT };
  const translation = dockerTranslation(rules, packet);
  if (translation === null) {
    const firewall = sendable(evaluatePacket(rules, ['prerouting', 'input'], packet));
    return { kind: 'host', receiver: undefined, firewall };
  }
  const receiver = topology.endpointAt(translation.dst);
  const translated = {
    ...packet,
    ...translation,
    originalDst: packet.dst,
    out: receiver?.network.device ?? null,
  };
  const beforeNat = evaluatePacket(rules, ['prerouting'], packet);
  const firewall = beforeNat.verdict === 'pass' ? evaluatePacket(rules, ['forward'], translated) : beforeNat;
  return { kind: 'published', receiver, firewall: sendable(firewall) };
}

function isPublished({ containers }: Topology, { port }: Packet): boolean {
  const published = containers.flatMap(({ summary }) => summary?.ports ?? []);
  return published.some(({ protocol, hostPort }) => protocol === 'tcp' && hostPort === port);
}
