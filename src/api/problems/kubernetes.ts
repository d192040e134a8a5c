/** Problems and errors of a node whose agent runs with `--kube-subnet-mgr`. */
import {
  backendCaveat,
  backendSetting,
  isUnsupportedBackend,
  mayEncrypt,
} from '../../config/flannel-backends.ts';
import { EXIT, type UserError, userError } from '../../lib/errors.ts';
import { commandWord, define, list } from './definition.ts';

const SERVER: string = 'https://10.96.0.1';

const SUPPORTED_BACKENDS: readonly string[] = ['host-gw', 'vxlan', 'wireguard', 'alloc'];

const SYSCTL_EFFECTS = {
  'ipv6-probes': 'IPv6 traffic may not fall back to the tunnel when a direct path fails',
  neighbours: 'the neighbour table may overflow in a cluster of this size',
};

export const KUBERNETES_PROBLEMS = {
  'kube-api-failed': define({
    title: 'Kubernetes API request failed',
    severity: 'error',
    check: 'D23',
    examples: [
      {
        server: SERVER,
        action: 'read the Nodes',
        reason: 'the request timed out',
        status: null as number | null,
      },
    ],
    text: ({ server, action, reason }) =>
      `Cannot ${action} at the Kubernetes API server ${server}: ${reason}. Existing routes stay, and the request will be repeated.`,
    fix: ({ status }) => apiAdvice(status),
  }),
  'kube-cache-failed': define({
    title: 'Nodes cannot be cached',
    severity: 'warning',
    check: 'D13',
    examples: [{ path: '/run/tsflannel/kubernetes/node.json', reason: 'no space left on device' }],
    text: ({ path, reason }) =>
      `Cannot write ${path}: ${reason}. A restarted agent will wait for the API server.`,
    fix: () => "Free up space in the node's /run.",
  }),
  'own-node-missing': define({
    title: 'Node object of this host is missing',
    severity: 'error',
    check: 'D16',
    examples: [{ name: 'worker-1' }],
    text: ({ name }) =>
      `Node ${name} was deleted or is not registered, so other nodes have no route to its pods.`,
    fix: () =>
      'Restart the kubelet, which registers the Node. If "kubectl get nodes" shows another name, correct NODE_NAME.',
  }),
  'own-node-unusable': define({
    title: 'Node object of this host is unusable',
    severity: 'error',
    check: 'D16',
    examples: [{ name: 'worker-1', reason: 'no IPv4 podCIDR is assigned' }],
    text: ({ name, reason }) => `Node ${name} cannot join the pod network: ${reason}.`,
    fix: ({ name }) =>
      `Check "${describeCommand(name)}". kube-controller-manager assigns podCIDRs with --allocate-node-cidrs and --cluster-cidr (kubeadm: --pod-network-cidr). The Network in net-conf.json must contain that range, and no node's address.`,
  }),
  'network-too-wide': define({
    title: 'Pod network contains the address of the API server',
    severity: 'error',
    check: 'D16',
    examples: [{ network: '10.0.0.0/8', address: '10.96.0.1' }],
    text: ({ network, address }) =>
      `The pod network ${network} contains the API server's address ${address}, and the agent's routes make such addresses unreachable for the node.`,
    fix: () =>
      "Narrow Network in net-conf.json to kube-controller-manager's --cluster-cidr, without the Service range, and restart the DaemonSet. Without encryption you can instead add --flannel-rules, which gives up tsflannel's filters.",
  }),
  'backend-mismatch': define({
    title: 'All other Nodes have another backend',
    severity: 'error',
    check: 'D22',
    examples: [
      { own: 'host-gw', other: 'vxlan', names: ['worker-2'] as readonly string[] },
      { own: 'wireguard', other: 'vxlan', names: ['worker-2'] },
      { own: 'vxlan', other: 'ipip', names: ['worker-2'] },
    ],
    peers: ({ names }) => names,
    text: ({ own, other }) =>
      `No route leads to the pods of any other Node: this node has the backend ${own}, and others have ${other || 'one that announces no type, such as udp'}.`,
    fix: ({ own, other }) => backendAdvice(own, other),
  }),
  'node-skipped': define({
    title: 'Node gets no route',
    severity: 'warning',
    check: 'D22',
    explainedBy: ['backend-mismatch'],
    examples: [{ names: ['worker-2'] as readonly string[], reason: 'no agent has written its annotations' }],
    peers: ({ names }) => names,
    text: ({ names, reason }) =>
      `No route leads to the pods of ${names.length === 1 ? 'Node' : 'each of the Nodes'} ${list(names)}: ${reason}.`,
    fix: ({ names: [name = ''] }) =>
      `Check "${describeCommand(name)}" and the log of the agent's pod there. If the machine no longer exists, delete its Node.`,
  }),
  'wireguard-port-ignored': define({
    title: 'Node announces another WireGuard port',
    severity: 'warning',
    check: 'D22',
    examples: [{ others: ['worker-2 (51830)'] as readonly string[], port: 51_820 }],
    text: ({ others, port }) =>
      `The agent sends to WireGuard port ${port} on every Node, and ignores the port that flanneld announces on ${list(others)}.`,
    fix: () => 'Give all nodes the same ListenPort in net-conf.json, and restart flanneld on those Nodes.',
  }),
  'cni-plugin-missing': define({
    title: 'CNI plugin is missing',
    severity: 'error',
    check: 'D16',
    examples: [{ directory: '/opt/cni/bin', plugins: ['bridge'] as readonly string[] }],
    text: ({ directory, plugins }) =>
      `New pods cannot start, because ${directory} lacks the CNI ${plugins.length === 1 ? 'plugin' : 'plugins'} ${list(plugins)}.`,
    fix: ({ directory }) =>
      `Install the standard CNI plugins on the node, for example with the package kubernetes-cni. With k3s, link its bridge, host-local, loopback and portmap into /opt/cni/bin. Mount another folder at ${directory} in the DaemonSet only if the runtime's configuration names it.`,
  }),
  'cni-settings-dropped': define({
    title: "Settings of flannel's CNI configuration are not used",
    severity: 'warning',
    check: 'D16',
    examples: [{ path: '/etc/cni/net.d/10-flannel.conflist', settings: ['routes'] as readonly string[] }],
    text: ({ path, settings }) =>
      `New pods get a default route through their node, and not these settings of ${path}: ${list(settings)}.`,
    fix: () =>
      "If pods need the settings, use flannel's plugin, as takeover.yaml does (docs/guides/kube-flannel.md). Otherwise remove them from the ConfigMap's cni-conf.json and any copy on the node, and restart the DaemonSet.",
  }),
  'cni-conf-unusable': define({
    title: "flannel's CNI configuration is unusable",
    severity: 'warning',
    check: 'D16',
    examples: [{ path: '/etc/kube-flannel/cni-conf.json', reason: 'its first plugin is not flannel' }],
    text: ({ path, reason }) => `The MTU and the plugins of ${path} are ignored: ${reason}.`,
    fix: () => "Correct the ConfigMap's cni-conf.json and any copy on the node, and restart the DaemonSet.",
  }),
  'flannel-cni-missing': define({
    title: "flannel's CNI configuration is missing",
    severity: 'error',
    check: 'D16',
    examples: [{ directory: '/etc/cni/net.d' }],
    text: ({ directory }) =>
      `${directory} has no CNI configuration for new pods, and with --flannel-cni the agent writes none.`,
    fix: () =>
      `Delete the agent's pod, so that flannel's init containers run again. If the DaemonSet has none, see "From the takeover of 0.7.0" in CHANGELOG.md.`,
  }),
  'pods-not-forwarded': define({
    title: 'Node does not forward the packets of pods',
    severity: 'error',
    check: 'D09',
    examples: [{ setting: 'net.ipv4.ip_forward=1' }],
    text: ({ setting }) =>
      `The pods of this node are cut off without ${setting}, which the agent's pod cannot set.`,
    fix: ({ setting }) => sysctlAdvice([setting]),
  }),
  'node-sysctl': define({
    title: 'Node lacks a kernel setting',
    severity: 'warning',
    check: 'D09',
    examples: [
      {
        settings: ['net.ipv6.fwmark_reflect=1'] as readonly string[],
        need: 'ipv6-probes' as keyof typeof SYSCTL_EFFECTS,
      },
    ],
    text: ({ settings, need }) => `The agent's pod cannot set ${list(settings)}, so ${SYSCTL_EFFECTS[need]}.`,
    fix: ({ settings }) => sysctlAdvice(settings),
  }),
};

function apiAdvice(status: number | null): string {
  if (status === 401)
    return "Delete the agent's pod, so that its successor gets a new token, or renew the kubeconfig.";
  if (status === 403)
    return "Allow the agent's account to get pods, to list and watch nodes, and to patch nodes/status.";
  return 'Check that the API server is up, and that this node reaches that address. The Service address needs kube-proxy.';
}

/**
 * The advice for a node whose backend differs from that of the other Nodes. `other` is empty if they announce
 * no type.
 */
function backendAdvice(own: string, other: string): string {
  if (!SUPPORTED_BACKENDS.includes(other)) {
    const type = isUnsupportedBackend(other) ? other : 'udp';
    const setting = backendSetting(own === 'wireguard' ? own : type);
    return `tsflannel does not support their backend. Give all nodes ${setting} in net-conf.json, and restart their daemons.${backendCaveat(type)}`;
  }
  const endsEncryption = mayEncrypt(own)
    ? ' Also remove any "Encryption"; the traffic is then not encrypted.'
    : '';
  return `If you are changing the backend, restart the daemons of all nodes with the new one. Otherwise set ${backendSetting(other)} in net-conf.json, and restart the DaemonSet.${endsEncryption}`;
}

function describeCommand(name: string): string {
  return `kubectl describe node ${commandWord(name, 'NAME')}`;
}

function sysctlAdvice(settings: readonly string[]): string {
  return `On the node, run "sysctl -w ${settings.join(' ')}", and add the same to a file in /etc/sysctl.d.`;
}

/** The error of every command that does not work on such a node. */
export function needsRaftCluster(): UserError {
  return userError(
    'needs-raft-cluster',
    EXIT.refused,
    'This command needs a Raft cluster, but this host gets its subnets from Kubernetes (--kube-subnet-mgr).',
    'Use kubectl for Nodes and net-conf.json. Here you can run status, doctor, paths, routes, ping and log-level, and "tsflannel down" ends this mode.',
  );
}
