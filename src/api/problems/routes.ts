/** Problems of this host's routes. */

import { andMore, define, list, plural } from './definition.ts';

/** `destinations` may be empty: `status` only counts routes, and `doctor` names them. */
const ROUTES = { count: 1, desired: 4, destinations: ['10.5.2.0/24'] as readonly string[] };

export const ROUTE_PROBLEMS = {
  'foreign-route': define({
    title: "Foreign route overrides tsflannel's",
    severity: 'error',
    check: 'D01',
    examples: [ROUTES],
    text: ({ count, desired, destinations }) =>
      `Routes of other programs override ${count} of tsflannel's ${desired} routes${named(destinations)}.`,
    fix: () => 'Find them with "tsflannel routes" and remove them; the agent then adds its own at once.',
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
    fix: ({ name }) =>
      name === null
        ? 'If this host needs them, choose another "Network" with "tsflannel config set" on a voter.'
        : `If this host needs them, run "tsflannel network rm ${name}" on a voter, and create the network again with another --subnet.`,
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
