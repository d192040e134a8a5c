/** Problems of the bridges that runtimes create in this host's subnet, and of the CNI configuration. */
import { toIp } from '../../lib/net/ip.ts';
import type { BridgeFault } from '../why.ts';
import { bridgeRepair, bridgeState } from './bridge-fault.ts';
import { commandWord, define, defineForRaft, list, plural } from './definition.ts';
import { type Docker0Move, docker0MoveAdvice } from './docker0-move.ts';
import { isKubernetes, type RuntimeTerms } from './runtime-terms.ts';

const APPLY_CNI = 'tsflannel docker-opts --format cni --apply';
const CNI_EXAMPLE: string = '/etc/cni/net.d/10-tsflannel.conflist';

/** The commands that remove the network `tsflannel` permanently. A running agent would recreate Podman's. */
export function networkRemoval({ name, cli }: Pick<RuntimeTerms, 'name' | 'cli'>): string {
  const remove = `"${cli} network rm tsflannel"`;
  return name === 'Docker' ? remove : `"tsflannel down" and ${remove}, then start the agent again`;
}

export interface ForeignSubnet {
  readonly bridge: string;
  readonly ranges: readonly string[];
  readonly holder: string;
  /** The bridge's network in Docker or Podman, if that is known. */
  readonly network: string | null;
  readonly hasLiveRestore: boolean;
  /** How docker0 can leave the subnet; left out for other bridges. */
  readonly docker0?: Docker0Move;
}

const FOREIGN_SUBNET: ForeignSubnet = {
  bridge: 'docker0',
  ranges: ['10.5.2.0/24'],
  holder: 'worker-2',
  network: null,
  hasLiveRestore: false,
};

function moveBridge(
  { bridge, network, hasLiveRestore, docker0 }: ForeignSubnet,
  runtime: RuntimeTerms,
): string {
  const { cli } = runtime;
  if (docker0 !== undefined) return docker0MoveAdvice(docker0, runtime, hasLiveRestore);
  if (bridge === 'tsfl0')
    return `Remove the containers of the network tsflannel ("${cli} compose down"), run "tsflannel docker-opts --apply", and recreate them.`;
  if (network !== null)
    return `Remove its containers, run "${cli} network rm ${commandWord(network, 'NETWORK')}", and recreate the network with another subnet.`;
  return `For a CNI bridge, run "${APPLY_CNI}", remove its pods, run "ip link delete ${commandWord(bridge, 'BRIDGE')}", and start them again. Move any other bridge out of the container network.`;
}

const LOST_ADDRESS: BridgeFault = {
  bridge: 'docker0',
  missing: [{ ip: toIp('10.5.1.1'), prefixLength: 24 }],
  isDown: false,
};

export interface FormerSubnet {
  readonly bridge: string;
  readonly ranges: readonly string[];
  readonly subnets: readonly string[];
  /** Whether this host still holds the former subnet. */
  readonly isDraining: boolean;
  readonly isKept: boolean;
  /** True if the subnet is released, and no pod of the cluster can start. */
  readonly blocksPods: boolean;
}

const FORMER_SUBNET: FormerSubnet = {
  bridge: 'cni0',
  ranges: ['10.5.1.0/24'],
  subnets: ['10.6.1.0/24'],
  isDraining: true,
  isKept: false,
  blocksPods: false,
};

export const BRIDGE_PROBLEMS = {
  'bridge-broken': define({
    title: 'Bridge is down or has lost its address',
    severity: 'error',
    check: 'D16',
    examples: [LOST_ADDRESS, { ...LOST_ADDRESS, missing: [], isDown: true }],
    text: (fault) => `The bridge ${fault.bridge} ${bridgeState(fault)}, so its containers are cut off.`,
    fix: (fault, terms) => bridgeRepair(fault, isKubernetes(terms) ? 'the node' : undefined),
  }),
  'unused-bridge-broken': defineForRaft({
    title: 'Bridge without containers is down or has lost its address',
    severity: 'warning',
    isAdvisory: true,
    check: 'D16',
    examples: [LOST_ADDRESS],
    text: (fault) =>
      `The bridge ${fault.bridge} ${bridgeState(fault)}, so new containers on it will be cut off.`,
    fix: (fault) => bridgeRepair(fault),
  }),
  'containers-detached': defineForRaft({
    title: 'Running containers are detached from their bridge',
    severity: 'error',
    check: 'D16',
    examples: [
      {
        containers: ['db', 'web'] as readonly string[],
        bridges: ['docker0'] as readonly string[],
        isBridgeDeleted: false,
      },
      { containers: ['db'], bridges: ['docker0'], isBridgeDeleted: true },
    ],
    containers: ({ containers }) => containers,
    text: ({ containers, bridges }) =>
      `${containers.length === 1 ? 'A running container is' : `${containers.length} running containers are`} detached from ${list(bridges)}, and cut off: ${list(containers)}.`,
    // Podman creates a missing bridge when a container starts, and Docker only when dockerd starts.
    fix: ({ containers, isBridgeDeleted }, { name, cli, restart }) =>
      isBridgeDeleted && name === 'Docker'
        ? `The bridge was deleted. Restart Docker, which recreates it: "${restart}".`
        : `Run "${cli} restart ${containers.map((each) => commandWord(each, 'CONTAINER')).join(' ')}".`,
  }),
  'container-port-gone': defineForRaft({
    title: "Container's address is bound to a port that is gone",
    severity: 'error',
    check: 'D16',
    explainedBy: ['containers-detached'],
    examples: [{ containers: ['db'] as readonly string[] }],
    containers: ({ containers }) => containers,
    text: ({ containers }, { name }) =>
      `Other hosts cannot connect to ${list(containers)}: the address is bound to a bridge port that no longer exists, and ${name} has reported no new one.`,
    fix: ({ containers }, { cli }) =>
      `Run "${cli} restart ${containers.map((each) => commandWord(each, 'CONTAINER')).join(' ')}".`,
  }),
  'bridge-on-foreign-subnet': defineForRaft({
    title: "Bridge has another host's subnet",
    severity: 'error',
    check: 'D16',
    examples: [
      { ...FOREIGN_SUBNET, docker0: { kind: 'drop-in' } },
      { ...FOREIGN_SUBNET, docker0: { kind: 'options', file: '/etc/default/docker' } },
      { ...FOREIGN_SUBNET, bridge: 'tsfl0' },
      { ...FOREIGN_SUBNET, bridge: 'cni0' },
    ] as readonly ForeignSubnet[],
    text: ({ bridge, ranges, holder }) =>
      `The bridge ${bridge} has ${ranges.join(' and ')}, which now belongs to host ${holder}. Its containers are cut off from other hosts, and this host neither reaches nor resolves the containers of ${holder} in that range.`,
    fix: moveBridge,
  }),
  'subnet-on-several-bridges': define({
    title: "Several bridges have the host's subnet",
    severity: 'error',
    check: 'D16',
    examples: [
      { bridges: ['cni0', 'tsfl0'] as readonly string[], subnets: ['10.5.1.0/24'] as readonly string[] },
    ],
    text: ({ bridges, subnets }) =>
      `Several bridges have this host's subnet ${subnets.join(' and ')}: ${list(bridges)}. Their containers get the same addresses, and only one bridge is reachable.`,
    fix: (_, terms) =>
      isKubernetes(terms)
        ? 'On the node, remove the bridge that no pod uses with "ip link delete BRIDGE".'
        : `Keep one. Remove tsfl0 with ${networkRemoval(terms)}. For docker0, see "Switching" in docs/guides/docker.md. For a CNI bridge, remove its pods, its configuration and any /var/lib/tsflannel/cni.json, and run "ip link delete BRIDGE".`,
  }),
  'bridge-on-former-subnet': define({
    title: 'CNI bridge has a former subnet',
    severity: ({ blocksPods }: FormerSubnet) => (blocksPods ? 'error' : 'warning'),
    check: 'D16',
    explainedBy: ['bridge-on-foreign-subnet'],
    examples: [FORMER_SUBNET, { ...FORMER_SUBNET, isDraining: false, isKept: true, blocksPods: true }],
    text: ({ bridge, ranges, subnets, isDraining }) =>
      `The bridge ${bridge} has ${ranges.join(' and ')}, but this host's subnet is now ${subnets.join(' and ')}, so ${isDraining ? 'the former subnet cannot be released' : 'other hosts do not reach its pods'}.`,
    fix: ({ bridge, isKept }, terms) =>
      `${isKept || isKubernetes(terms) ? 'New pods cannot start on this bridge. Remove' : `Run "${APPLY_CNI}". Then remove`} its pods, run "ip link delete ${commandWord(bridge, 'BRIDGE')}", and start them again.`,
  }),
  'pods-outside-subnet': define({
    title: 'Pods have addresses of a former podCIDR',
    severity: 'error',
    check: 'D16',
    explainedBy: ['bridge-on-former-subnet'],
    examples: [
      { addresses: ['10.244.1.2'] as readonly string[], subnets: ['10.244.2.0/24'] as readonly string[] },
    ],
    text: ({ addresses, subnets }) =>
      `${plural(addresses.length, 'pod is', 'pods are')} outside this node's podCIDR ${subnets.join(' and ')}, and cut off: ${list(addresses)}.`,
    fix: () =>
      'Delete the pods that "kubectl get pods -A -o wide" shows on this node with these addresses, so that they are recreated.',
  }),
  'cni-config-failed': define({
    title: 'CNI configuration cannot be written',
    severity: 'error',
    check: 'D16',
    examples: [{ path: CNI_EXAMPLE as string | null, reason: 'read-only file system' }],
    text: ({ path, reason }) =>
      `The agent cannot keep ${path ?? 'the CNI configuration'} up to date: ${reason}.`,
    fix: (_, terms) =>
      isKubernetes(terms)
        ? "Mount the node's CNI folder writable in the DaemonSet."
        : `Make the folder writable for the agent, and restart the agent. On a host that was set up with "${APPLY_CNI}", run that command again instead.`,
  }),
  'cni-config-missing': defineForRaft({
    title: 'Pods have no CNI configuration',
    severity: 'warning',
    check: 'D16',
    examples: [{ name: 'tsflannel' }],
    text: ({ name }) =>
      `The CNI network ${name} has pods in this host's subnet, but no configuration was found, so new pods cannot start.`,
    fix: () => `Run "${APPLY_CNI}", with --cni-dir if the runtime does not read /etc/cni/net.d.`,
  }),
  'cni-config-shadowed': define({
    title: 'Another CNI configuration sorts first',
    severity: 'warning',
    check: 'D16',
    examples: [
      { path: CNI_EXAMPLE, earlier: ['/etc/cni/net.d/10-crio-bridge.conflist'] as readonly string[] },
    ],
    text: ({ path, earlier }) =>
      `New pods do not use the CNI configuration ${path}, because it sorts after ${list(earlier)}.`,
    fix: () => "Move the earlier files out of that folder, and recreate any pods outside this host's subnet.",
  }),
  'cni-plugin-displaced': define({
    title: "Another network's CNI plugin is not used",
    severity: 'warning',
    check: 'D16',
    examples: [{ path: CNI_EXAMPLE, other: '/etc/cni/net.d/20-calico.conflist', plugin: 'calico' }],
    text: ({ path, other, plugin }) =>
      `New pods do not get the plugin ${plugin} of ${other}, nor any NetworkPolicy that depends on it, because ${path} sorts first.`,
    fix: ({ other }) =>
      `If ${other} is a leftover, move it out of that folder. Otherwise see "Other CNI plugins" in docs/guides/kubernetes.md.`,
  }),
  'cni-config-outdated': define({
    title: 'CNI configuration is outdated',
    severity: 'warning',
    check: 'D16',
    examples: [
      {
        path: CNI_EXAMPLE,
        faults: ['has the MTU 1500 instead of 1450'] as readonly string[],
        directory: null as string | null,
      },
    ],
    text: ({ path, faults }) => `The CNI configuration ${path} ${faults.join(' and ')}.`,
    fix: ({ directory }, terms) =>
      isKubernetes(terms)
        ? 'The agent does not keep this file. Correct it on the node, or move it out of that folder if another configuration replaces it.'
        : `Run "${APPLY_CNI}${directory === null ? '' : ` --cni-dir ${directory}`}", so that the agent keeps the configuration up to date.`,
  }),
};
