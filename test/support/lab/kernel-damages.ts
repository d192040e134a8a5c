/**
 * The kinds of damage that other programs do to the data plane of a host. Some are operations, which the test's own process
 * applies, so that the time of the damage is known exactly. The others are commands of a user.
 */

import { cidrFamily } from '../../../src/lib/net/cidr.ts';
import { FAMILIES, type Family, ipFamily } from '../../../src/lib/net/ip.ts';
import type { DesiredState, Route, VxlanDevice } from '../../../src/linux/desired-state.ts';
import type { ActualState, Op } from '../../../src/linux/kernel.ts';
import { aliasOf, isOurRoute, MAIN_TABLE } from '../../../src/linux/ownership.ts';
import { addressOf, deviceName } from '../samples/dual-stack.ts';
import { mac, NODE_ID } from '../samples/kernel.ts';
import { ETH0_UP } from './kernel-hosts.ts';

export interface Damage {
  readonly what: string;
  readonly ops?: (desired: DesiredState, actual: ActualState) => readonly Op[];
  /** Command lines for `ip`. */
  readonly commands?: readonly string[];
}

/** Routes of others that resemble ours, and must be left alone. */
export const FOREIGN_ROUTES: readonly string[] = [
  'route add 203.0.113.0/24 dev other0 proto static',
  'route add 10.5.2.0/24 dev other0 proto bgp metric 9000',
  'route add 198.51.100.0/24 dev other0 proto 139 metric 77',
  'route add 2001:db8::/48 dev other0 proto static',
];

function first<T>(entries: readonly T[], is: (entry: T) => boolean): T {
  const found = entries.find(is);
  if (found === undefined) throw new Error('there is none to damage');
  return found;
}

type Place = Pick<Route, 'dst' | 'iface' | 'table'>;

function damagesOf(family: Family): readonly Damage[] {
  const name = deviceName(family);
  const inFamily = ({ dst }: Place): boolean => cidrFamily(dst) === family;
  const isDirect = (route: Place): boolean =>
    inFamily(route) && route.table === MAIN_TABLE && route.iface === 'eth0';
  const onDevice = ({ iface }: { readonly iface: string | null }): boolean => iface === name;
  const deleteRoute = ({ routes }: ActualState, is: (route: Place) => boolean): Op => ({
    kind: 'route-delete',
    route: first(routes, is),
  });
  const changeDevice = ({ devices }: DesiredState, change: Partial<VxlanDevice>): Op => ({
    kind: 'device-change',
    device: { ...first(devices, (device) => device.name === name), ...change },
    alias: aliasOf(NODE_ID),
    setMac: 'mac' in change,
  });
  const operations: Record<string, (desired: DesiredState, actual: ActualState) => Op | readonly Op[]> = {
    'all our routes are deleted': (_, { routes }) =>
      routes
        .filter((route) => isOurRoute(route) && inFamily(route))
        .map((route) => ({ kind: 'route-delete', route })),
    'a direct route is deleted': (_, actual) => deleteRoute(actual, isDirect),
    'a tunnelled route is deleted': (_, actual) =>
      deleteRoute(actual, (route) => onDevice(route) && route.table === MAIN_TABLE),
    'a probe route is deleted': (_, actual) =>
      deleteRoute(actual, (route) => inFamily(route) && route.table !== MAIN_TABLE),
    'a direct route is led elsewhere': ({ routes }) => ({
      kind: 'route-replace',
      route: { ...first(routes, isDirect), via: addressOf(family, 99) },
    }),
    'a rule is deleted': (_, { rules }) => ({
      kind: 'rule-delete',
      rule: first(rules, (rule) => rule.family === family),
    }),
    'the device is deleted': () => ({ kind: 'device-delete', name }),
    'the MAC of the device is changed': (desired) => changeDevice(desired, { mac: mac(99) }),
    'the MTU of the device is changed': (desired) => changeDevice(desired, { mtu: 1300 }),
    'learning is switched on': (desired) => changeDevice(desired, { learning: true }),
    'the local address of the device is changed': (desired) =>
      changeDevice(desired, { local: addressOf(family, 77) }),
    'the address of the device is deleted': (_, { addresses }) => ({
      kind: 'address-delete',
      address: first(
        addresses,
        (one) => onDevice(one) && ipFamily(one.ip) === family && one.scope === 'global',
      ),
    }),
    'a neighbour is deleted': ({ neighbours }) => ({
      kind: 'neighbour-delete',
      neighbour: first(neighbours, onDevice),
    }),
    'a neighbour gets another MAC': ({ neighbours }) => ({
      kind: 'neighbour-set',
      neighbour: { ...first(neighbours, onDevice), mac: mac(99) },
    }),
    'an FDB entry is deleted': ({ fdb }) => ({ kind: 'fdb-delete', entry: first(fdb, onDevice) }),
    'an FDB entry leads elsewhere': ({ fdb }) => ({
      kind: 'fdb-set',
      entry: { ...first(fdb, onDevice), dst: addressOf(family, 99) },
    }),
  };
  const commands = {
    'routes of our protocol are flushed': [`-${family} route flush proto 139 metric 6473`],
    'neighbours are flushed': [`-${family} neigh flush dev ${name} nud permanent`],
    'the device is set down': [`link set ${name} down`],
    'the device is set down and up': [`link set ${name} down`, `link set ${name} up`],
    'the device is renamed': [`link set ${name} name renamed0`],
  };
  const byOperation = Object.entries(operations).map(
    ([what, make]): Damage => ({ what, ops: (desired, actual) => [make(desired, actual)].flat() }),
  );
  const byCommand = Object.entries(commands).map(([what, lines]): Damage => ({ what, commands: lines }));
  return [...byOperation, ...byCommand].map((damage) => ({
    ...damage,
    what: `IPv${family}: ${damage.what}`,
  }));
}

export const damages: readonly Damage[] = [
  ...FAMILIES.flatMap(damagesOf),
  { what: 'the interface goes down and up', commands: ['link set eth0 down', ...ETH0_UP.slice(1)] },
  {
    what: 'the interface is deleted and made again',
    commands: ['link delete eth0', 'link add eth0 type veth peer name peer0', ...ETH0_UP],
  },
  {
    what: 'the interface loses and gets its addresses',
    commands: ['address flush dev eth0', ...ETH0_UP.slice(0, 2)],
  },
  {
    what: 'a DHCP client gets another address and then the old one',
    commands: [
      'address delete 10.99.1.11/24 dev eth0',
      'address add 10.99.1.200/24 dev eth0 valid_lft 600 preferred_lft 600',
      'address delete 10.99.1.200/24 dev eth0',
      'address add 10.99.1.11/24 dev eth0 valid_lft 600 preferred_lft 600',
    ],
  },
  {
    what: 'the main table is flushed',
    commands: [
      '-4 route flush table main',
      'route add 10.99.1.0/24 dev eth0 proto kernel scope link src 10.99.1.11',
      ...FOREIGN_ROUTES.slice(0, 3),
    ],
  },
];
