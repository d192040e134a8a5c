/** Problems of named networks in this host's kernel and firewall. */

import { defineForRaft, list } from './definition.ts';

const NETWORK = { name: 'shop', range: '10.6.0.0/16' };
const CONFLICT = { ...NETWORK, uses: ['the route to 10.6.0.0/20 on tun0'] as readonly string[] };

const MAKE_WRITABLE =
  'Make the directory writable for the agent (ReadWritePaths= in its unit), and restart the agent.';

export const ISOLATION_PROBLEMS = {
  'named-network-conflict': defineForRaft({
    title: "Named network's range is in use",
    severity: 'error',
    check: 'D01',
    explainedBy: ['network-overlaps-docker'],
    examples: [
      { ...CONFLICT, isActive: false },
      { ...CONFLICT, isActive: true },
    ],
    text: ({ name, range, uses, isActive }) =>
      `The range ${range} of network ${name} overlaps ${list(uses)}. ${
        isActive
          ? 'Other users of that range are cut off on this host.'
          : 'The network is not available on this host.'
      }`,
    fix: ({ name }) => `Remove the address or route, or recreate network ${name} with another --subnet.`,
  }),
  'named-network-no-slice': defineForRaft({
    title: 'No addresses for this host in a named network',
    severity: 'error',
    check: 'D01',
    examples: [{ ...NETWORK, range: '10.6.0.0/20', capacity: 15 }],
    text: ({ name, range, capacity }) =>
      `Network ${name} is not available on this host: its range ${range} has addresses for the first ${capacity} hosts that have an IPv4 subnet.`,
    fix: ({ name }) => `Recreate network ${name} with a larger --subnet.`,
  }),
  'named-network-bridges-unchecked': defineForRaft({
    title: 'Sources are not checked within a bridge',
    severity: 'warning',
    check: 'D04',
    examples: [{ reason: 'nft rejected the table.' }],
    text: ({ reason }) =>
      `Cannot filter frames between the containers of a named network, so a container that is on two networks can be used to send forged packets from one into the other: ${reason}`,
    fix: () => 'Load the kernel module nft_meta_bridge, or run containers with --cap-drop NET_RAW.',
  }),
  'named-network-arp-unlimited': defineForRaft({
    title: 'Proxy ARP is not limited',
    severity: 'warning',
    check: 'D04',
    examples: [{ reason: 'nft rejected the table.' }],
    text: ({ reason }) =>
      `Cannot limit proxy ARP to the ranges of named networks, so this host also responds to their containers' ARP requests for other addresses: ${reason}`,
    fix: () => 'Use a kernel with CONFIG_NF_TABLES_ARP. The networks are isolated without it too.',
  }),
  'named-networks-open-in-flush': defineForRaft({
    title: 'Named networks are not protected during a firewall flush',
    severity: 'warning',
    isAdvisory: true,
    check: 'D04',
    examples: [
      { reason: 'cannot create eBPF map tsfl_drops: EPERM' as string | null },
      // A null reason means that the filter has turned itself off.
      { reason: null },
    ],
    text: ({ reason }) =>
      `After "nft flush ruleset", other networks reach this host's named networks until the agent has repaired its rules: ${reason ?? 'the flush filter is off, because it dropped packets that another program forwards past the firewall or reclassifies'}.`,
    fix: ({ reason }) =>
      reason === null
        ? 'Keep packets for the bridges tsfl-* out of flowtables, IPVS and rules that set a priority, and restart the agent. Or flush only your own tables.'
        : 'Give the agent CAP_BPF outside an unprivileged LXC container. Before Linux 6.6, it also needs the modules cls_bpf and sch_ingress, and bridges without an ingress qdisc. Or flush only your own tables.',
  }),
  'named-networks-open-at-boot': defineForRaft({
    title: 'Named networks are not protected at boot',
    severity: 'warning',
    check: 'D04',
    examples: [
      {
        path: '/etc/systemd/system/docker.service.d/tsflannel-networks.conf',
        reason: 'read-only file system',
      },
    ],
    text: ({ path, reason }, runtime) =>
      `Cannot write ${path}: ${reason}. After a boot without the agent, only ${runtime.name}'s own rules protect named networks.`,
    fix: () => MAKE_WRITABLE,
  }),
  'rules-missing-at-boot': defineForRaft({
    title: 'Firewall rules are missing at boot until the agent starts',
    severity: 'warning',
    isAdvisory: true,
    check: 'D04',
    examples: [
      {
        path: '/etc/systemd/system/docker.service.d/tsflannel-traffic.conf',
        reason: 'read-only file system',
      },
    ],
    text: ({ path, reason }, runtime) =>
      `Cannot write ${path}: ${reason}. If ${runtime.name} starts before the agent at a boot, its containers lack that file's firewall rules.`,
    fix: () => MAKE_WRITABLE,
  }),
};
