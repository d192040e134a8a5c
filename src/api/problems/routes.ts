/** Problems of this host's routes. */

import type { Family } from '../../lib/net/ip.ts';
import { andMore, commandWord, define, list, plural } from './definition.ts';
import { isKubernetes, MOVE_RANGE } from './runtime-terms.ts';

/** Example facts. `destinations` may be empty: `status` only counts routes, and `doctor` names them. */
const ROUTES = { count: 1, desired: 4, destinations: ['10.5.2.0/24'] as readonly string[] };

const DIVERTED_TRAFFIC = {
  containers: 'packets to containers',
  replies: 'the replies of forwarded ports',
  probes: 'the probes of paths',
} as const;
export type DivertedTraffic = keyof typeof DIVERTED_TRAFFIC;

/** How to keep a foreign rule from taking tsflannel's packets. */
export type RuleRemedy =
  | { readonly kind: 'exempt-network'; readonly network: string }
  | { readonly kind: 'exempt-marks'; readonly mask: string }
  | { readonly kind: 'renumber' };

export interface ForeignRule {
  readonly family: Family;
  readonly priority: number;
  /** The table that the rule looks up; null if it drops the packets. */
  readonly table: number | null;
  readonly traffic: DivertedTraffic;
  readonly remedy: RuleRemedy;
}

export interface RouteIntoCluster {
  readonly dst: string;
  readonly iface: string;
  /** The route's table; null for the main table. */
  readonly table: number | null;
  readonly owner: string;
  /** The members, and the other destinations, that the route makes unreachable. */
  readonly hosts: readonly string[];
  readonly others: readonly string[];
}

export interface UnroutedBridge {
  readonly bridge: string;
  readonly range: string;
  readonly gateway: string;
  /** The destination of the route that the kernel uses instead; null if it has none, or one that drops packets. */
  readonly foreign: string | null;
}

const BRIDGE = { bridge: 'docker0', range: '10.5.1.0/24', gateway: '10.5.1.1' };

export const ROUTE_PROBLEMS = {
  'foreign-route': define({
    title: "Foreign route overrides tsflannel's",
    severity: 'error',
    check: 'D01',
    explainedBy: ['foreign-rule', 'bridge-on-foreign-subnet'],
    examples: [ROUTES],
    text: ({ count, desired, destinations }) =>
      `Routes of other programs override ${count} of tsflannel's ${desired} routes${named(destinations)}.`,
    fix: () => 'Find them with "tsflannel routes" and remove them; the agent then adds its own at once.',
  }),
  'foreign-rule': define({
    title: "Foreign routing rule overrides tsflannel's",
    severity: ({ traffic }: ForeignRule) => (traffic === 'probes' ? 'warning' : 'error'),
    check: 'D01',
    examples: [
      {
        family: 4,
        priority: 5,
        table: 100,
        traffic: 'containers',
        remedy: { kind: 'exempt-network', network: '10.5.0.0/16' },
      },
      {
        family: 4,
        priority: 5,
        table: 254,
        traffic: 'replies',
        remedy: { kind: 'exempt-marks', mask: '0x02000000' },
      },
    ] as ForeignRule[],
    text: ({ family, priority, table, traffic }) =>
      `The IPv${family} routing rule with priority ${priority} comes before tsflannel's, and ${table === null ? `drops ${DIVERTED_TRAFFIC[traffic]}` : `diverts ${DIVERTED_TRAFFIC[traffic]} to table ${table}`}.`,
    fix: foreignRuleFix,
  }),
  'drop-rule-bypassed': define<Pick<ForeignRule, 'family' | 'priority'>>({
    title: 'Routing rule does not block containers',
    severity: 'warning',
    check: 'D01',
    examples: [{ family: 4, priority: 6000 }],
    text: ({ family, priority }) =>
      `The IPv${family} routing rule with priority ${priority} drops no packets to containers, because tsflannel's rule has to precede an earlier foreign rule.`,
    fix: ({ family }) =>
      `Delete the rule, or recreate it before the rules that "ip -${family} rule" shows with "proto 139".`,
  }),
  'drop-rule-overtaken': define<Pick<ForeignRule, 'family' | 'priority'> & { readonly network: string }>({
    title: 'Routing rule does not apply to the container network',
    severity: 'warning',
    isAdvisory: true,
    check: 'D01',
    examples: [{ family: 4, priority: 32765, network: '10.5.0.0/16' }],
    text: ({ family, priority, network }) =>
      `The IPv${family} routing rule with priority ${priority} drops no packets to ${network}, because tsflannel's rule precedes it.`,
    fix: ({ family, priority, network }) =>
      `To drop those too, recreate the rule with priority 5. If they should pass, as with a VPN's kill switch, end this warning with "ip -${family} rule add to ${network} lookup main priority ${priority - 1}".`,
  }),
  'vpn-exception-at-risk': define<Pick<ForeignRule, 'family' | 'priority'>>({
    title: 'VPN can overtake its exception',
    severity: 'warning',
    check: 'D01',
    examples: [{ family: 4, priority: 100 }],
    text: ({ family, priority }) =>
      `tsflannel's IPv${family} routing rule precedes the rule with priority ${priority}. When wg-quick restarts, its rules can get ahead of both, and cut off any SSH access that depends on rule ${priority}.`,
    fix: () =>
      `If wg-quick's PostUp adds the rule and PreDown deletes it, use priority 5 in both. Otherwise give the VPN's rules priorities. See "Routing rules" in docs/guides/vpn.md.`,
  }),
  'route-into-cluster': define({
    title: 'Foreign route cuts this host off',
    severity: ({ hosts }: RouteIntoCluster) => (hosts.length > 0 ? 'error' : 'warning'),
    check: 'D01',
    examples: [
      { dst: '0.0.0.0/0', iface: 'flannel.1', table: null, owner: 'dhcp', hosts: ['db-1'], others: [] },
    ] as RouteIntoCluster[],
    peers: ({ hosts }) => hosts,
    text: ({ dst, iface, owner, hosts, others }) =>
      `Another program's route to ${dst} (${owner}) leads into ${iface}, which carries only container traffic. It cuts this host off from ${list([...others, ...hosts])}.`,
    fix: ({ dst, iface, table }) =>
      `Run "ip route delete ${dst} dev ${commandWord(iface, 'INTERFACE')}${table === null ? '' : ` table ${table}`}", and configure the DHCP client, network manager or routing daemon that added it to ignore ${iface}.`,
  }),
  'bridge-unrouted': define({
    title: 'No route leads to a bridge',
    severity: 'error',
    check: 'D01',
    explainedBy: ['foreign-rule', 'bridge-broken', 'subnet-on-several-bridges'],
    examples: [
      { ...BRIDGE, foreign: null },
      { ...BRIDGE, foreign: '10.5.1.0/25' },
    ] as UnroutedBridge[],
    text: ({ bridge, range, foreign }) =>
      foreign === null
        ? `This host has no usable route to ${range}, so the containers on ${bridge} are cut off.`
        : `Another program's route to ${foreign} leads away from ${bridge}, so its containers are cut off.`,
    fix: ({ bridge, range, gateway, foreign }) =>
      foreign === null
        ? `Run "ip route replace ${range} dev ${commandWord(bridge, 'BRIDGE')} proto kernel src ${gateway}". If this error stays, remove the route that drops packets in "ip route show root ${range}".`
        : `Find it with "ip route show ${foreign}", and remove it.`,
  }),
  'source-route-filtered': define({
    title: 'Reverse path filter drops clients of forwarded ports',
    severity: 'warning',
    check: 'D23',
    examples: [{ iface: 'eth1', address: '203.0.113.42' }],
    text: ({ iface, address }) =>
      `The strict reverse path filter (rp_filter) of ${iface} drops the clients of forwarded ports at ${address}, because it does not see that address's routing rule.`,
    fix: ({ iface }) =>
      `Run "sysctl net/ipv4/conf/${commandWord(iface, 'INTERFACE')}/src_valid_mark=1", and add that setting to a file in /etc/sysctl.d. The filter stays strict.`,
  }),
  'route-missing': define({
    title: 'Route is missing',
    severity: 'error',
    check: 'D01',
    explainedBy: [
      'no-interface',
      'route-conflict',
      'kernel-refuses',
      'kernel-forbids',
      'kernel-unreachable',
      'device-conflict',
      'device-missing',
      'wireguard-unavailable',
    ],
    repair: 'resync',
    examples: [ROUTES],
    text: ({ count, desired, destinations }) =>
      `${count} of ${desired} routes are not in the kernel${named(destinations)}.`,
    fix: () => 'List them with "tsflannel routes". The agent keeps trying, and its log has the reason.',
  }),
  'stale-route': define({
    title: 'Stale route',
    severity: 'warning',
    check: 'D01',
    repair: 'resync',
    fixNeedsAgent: true,
    examples: [{ destinations: ['10.5.2.0/24'] as readonly string[] }],
    text: ({ destinations }) =>
      `${plural(destinations.length, 'stale route leads', 'stale routes lead')} to unassigned subnets: ${list(destinations)}.`,
    fix: () => 'The agent removes them when it starts. If it is running, run "tsflannel doctor --fix".',
  }),
  'route-conflict': define({
    title: 'Foreign route has the same metric',
    severity: 'error',
    check: 'D01',
    examples: [{ dst: '10.5.2.0/24', metric: 0, count: 1 }],
    text: ({ dst, metric, count }) =>
      `Cannot add the route to ${dst}: another program has a route to it with the same metric ${metric}${andMore(count)}.`,
    fix: ({ dst, metric }) =>
      `Remove it with "ip route delete ${dst} metric ${metric}"; the agent then adds its own at once.`,
  }),
  'route-mtu': define({
    title: 'Route MTU exceeds the device MTU',
    severity: 'warning',
    check: 'D07',
    repair: 'resync',
    fixNeedsAgent: true,
    examples: [{ destinations: ['10.5.2.0/24'] as readonly string[] }],
    text: ({ destinations }) => `These routes have a larger MTU than their device: ${list(destinations)}.`,
    fix: () => 'Run "tsflannel doctor --fix" to have the agent correct them.',
  }),
  contested: define({
    title: 'Another program keeps changing routes',
    severity: 'warning',
    check: 'D01',
    examples: [{ entry: 'the route to 10.5.2.0/24', count: 1 }],
    text: ({ entry, count }) =>
      `Another program on this host keeps removing or changing ${entry}${andMore(count)}. The agent restores it each time.`,
    fix: () =>
      'Find the program with "ip monitor" (often a network manager or another agent) and configure it to leave this alone.',
  }),
  'range-in-use': define({
    title: 'A range of the cluster hides another network',
    severity: 'warning',
    check: 'D16',
    explainedBy: [
      'network-in-use',
      'named-network-conflict',
      'docker-network-overlap',
      'network-overlaps-docker',
    ],
    examples: [
      {
        range: '10.6.0.0/16',
        name: 'shop' as string | null,
        uses: ['a connection with 10.6.0.50'] as readonly string[],
      },
      { range: '10.5.0.0/16', name: null, uses: ['the route to 10.5.200.0/24 on tun0'] },
    ],
    text: ({ range, name, uses }) =>
      `The range ${range} of ${name === null ? 'the shared network' : `network ${name}`} overlaps ${list(uses)}. Other machines in that range may be unreachable from this host.`,
    fix: ({ name }, terms) => {
      if (isKubernetes(terms)) return MOVE_RANGE;
      return name === null
        ? 'If this host needs them, choose another "Network" with "tsflannel config set" on a voter.'
        : `If this host needs them, run "tsflannel network rm ${name}" on a voter, and create the network again with another --subnet.`;
    },
  }),
  'network-covered': define({
    title: 'Route covers the container network',
    severity: 'warning',
    check: 'D16',
    examples: [
      {
        dst: '10.0.0.0/8',
        via: '192.0.2.1' as string | null,
        iface: 'eth0' as string | null,
        network: '10.5.0.0/16',
      },
    ],
    text: ({ dst, via, iface, network }) =>
      `The route to ${dst}${via === null ? '' : ` via ${via}`}${iface === null ? '' : ` on ${iface}`} covers the container network ${network}.`,
    fix: () => 'Make sure that nothing behind that route has an address in the container network.',
  }),
};

function named(destinations: readonly string[]): string {
  return destinations.length === 0 ? '' : `: ${list(destinations)}`;
}

function foreignRuleFix({ family, priority, table, remedy }: ForeignRule): string {
  const find = `Find the rule with "ip -${family} rule show priority ${priority}".`;
  switch (remedy.kind) {
    case 'exempt-network':
      if (table === null)
        return `${find} Narrow it so that it does not cover ${remedy.network}, and keep its priority.`;
      return `Delete any routes within ${remedy.network} from table ${table}. Then run "ip -${family} route add throw ${remedy.network} table ${table}", now and at each boot or VPN start. The agent checks again within a minute.`;
    case 'exempt-marks':
      return `${find} Add a copy with the same priority and "fwmark 0/${remedy.mask}", then delete the original. Make the same change in the configuration that adds the rule at each boot or VPN start.`;
    case 'renumber':
      return `${find} Raise its priority above 100, but keep the order of all foreign rules, because your SSH access may depend on that order. Make the same change in the configuration that adds the rule.`;
  }
}
