/** Changes to a host, as shell scripts with the variables of `shellOf`. */
import type { Path } from './pair.ts';

export interface Change {
  readonly name: string;
  readonly apply: string;
  /** Left out where the agent has to undo the change. */
  readonly undo?: string;
}

export interface Fault extends Change {
  /** The paths on which containers stay cut off until the undo. */
  readonly cuts: readonly Path[];
  /** Set if the regular suite has it too. */
  readonly isRegular?: true;
}

const BOTH: readonly Path[] = ['direct', 'vxlan'];
const DEFAULT_ROUTE = 'ip route replace default via $ROUTER';

function linkDown(name: string, device: string): Change {
  return { name: `${name} down`, apply: `ip link set ${device} down`, undo: `ip link set ${device} up` };
}

function added(name: string, object: string, words: string): Change {
  return { name, apply: `ip ${object} add ${words}`, undo: `ip ${object} delete ${words}` };
}

function deleted(name: string, object: string, words: string): Change {
  return { name, apply: `ip ${object} delete ${words}`, undo: `ip ${object} replace ${words}` };
}

function sysctl(key: string, wrong: number, right: number): Change {
  const write = (value: number): string => `echo ${value} >/proc/sys/net/ipv4/${key}`;
  return { name: `${key}=${wrong}`, apply: write(wrong), undo: write(right) };
}

function nft(hook: string, rule: string): Change {
  const table = `table inet admin_${hook}`;
  return {
    name: `nft ${hook}: ${rule}`,
    apply: `nft "add ${table} { chain rules { type filter hook ${hook} priority 0; ${rule}; }; }"`,
    undo: `nft delete ${table}`,
  };
}

function iptables(table: string, rule: string): Change {
  const command = (verb: string): string => `iptables -t ${table} ${verb} ${rule}`;
  return { name: `iptables ${table} ${rule}`, apply: command('-I'), undo: command('-D') };
}

function together(...changes: readonly Change[]): Change {
  return {
    name: changes.map(({ name }) => name).join(' + '),
    apply: changes.map(({ apply }) => apply).join('\n'),
    undo: changes.flatMap(({ undo }) => undo ?? []).join('\n'),
  };
}

/** The kernel removes the default route with the uplink's state or address. */
function restoringDefaultRoute(change: Change): Change {
  return { ...change, undo: `${change.undo}; ${DEFAULT_ROUTE}` };
}

const TUNNEL_DELETED: Change = { name: 'tunnel deleted', apply: 'ip link delete flannel.1' };
const TUNNEL_PORT_CLOSED = nft('input', 'udp dport 8472 drop');
const UPLINK_NOT_FORWARDING = sysctl('conf/eth0/forwarding', 0, 1);
const BRIDGE_ROUTE_DELETED = deleted('bridge route deleted', 'route', '$SUBNET dev docker0 proto kernel');
const BRIDGE_NOT_FORWARDING = sysctl('conf/docker0/forwarding', 0, 1);
const DROP_AFTER_ROUTING = nft('postrouting', 'oifname docker0 drop');

/** Faults that probes pass, one for each check that finds such faults. */
export const BEHIND_PROBES: readonly Change[] = [
  BRIDGE_ROUTE_DELETED,
  BRIDGE_NOT_FORWARDING,
  DROP_AFTER_ROUTING,
  linkDown('veth', '$VETH'),
];

const LINKS: readonly Fault[] = [
  { ...restoringDefaultRoute(linkDown('uplink', 'eth0')), cuts: BOTH },
  { name: 'tunnel down', apply: 'ip link set flannel.1 down', cuts: [] },
  { ...TUNNEL_DELETED, cuts: [] },
  { name: 'tunnel MAC changed', apply: 'ip link set flannel.1 address 02:00:00:00:00:99', cuts: [] },
  { ...linkDown('bridge', 'docker0'), cuts: BOTH },
  {
    name: 'bridge deleted',
    apply: 'ip link delete docker0',
    undo: 'ip link add docker0 up type bridge; ip address add $GATEWAY dev docker0; ip link set $VETH master docker0',
    cuts: BOTH,
  },
  { ...linkDown('named bridge', '$SHOP_BRIDGE'), cuts: BOTH },
  { ...linkDown('veth', '$VETH'), cuts: BOTH },
  {
    name: 'veth detached',
    apply: 'ip link set $VETH nomaster',
    undo: 'ip link set $VETH master docker0',
    cuts: BOTH,
  },
];

const ADDRESSES: readonly Fault[] = [
  { ...restoringDefaultRoute(deleted('uplink address deleted', 'address', '$ADDRESS dev eth0')), cuts: BOTH },
  { name: 'tunnel address deleted', apply: 'ip -4 address flush dev flannel.1', cuts: [] },
  { name: 'tunnel neighbours deleted', apply: 'ip neighbour flush dev flannel.1 nud all', cuts: [] },
  { ...deleted('bridge address deleted', 'address', '$GATEWAY dev docker0'), cuts: BOTH },
];

const ROUTES: readonly Fault[] = [
  { name: 'routes to peers deleted', apply: 'ip route flush proto 139', cuts: [], isRegular: true },
  { name: 'default route deleted', apply: 'ip route delete default', undo: DEFAULT_ROUTE, cuts: ['vxlan'] },
  { ...added("blackhole for the peer's address", 'route', 'blackhole $PEER'), cuts: BOTH },
  {
    name: "blackhole for the peer's subnet",
    apply: 'ip route prepend blackhole $PEER_SUBNET',
    undo: 'ip route delete blackhole $PEER_SUBNET',
    cuts: BOTH,
  },
  { ...BRIDGE_ROUTE_DELETED, cuts: BOTH },
  {
    ...deleted(
      'named bridge route deleted',
      'route',
      '$SHOP_RANGE dev $SHOP_BRIDGE proto kernel src $SHOP_GATEWAY',
    ),
    cuts: BOTH,
  },
  { ...added('own subnet routed away', 'route', '$(dirname $SUBNET)/25 via $ROUTER'), cuts: BOTH },
  { ...added("rule against the peer's subnet", 'rule', 'to $PEER_SUBNET prohibit priority 5'), cuts: BOTH },
  { ...added('rule against the bridge', 'rule', 'iif docker0 prohibit priority 5'), cuts: BOTH },
  { ...added('rule against the uplink', 'rule', 'iif eth0 prohibit priority 5'), cuts: ['direct'] },
];

const SYSCTLS: readonly Fault[] = [
  { name: 'ip_forward=0', apply: 'echo 0 >/proc/sys/net/ipv4/ip_forward', cuts: [], isRegular: true },
  { ...UPLINK_NOT_FORWARDING, cuts: ['direct'], isRegular: true },
  { ...sysctl('conf/flannel.1/forwarding', 0, 1), cuts: ['vxlan'] },
  { ...BRIDGE_NOT_FORWARDING, cuts: BOTH },
  { ...sysctl('conf/$SHOP_BRIDGE/forwarding', 0, 1), cuts: BOTH },
  { ...sysctl('conf/$SHOP_BRIDGE/proxy_arp', 0, 1), cuts: [] },
  { ...sysctl('conf/all/rp_filter', 1, 0), cuts: [] },
];

const FIREWALL: readonly Fault[] = [
  { name: "tsflannel's table deleted", apply: 'nft delete table ip tsflannel', cuts: [] },
  { name: "tsflannel's chain flushed", apply: 'iptables -F TSFLANNEL-FORWARD', cuts: [] },
  { ...nft('prerouting', 'iifname docker0 drop'), cuts: BOTH },
  { ...TUNNEL_PORT_CLOSED, cuts: ['vxlan'] },
  { ...nft('forward', 'drop'), cuts: BOTH },
  { ...nft('forward', 'iifname eth0 drop'), cuts: ['direct'] },
  { ...nft('forward', 'oifname flannel.1 drop'), cuts: ['vxlan'] },
  { ...nft('forward', 'ct state established drop'), cuts: BOTH },
  { ...nft('output', 'udp dport 8472 drop'), cuts: ['vxlan'] },
  { ...DROP_AFTER_ROUTING, cuts: BOTH },
  { ...iptables('raw', 'PREROUTING -i docker0 -j DROP'), cuts: BOTH },
  { ...iptables('filter', 'DOCKER-USER -j DROP'), cuts: [] },
  { ...iptables('filter', 'FORWARD -j DROP'), cuts: BOTH },
  { ...iptables('mangle', 'POSTROUTING -o $SHOP_BRIDGE -j DROP'), cuts: BOTH },
];

const PAIRS: readonly Fault[] = [
  { ...together(TUNNEL_DELETED, BRIDGE_ROUTE_DELETED), cuts: BOTH },
  { ...together(TUNNEL_PORT_CLOSED, UPLINK_NOT_FORWARDING), cuts: BOTH },
  { ...together(nft('input', 'th dport 6473 drop'), BRIDGE_NOT_FORWARDING), cuts: BOTH },
  { ...together(sysctl('icmp_echo_ignore_all', 1, 0), TUNNEL_PORT_CLOSED), cuts: ['vxlan'] },
  {
    ...together(nft('prerouting', 'iifname eth0 ip saddr $PEER_SUBNET drop'), TUNNEL_PORT_CLOSED),
    cuts: BOTH,
  },
];

export const FAULTS: readonly Fault[] = [LINKS, ADDRESSES, ROUTES, SYSCTLS, FIREWALL, PAIRS].flat();

/** Changes that resemble faults, but are not on the way of the cluster's packets. */
export const HARMLESS: Change = together(
  sysctl('conf/eth1/forwarding', 0, 1),
  added('a foreign bridge that is down', 'link', 'virbr0 type bridge'),
  sysctl('conf/lo/forwarding', 0, 1),
  added('a second address', 'address', '192.0.2.7/32 dev eth0'),
  added('a blackhole for another range', 'route', 'blackhole 203.0.113.0/24'),
  added('a rule for the management network', 'rule', 'iif eth1 prohibit priority 5'),
  nft('input', 'tcp dport 23 drop'),
  nft('forward', 'ct state invalid drop'),
  nft('postrouting', 'oifname eth1 ip saddr $SUBNET drop'),
  iptables('filter', 'DOCKER-USER -s 203.0.113.9 -j DROP'),
);
