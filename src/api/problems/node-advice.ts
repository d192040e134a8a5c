/**
 * Rewords the problems and errors whose advice names systemd, Docker or a Raft cluster, for a Kubernetes node. There the
 * agent is a pod, its settings are in a ConfigMap, and it cannot write the node's /etc. Pure.
 */
import type { Problem } from '../status.ts';
import type { ProblemCode } from './catalogue.ts';

type Message = Pick<Problem, 'code' | 'text' | 'fix'>;
type Rewording = Partial<Pick<Problem, 'text' | 'fix'>>;
type ErrorCode = 'network-in-use' | 'no-such-member' | 'not-leased';

const FIND_POD =
  'Find the agent\'s pod with "kubectl get pods -A -o wide", and read its log with "kubectl logs".';
const IN_NET_CONF = 'in net-conf.json, and restart the DaemonSet';
const MOVE_RANGE = "Move that range out of the pod network; Kubernetes cannot change a Node's podCIDR.";
const LIST_NODES = 'List the Nodes and their subnets with "tsflannel status".';

const REWORDINGS: Readonly<Partial<Record<ProblemCode | ErrorCode, Rewording>>> = {
  'agent-not-running': {
    text: 'No agent is running on this node. Pods stay connected, but new Nodes get no routes, and nothing is repaired.',
    fix: FIND_POD,
  },
  'agent-silent': { fix: `${FIND_POD} Then delete that pod; other pods stay connected.` },
  'version-skew': { fix: 'Run the command in the agent\'s pod, with "kubectl exec".' },
  'no-lease': {
    fix: 'Wait for it with "tsflannel status --wait lease"; it needs the Kubernetes API server.',
  },
  'no-such-member': { fix: LIST_NODES },
  'not-leased': { fix: LIST_NODES },
  'network-in-use': { fix: MOVE_RANGE },
  'range-in-use': { fix: MOVE_RANGE },
  'unencrypted-traffic': {
    fix: `Set the backend type "wireguard", or "AllowUnencrypted": true if you trust that network, ${IN_NET_CONF}.`,
  },
  'mtu-too-long': {
    fix: 'Recreate the pods of this node, for example with "kubectl drain" and "kubectl uncordon".',
  },
  'subnet-file-missing': { text: "subnet.env, which flannel's CNI plugin reads, does not exist." },
  'subnet-file-mtu': { fix: 'Run "tsflannel doctor --fix" to rewrite the file.' },
  'subnet-file-in-use': {
    text: 'subnet.env belongs to another program, such as k3s or flanneld, and is left as it is.',
    fix: 'Stop that program (k3s: --flannel-backend=none), and remove /run/flannel/subnet.env on the node.',
  },
  'subnet-on-several-bridges': {
    fix: 'On the node, remove the bridge that no pod uses with "ip link delete BRIDGE".',
  },
  'cni-config-failed': { fix: "Mount the node's CNI folder writable in the DaemonSet." },
  'device-mac-changed': {
    fix: 'On the node, set MACAddressPolicy=none for flannel* in a systemd .link file; see docs/reference/host.md.',
  },
};

/** Advice that only some variants of a problem give, and its replacement. */
const SENTENCES: readonly (readonly [RegExp, string])[] = [
  [
    /^Run "tsflannel why (\S+)" to find the cause\.$/,
    'Check that $1 is up, and run "tsflannel doctor" in the agent\'s pod there. Firewalls between the nodes must pass the tunnel\'s UDP port. If the machine no longer exists, delete its Node.',
  ],
  [/add "--wireguard-port (\d+)" to .*$/, `set "ListenPort": $1 ${IN_NET_CONF}.`],
];

export function forNodes<M extends Message>(message: M): M {
  let { fix } = message;
  for (const [sentence, replacement] of SENTENCES) fix = fix.replace(sentence, replacement);
  return { ...message, fix, ...REWORDINGS[message.code as ProblemCode] };
}
