/**
 * The notice that `connections` and the web UI show for a host whose conntrack misses the traffic within a bridge.
 * The host reports only that fact and no text, so that another member cannot choose the commands that are shown.
 * Pure.
 */
import { groupBy } from '../lib/collections/group-by.ts';
import type { ApplicationHost, Applications, Container } from './applications.ts';
import { BRIDGE_MODULE_SOURCE } from './problems/kernel-modules.ts';

export const BRIDGE_TRAFFIC = {
  text: 'Connections between containers of the same network and host are not shown, because br_netfilter is off.',
  fix: 'To see new ones, run there:',
  commands: ['sudo modprobe br_netfilter', 'sudo sysctl -w net.bridge.bridge-nf-call-iptables=1'],
  sideEffects:
    'Until the next boot, the traffic of every bridge on that host then passes its firewall and conntrack. ' +
    "That costs CPU time, and Docker's FORWARD policy can cut off virtual machines and LXC containers on other bridges. " +
    BRIDGE_MODULE_SOURCE,
} as const;

/** The hosts that cannot see the traffic between one of the `chosen` containers and another on its network. */
export function hostsHidingTraffic(
  { hosts, containers }: Pick<Applications, 'hosts' | 'containers'>,
  chosen: readonly Container[],
): readonly ApplicationHost[] {
  const hiding = hosts.filter(({ hidesBridgeTraffic }) => hidesBridgeTraffic);
  if (hiding.length === 0) return [];
  const attached = groupBy(containers.flatMap(bridgesOf), (bridge) => bridge);
  const isShared = (bridge: string): boolean => (attached.get(bridge)?.length ?? 0) > 1;
  const affected = new Set(chosen.filter((one) => bridgesOf(one).some(isShared)).map(({ node }) => node.id));
  return hiding.filter(({ id }) => affected.has(id));
}

function bridgesOf({ node, networks }: Container): readonly string[] {
  return networks.flatMap(({ name, addresses }) => (addresses.length > 0 ? `${node.id} ${name}` : []));
}
