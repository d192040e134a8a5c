/** Problems of network devices, and of requests that the kernel rejects. */

import { OTHER_HOSTS, openPort } from './closed-ports.ts';
import { andMore, define } from './definition.ts';
import { IN_NET_CONF, isKubernetes, type PlatformTerms } from './runtime-terms.ts';

/** A failed netlink request. */
export interface Rejection {
  /** What the agent tried, such as `add the route to 10.5.2.0/24`. */
  readonly action: string;
  /** The name of the errno, such as `EEXIST`. */
  readonly errno: string;
  /** The kernel's explanation. */
  readonly reason: string;
  /** The number of requests that failed in the same way. */
  readonly count: number;
  /** Set if the request was to create or change a VXLAN device. */
  readonly vxlan: { readonly port: number; readonly vni: number } | null;
}

export const WIREGUARD_OBSTACLES = ['no-module', 'port-in-use', 'name-in-use'] as const;
export type WireguardObstacle = (typeof WIREGUARD_OBSTACLES)[number];

/** What a host knows of a port that is in use there. */
export interface PortUse {
  /** The WireGuard device that has the port. */
  readonly holder?: string | undefined;
  readonly freePort?: number | undefined;
}

export interface WireguardFacts extends PortUse {
  readonly obstacle: WireguardObstacle;
  /** The affected hosts, as in `this host`. */
  readonly hosts: string;
  readonly device: string;
  readonly port: number;
}

const DEVICE_REJECTION: Rejection = {
  action: 'create the device flannel.1',
  errno: 'EADDRINUSE',
  reason: 'address already in use',
  count: 1,
  vxlan: { port: 8472, vni: 1 },
};

export const KERNEL_PROBLEMS = {
  'kernel-refuses': define({
    title: 'Kernel rejected a change',
    severity: 'error',
    check: 'D01',
    examples: [
      DEVICE_REJECTION,
      { ...DEVICE_REJECTION, errno: 'EEXIST', reason: 'file exists' },
      { ...DEVICE_REJECTION, errno: 'EOPNOTSUPP', reason: 'Unknown device type' },
      {
        action: 'add the route to 10.5.2.0/24 via 192.0.2.7 on eth0',
        errno: 'ENETUNREACH',
        reason: 'Nexthop has invalid gateway',
        count: 3,
        vxlan: null,
      },
    ],
    text: (rejection) => [rejectionText(rejection), diagnose(rejection).cause ?? []].flat().join(' '),
    fix: (rejection) => `${diagnose(rejection).fix} The agent keeps trying.`,
  }),
  'kernel-forbids': define({
    title: 'Agent may not change the network',
    severity: 'error',
    check: 'D01',
    examples: [{ ...DEVICE_REJECTION, errno: 'EPERM', reason: 'operation not permitted' }],
    text: rejectionText,
    fix: () => 'Run the agent as root or give it CAP_NET_ADMIN.',
  }),
  'kernel-unreachable': define({
    title: 'Kernel state cannot be read',
    severity: 'error',
    check: 'D01',
    examples: [{ reason: 'no response within 5 s' }],
    text: ({ reason }) =>
      `The agent cannot read the routes and devices of this host from the kernel: ${reason}.`,
    fix: () =>
      'The agent keeps trying. Containers stay connected, but nothing is repaired until it succeeds.',
  }),
  'device-conflict': define({
    title: 'Foreign VXLAN device is in the way',
    severity: 'error',
    check: 'D03',
    fixNeedsAgent: true,
    examples: [
      { holder: 'flannel.1', device: 'flannel.1', vni: 1, port: 8472 },
      { holder: 'vx0', device: 'flannel.1', vni: 1, port: 8472 },
    ],
    text: ({ holder, device, vni, port }) =>
      holder === device
        ? `The interface ${holder} already exists and was not created by tsflannel. Hosts that need VXLAN are unreachable.`
        : `The interface ${holder}, which was not created by tsflannel, already uses VNI ${vni} on port ${port}. Hosts that need VXLAN are unreachable.`,
    fix: ({ holder }) =>
      `If flannel created it, stop flanneld and start the agent with --adopt-flannel. Otherwise run "ip link delete ${holder}", or set another "VNI" in the network configuration.`,
  }),
  'device-missing': define({
    title: 'Tunnel device is missing',
    severity: 'error',
    check: 'D03',
    fixNeedsAgent: true,
    examples: [{ device: 'flannel.1' }],
    text: ({ device }) =>
      `The device ${device} does not exist, so hosts that need the tunnel cannot be reached.`,
    fix: () => 'Start the agent; it repairs the device at once.',
  }),
  'device-changed': define({
    title: 'Tunnel device was changed',
    severity: 'error',
    check: 'D03',
    fixNeedsAgent: true,
    examples: [{ device: 'flannel.1' }],
    text: ({ device }) => `The MAC, MTU, local address or state of the device ${device} was changed.`,
    fix: () => 'Start the agent; it repairs the device at once.',
  }),
  'wireguard-unavailable': define({
    title: 'WireGuard cannot be set up',
    severity: 'error',
    check: 'D06',
    examples: WIREGUARD_OBSTACLES.map(
      (obstacle): WireguardFacts => ({ obstacle, hosts: 'this host', device: 'flannel-wg', port: 51820 }),
    ),
    text: ({ obstacle, hosts, device, port, holder }) =>
      ({
        'no-module': `The kernel of ${hosts} has no WireGuard, which an encrypted network needs.`,
        'port-in-use': `UDP port ${port}, which WireGuard needs, is in use on ${hosts}${holder === undefined ? '' : `, by the WireGuard device ${holder}`}.`,
        'name-in-use': `The interface ${device} already exists on ${hosts}, and was not created by tsflannel.`,
      })[obstacle],
    fix: ({ obstacle, device, port, ...use }, terms) =>
      ({
        'no-module': 'Run "modprobe wireguard" there; if that fails, boot a kernel that has the module.',
        'port-in-use': otherPortAdvice(port, use, terms),
        'name-in-use': `Stop flanneld if it runs there, and run "ip link delete ${device}" if the interface remains.`,
      })[obstacle],
  }),
  'checksum-offload-off': define({
    title: 'Checksum offload is off',
    severity: 'warning',
    check: 'D06',
    examples: [{ device: 'flannel.1' }],
    text: ({ device }) =>
      `The checksum offload of ${device} is off: it was turned off manually, or by an earlier run of the agent that found it faulty.`,
    fix: ({ device }) =>
      `To have the agent test it again, run "ethtool -K ${device} tx-checksum-ip-generic on".`,
  }),
  'checksum-offload-broken': define({
    title: 'Checksum offload is faulty',
    severity: 'warning',
    check: 'D06',
    examples: [{ device: 'flannel.1' }],
    text: ({ device }) =>
      `The network card of this host corrupts the checksums of TCP through ${device}, so the agent has turned that offload off (tx-checksum-ip-generic).`,
    fix: () => 'TCP works, at the cost of some CPU time. A newer driver or hypervisor may fix it.',
  }),
};

function rejectionText({ action, errno, reason, count }: Rejection): string {
  return `Cannot ${action}: ${reason} (${errno})${andMore(count)}.`;
}

/** The probable cause of an errno, if there is one, and what to do. */
function diagnose({ errno, vxlan }: Rejection): { readonly cause?: string; readonly fix: string } {
  if (vxlan !== null && errno === 'EADDRINUSE')
    return {
      cause: `UDP port ${vxlan.port}, which VXLAN needs, is in use on this host.`,
      fix: `Stop the program that "ss -ulpn sport = :${vxlan.port}" shows; a socket without a program belongs to a tunnel device ("ip -d link"). Or set another "Port" in the network configuration.`,
    };
  if (vxlan !== null && errno === 'EEXIST')
    return {
      cause: `Another device, possibly in another network namespace, uses VNI ${vxlan.vni} on port ${vxlan.port}.`,
      fix: 'Find it with "ip -d link show type vxlan" and delete it, or set another "VNI" in the network configuration.',
    };
  if (vxlan !== null && errno === 'EOPNOTSUPP')
    return {
      cause: 'The kernel module for VXLAN is probably not available.',
      fix: 'Run "modprobe vxlan". If that fails after a kernel upgrade, reboot the host.',
    };
  switch (errno) {
    case 'ENETUNREACH':
    case 'EHOSTUNREACH':
      return {
        cause: 'The gateway is not in a subnet of the interface.',
        fix: 'Check the address and prefix length of the interface with "ip addr", and that the agent uses the right one (--iface).',
      };
    case 'ENETDOWN':
    case 'ENODEV':
      return {
        cause: 'The interface is down or was removed.',
        fix: 'Check it with "ip link", and bring it up.',
      };
    case 'ENOBUFS':
    case 'ENOMEM':
      return {
        cause: 'The kernel is out of memory, or its neighbour table is full.',
        fix: 'If "dmesg" shows "neighbor table overflow", raise net.ipv4.neigh.default.gc_thresh3 (or that of net.ipv6). Otherwise free some memory.',
      };
    case 'EACCES':
    case 'EAFNOSUPPORT':
      return {
        cause: 'IPv6 may be disabled, or a security policy denies the request.',
        fix: 'Check "sysctl -a -r disable_ipv6", and look for SELinux or AppArmor denials in "dmesg".',
      };
    default:
      return { fix: 'Look for details in the kernel log ("dmesg").' };
  }
}

function otherPortAdvice(
  port: number,
  { holder, freePort = port + 1 }: PortUse,
  terms: PlatformTerms,
): string {
  const sockets = `"ss -ulpn sport = :${port}"`;
  const search = isKubernetes(terms)
    ? `On the node, ${sockets}`
    : `${sockets} or "docker ps --filter publish=${port}/udp"`;
  const change = isKubernetes(terms)
    ? `set "ListenPort": ${freePort} ${IN_NET_CONF}`
    : `add "--wireguard-port ${freePort}" to "tsflannel init", or in an existing cluster run "tsflannel config set Encryption=wireguard WireGuard.ListenPort=${freePort}" on a voter`;
  return `${holder === undefined ? `${search} shows what uses it. ` : ''}${openPort(`UDP port ${freePort}`, OTHER_HOSTS)}, and use that instead: ${change}.`;
}
