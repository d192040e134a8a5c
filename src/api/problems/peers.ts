/** Problems of the paths to other hosts. */

import { shortList } from '../../lib/errors.ts';
import { type Cidr, toCidr } from '../../lib/net/cidr.ts';
import { type Ip, ipFamily, toIp } from '../../lib/net/ip.ts';
import type { Problem, Traits } from '../status.ts';
import { openPort } from './closed-ports.ts';
import { define, defineForRaft, list } from './definition.ts';
import {
  describePeerFault,
  ENCRYPT,
  type MissingRoute,
  type MtuMismatch,
  mtuTooLarge,
  noRoute,
  type PeerFault,
} from './peer-fault.ts';
import { OUTSIDE_HOSTS } from './restored-hosts.ts';
import { IN_NET_CONF, isKubernetes, type PlatformTerms } from './runtime-terms.ts';

const VXLAN = { name: 'VXLAN', port: 8472 };
const [ADDRESS, PRIVATE_ADDRESS] = [toIp('192.0.2.7'), toIp('10.0.0.7')];
const PAIR = { host: 'web-1', peer: 'db-1', only: null };
const HOST_DOWN: PeerFault = { kind: 'host-down', host: 'db-1', address: ADDRESS };
const FAULTS: readonly PeerFault[] = [
  HOST_DOWN,
  { kind: 'tunnel-blocked', ...PAIR, tunnel: VXLAN, nat: [], suspect: null },
  {
    kind: 'tunnel-rule',
    host: 'db-1',
    tunnel: VXLAN,
    rule: 'iptables -t filter -P INPUT DROP',
    direction: 'in',
    other: PRIVATE_ADDRESS,
    closed: null,
  },
  { kind: 'probe-rule', host: 'db-1', rule: 'iptables -t filter -A INPUT -p icmp -j DROP' },
  {
    kind: 'wrong-address',
    host: 'db-1',
    other: 'web-1',
    announced: ADDRESS,
    local: ADDRESS,
    seenAt: PRIVATE_ADDRESS,
    isLocal: true,
  },
  { kind: 'direct-blocked', ...PAIR },
  { kind: 'no-ping-reply', ...PAIR, tunnel: VXLAN },
  { kind: 'address-taken', host: 'db-1' },
  { kind: 'public-port-closed', host: 'home-1', peer: 'vps', port: 51_820, suspect: null },
  { kind: 'outgoing-udp-blocked', host: 'home-1', peer: 'vps', port: 51_820, suspect: null },
  {
    kind: 'no-relay',
    host: 'home-1',
    peer: 'home-2',
    port: 51_820,
    suspect: null,
    candidates: [{ host: 'vps', state: 'refuses' }],
  },
  { kind: 'link-down', host: 'web-1', iface: 'eth0' },
  { kind: 'no-key', host: 'db-1' },
  { kind: 'unexamined', host: 'db-1', reason: null },
];

export interface PeerDown {
  readonly name: string;
  readonly fault: PeerFault;
  /** Set if none of the `peers` of the reporting `host` responds. One lost connection is likelier than many outages. */
  readonly cutOff?: { readonly host: string; readonly peers: number };
}

function describePeerDown({ fault, cutOff }: PeerDown, terms: PlatformTerms): Pick<Problem, 'text' | 'fix'> {
  if (cutOff === undefined || fault.kind === 'link-down') return describePeerFault(fault, terms);
  return {
    text: `Host ${cutOff.host} reaches none of the ${cutOff.peers} other hosts.`,
    fix: `Check the network connection of ${cutOff.host}. If that works, check that the other hosts are up.`,
  };
}

/** Declares the problem of a tunnel that fails its probes while the direct path is in use. */
function spareTunnelDead(port: number) {
  return define({
    title: 'Fallback tunnel is down',
    severity: 'warning',
    check: 'D06',
    explainedBy: ['route-into-cluster', 'no-route-to-host', 'docker-network-covers-host'],
    examples: [{ name: 'db-1', port, reason: 'it has never responded' as string | null }],
    peers: ({ name }) => [name],
    text: ({ name, reason }) =>
      `The tunnel to ${name} carries no packets${inParentheses(reason)}, so there is no fallback if the direct path fails.`,
    fix: ({ port }) => `${openPort(`UDP port ${port} on both hosts and in between`, ['the other host'])}.`,
  });
}

export interface PingOnlyPaths {
  readonly names: readonly string[];
  /** The container networks of the address families concerned. */
  readonly ranges: readonly Cidr[];
  /** True if the tunnel has replaced the direct path; false if no path passes more than pings. */
  readonly isBypassed: boolean;
  /** Whether `Fallback` can turn the tunnel off. */
  readonly isFallbackOptional: boolean;
}

const PING_ONLY = { names: ['db-1'], ranges: [toCidr('10.5.0.0/16')], isFallbackOptional: true };

function pingOnlyAdvice(
  { ranges, isBypassed, isFallbackOptional }: PingOnlyPaths,
  terms: PlatformTerms,
): string {
  const admit = `Admit all protocols from ${list(ranges)} in the security group or filter between the hosts.`;
  if (!isBypassed) return `${admit} If it admits the ports that your containers need, nothing has to change.`;
  if (!isFallbackOptional) return admit;
  const turnOff = isKubernetes(terms)
    ? `set "Fallback": "none" ${IN_NET_CONF}`
    : 'run "tsflannel config set Backend.Fallback=none"';
  return `${admit} If it is meant to limit the containers' ports, turn the fallback off instead: ${turnOff}.`;
}

function publicIpOption(ip: Ip): string {
  return ipFamily(ip) === 4 ? '--public-ip' : '--public-ipv6';
}

function inParentheses(reason: string | null): string {
  return reason === null ? '' : ` (${reason})`;
}

export const PEER_PROBLEMS = {
  'peer-down': define({
    title: 'Host is unreachable',
    severity: 'error',
    check: 'D22',
    explainedBy: [
      'removed',
      'no-interface',
      'kernel-forbids',
      'route-into-cluster',
      'no-route-to-host',
      'docker-network-covers-host',
      'peer-rolled-back',
    ],
    examples: [
      ...FAULTS.map((fault) => ({ name: 'db-1', fault })),
      { name: 'db-1', fault: HOST_DOWN, cutOff: { host: 'web-1', peers: 2 } },
    ] as readonly PeerDown[],
    peers: ({ name }) => [name],
    traits: ({ fault, cutOff }) => ({ ...faultTraits(fault), ...(cutOff && { reachesNobody: true }) }),
    text: (facts, terms) => describePeerDown(facts, terms).text,
    fix: (facts, terms) => describePeerDown(facts, terms).fix,
  }),
  'no-route-to-host': define({
    title: 'This host has no route to another',
    severity: 'error',
    check: 'D22',
    explainedBy: ['removed', 'no-interface'],
    examples: [{ host: 'web-1', peers: ['db-1'], address: toIp('203.0.113.2') }] as MissingRoute[],
    peers: ({ peers }) => peers,
    text: (facts) => noRoute(facts).text,
    fix: (facts) => noRoute(facts).fix,
  }),
  // Only a warning: the user who removed the host knows that it is gone.
  'removed-host-down': defineForRaft({
    title: 'Removed host still has a subnet',
    severity: 'warning',
    check: 'D22',
    examples: [{ name: 'db-1', subnet: '10.5.2.0/24' }],
    peers: ({ name }) => [name],
    text: ({ name, subnet }) =>
      `Host ${name} was removed and is not responding; ${subnet} stays reserved for it.`,
    fix: ({ subnet }) =>
      `If it will not come back, free its subnet on a voter: "tsflannel lease rm ${subnet}".`,
  }),
  'learner-missing': defineForRaft({
    title: "Learner's agent is not responding",
    severity: 'warning',
    check: 'D22',
    explainedBy: [
      ...OUTSIDE_HOSTS,
      'peer-down',
      'agent-down',
      'tcp-blocked',
      'mtu-stall',
      'route-into-cluster',
      'no-route-to-host',
      'docker-network-covers-host',
      'learner-claim',
    ],
    examples: [{ name: 'db-1', isHostUp: true as boolean }],
    peers: ({ name }) => [name],
    text: ({ name, isHostUp }) =>
      `The agent on ${name} is not responding.${isHostUp ? ' Its containers are reachable, but it misses all changes to the cluster, and they cannot resolve names on other hosts. Their own DNS names may be outdated, so replicas on other hosts are preferred.' : ''}`,
    fix: ({ name }) =>
      `Start the agent on ${name} ("systemctl enable --now tsflannel"). If it is running, run "tsflannel doctor" there.`,
  }),
  'ephemeral-hosts-vanished': defineForRaft({
    title: 'Most ephemeral hosts vanished together',
    severity: 'warning',
    check: 'D22',
    examples: [{ names: ['worker-1', 'worker-2'] as readonly string[] }],
    text: ({ names }) =>
      `Most ephemeral hosts vanished together. They may only be cut off, so these are kept until new hosts need their names or subnets: ${shortList(names)}.`,
    fix: () =>
      'If they were deleted, run "tsflannel member prune --down-for 1h" on a voter an hour later, and check its list for permanent hosts. Otherwise check the firewalls between them and the voters.',
  }),
  'host-drained': defineForRaft({
    title: 'Host is drained',
    severity: 'warning',
    isAdvisory: true,
    check: 'D23',
    examples: [{ name: 'db-1' }],
    text: ({ name }) =>
      `Host ${name} is drained: its containers get new connections only if they have no healthy replica elsewhere.`,
    fix: ({ name }) => `After the maintenance, run "tsflannel member resume ${name}".`,
  }),
  'host-in-maintenance': defineForRaft({
    title: 'Host is in maintenance',
    severity: 'warning',
    isAdvisory: true,
    check: 'D22',
    examples: [{ name: 'db-1' }],
    peers: ({ name }) => [name],
    text: ({ name }) => `Host ${name} is in maintenance: it is drained and unavailable.`,
    fix: () => 'When it is back, run "tsflannel member resume" on it.',
  }),
  'direct-dead': define({
    title: 'Direct path is down',
    severity: 'warning',
    check: 'D05',
    examples: [{ name: 'db-1', reason: 'it has never responded' as string | null }],
    peers: ({ name }) => [name],
    text: ({ name, reason }) =>
      `The direct path to ${name} carries no container traffic, although that host is on the same L2${inParentheses(reason)}.`,
    fix: () =>
      'Turn off the source/destination check (port security, allowed addresses) of both hosts in the cloud or hypervisor, and look for a firewall between them. Meanwhile the tunnel is used.',
  }),
  // Advisory, because containers connect through the tunnel, or the filter may admit the ports that they need.
  'path-passes-only-pings': define<PingOnlyPaths>({
    title: 'Path passes only pings',
    severity: 'warning',
    isAdvisory: true,
    check: 'D05',
    examples: [true, false].map((isBypassed) => ({ ...PING_ONLY, isBypassed })),
    peers: ({ names }) => names,
    text: ({ names, isBypassed }) =>
      isBypassed
        ? `The direct path to ${list(names)} passes pings, but a filter drops its UDP probes. Containers use the tunnel, which bypasses that filter.`
        : `Pings reach ${list(names)}, but no path passes the UDP probes, so connections between containers may fail.`,
    fix: pingOnlyAdvice,
  }),
  'vxlan-dead': spareTunnelDead(8472),
  'wireguard-dead': spareTunnelDead(51_820),
  'mtu-mismatch': define({
    title: 'Network drops jumbo frames',
    severity: 'warning',
    check: 'D07',
    explainedBy: ['mtu-stall'],
    examples: [{ iface: 'eth0', linkMtu: 9000, pathMtu: 1500, to: 'db-1' }] as MtuMismatch[],
    peers: ({ to }) => [to],
    text: (facts) => mtuTooLarge(facts).text,
    fix: (facts) => mtuTooLarge(facts).fix,
  }),
  'mtu-stall': define({
    title: 'Network drops long packets between agents',
    severity: ({ isVoter }) => (isVoter ? 'error' : 'warning'),
    check: 'D07',
    examples: [{ iface: 'eth0', linkMtu: 1500, pathMtu: 1400, to: 'db-1', isVoter: true as boolean }],
    peers: ({ to }) => [to],
    text: (facts) => mtuTooLarge(facts).text,
    fix: (facts) => mtuTooLarge(facts).fix,
  }),
  'public-ip-outdated': define({
    title: 'Configured public address is outdated',
    severity: 'warning',
    check: 'D22',
    examples: [{ configured: ADDRESS, seenAt: toIp('192.0.2.77') }],
    text: ({ configured, seenAt }) =>
      `This host announces ${configured} because of ${publicIpOption(configured)}, but other hosts now see it at ${seenAt}.`,
    fix: ({ seenAt }) =>
      `Restart the agent with "${publicIpOption(seenAt)} ${seenAt}", or with "${publicIpOption(seenAt)}=" to follow the address automatically.`,
  }),
  'unencrypted-traffic': define({
    title: 'Traffic between public addresses is not encrypted',
    severity: 'warning',
    isAdvisory: true,
    check: 'D06',
    examples: [{}, { confirmOn: 'db-1' }] as readonly { readonly confirmOn?: string }[],
    text: () => 'Container traffic travels between public addresses without encryption.',
    fix: ({ confirmOn }, terms) => {
      if (isKubernetes(terms))
        return `Set the backend type "wireguard", or "AllowUnencrypted": true if you trust that network, ${IN_NET_CONF}.`;
      return confirmOn === undefined
        ? `${ENCRYPT} If you trust that network, set AllowUnencrypted=true instead.`
        : `${ENCRYPT} An earlier version may have set AllowUnencrypted unasked; if you trust that network, confirm it with "tsflannel config set AllowUnencrypted=true" on ${confirmOn} instead.`;
    },
  }),
};

function faultTraits(fault: PeerFault): Traits {
  const opensPort = fault.kind === 'tunnel-rule' && fault.direction === 'in' && Boolean(fault.closed?.length);
  return { cause: fault.kind, ...(opensPort && { udpPorts: [fault.tunnel.port] }) };
}
