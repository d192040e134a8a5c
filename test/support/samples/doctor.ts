/** The record of a healthy host with one peer on its L2. A test changes the fields that it is about. */

import type { PathStatus, Status } from '../../../src/api/status.ts';
import type { LeaseSnapshot } from '../../../src/cluster/state/leases/lease.ts';
import type { NodeId } from '../../../src/cluster/state/members/node-id.ts';
import type { NetworkConfig } from '../../../src/config/network-config.ts';
import type { HostInterface } from '../../../src/dataplane/interface/interface-selection.ts';
import { renderKernel } from '../../../src/dataplane/render.ts';
import type { HostRecord, IptablesChain } from '../../../src/diagnose/doctor/host-record.ts';
import { buildStatus } from '../../../src/diagnose/status/health.ts';
import { cidrBase, cidrFamily, cidrLength, toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import type { Link } from '../../../src/lib/net/link.ts';
import { localMac } from '../../../src/lib/net/mac.ts';
import type { NftChain } from '../../../src/linux/firewall/nft/nft-chains.ts';
import type { ActualState } from '../../../src/linux/kernel.ts';
import { aliasOf, ROUTE_PROTOCOL } from '../../../src/linux/ownership.ts';
import type { EngineState } from '../../../src/runtime/engine/engine.ts';
import { networkConfig, nodeIdOf, snapshot } from './leases.ts';
import { healthy as agentFacts, peer } from './status.ts';

export const OWN: NodeId = nodeIdOf(1);
export const OTHER: NodeId = nodeIdOf(2);
const host: HostInterface = {
  iface: 'eth0',
  index: 2,
  address: toIp('10.0.0.11'),
  address6: null,
  mtu: 1500,
};
export const leases: LeaseSnapshot<NetworkConfig> = snapshot(
  networkConfig({ Type: 'host-gw' }),
  { number: 1, address: '10.0.0.11' },
  [
    { number: 1, address: '10.0.0.11' },
    { number: 2, address: '10.0.0.12' },
  ],
);

const wanted = renderKernel({
  snapshot: leases,
  host,
  paths: new Map([[toCidr('10.5.2.0/24'), { kind: 'direct' as const, mtus: { direct: 1500, vxlan: 1450 } }]]),
});

export function link(name: string, of: Partial<Link> = {}): Link {
  const nic = { kind: null, alias: null, mac: null, mtu: 1500, master: null, vxlan: null };
  const plain = { ...nic, up: true, loopback: false };
  return { ...plain, index: name.length, name, ...of };
}

/** What the agent of this host puts into the kernel. */
export const state: ActualState = {
  links: [
    link('eth0', { index: 2, mac: localMac(new Uint8Array(6)) }),
    link('docker0', { kind: 'bridge' }),
    ...wanted.devices.map(({ name, mac, mtu, vni, port, local, learning, gbp }) =>
      link(name, {
        kind: 'vxlan',
        alias: aliasOf(OWN),
        mac,
        mtu,
        vxlan: { vni, port, local, learning, gbp, lower: null, plain: true },
      }),
    ),
  ],
  addresses: [
    address('eth0', '10.0.0.11', 24),
    address('docker0', '10.5.1.1', 24),
    ...wanted.addresses.map(({ iface, address: cidr }) => address(iface, cidrBase(cidr), cidrLength(cidr))),
  ],
  routes: wanted.routes.map((route) => ({ ...route, protocol: ROUTE_PROTOCOL, plain: true })),
  rules: wanted.rules.map((rule) => ({ ...rule, protocol: ROUTE_PROTOCOL, plain: true })),
  broadcasts: [],
  neighbours: wanted.neighbours,
  fdb: wanted.fdb,
};

export function address(iface: string, ip: string, prefixLength: number): ActualState['addresses'][number] {
  return {
    iface,
    ip: toIp(ip),
    prefixLength,
    label: iface,
    metric: 0,
    scope: 'global',
    permanent: true,
    deprecated: false,
    temporary: false,
    tentative: false,
  };
}

export function chain(table: string, name: string, of: Partial<NftChain> = {}): NftChain {
  return { family: 'ip', table, name, hook: null, policy: null, rules: [], ...of };
}

const other = { ...peer, id: OTHER, subnet: toCidr('10.5.2.0/24') };
export const status: Status = buildStatus({
  ...agentFacts,
  node: { ...agentFacts.node, id: OWN },
  lease: { subnet: toCidr('10.5.1.0/24'), ipv6Subnet: null, mtu: 1500, expiresAt: null },
  peers: [{ ...other, direct: probed('proven'), vxlan: probed('proven') }],
});

export function probed(found: 'proven' | 'dead' | 'unknown', reason: string | null = null): PathStatus {
  return { state: found, rttMs: null, loss: null, mtu: null, reason };
}

export const running: HostRecord['agent'] & { state: 'running' } = {
  state: 'running',
  version: '1.0.0',
  status,
  routes: [
    {
      dst: '10.5.2.0/24',
      via: '10.0.0.12',
      dev: 'eth0',
      state: 'installed',
      owner: 'tsflannel',
      peer: 'host-b',
    },
  ],
  members: [1, 2, 3].map((number) => ({
    id: nodeIdOf(number),
    name: `host-${number}`,
    publicIp: `10.0.0.1${number}`,
    role: 'voter',
    leader: number === 1,
    lastContactMs: 1,
    matchIndex: 1,
  })),
  leases: [],
};

export const engine: EngineState = {
  version: '28.2.1',
  apiVersion: '1.49',
  firewallBackend: 'iptables',
  addressPools: [toCidr('172.20.0.0/16')],
  stranded: [],
  unreadable: [],
  networks: [
    {
      id: 'id1',
      name: 'bridge',
      driver: 'bridge',
      device: 'docker0',
      subnets: [toCidr('10.5.1.0/24')],
      ipv6: false,
      options: {},
      labels: {},
      containers: ['web'],
    },
  ],
};

const forward = [
  '-A TSFLANNEL-FORWARD -s 10.5.0.0/16 -d 10.5.1.0/24 -j ACCEPT',
  '-A TSFLANNEL-FORWARD -s 10.5.1.0/24 -d 10.5.0.0/16 -j ACCEPT',
];
export const filter: Readonly<Record<string, IptablesChain>> = {
  FORWARD: { policy: 'DROP', rules: ['-A FORWARD -j DOCKER-USER', '-A FORWARD -j DOCKER-FORWARD'] },
  'DOCKER-USER': { policy: '-', rules: ['-A DOCKER-USER -j TSFLANNEL-FORWARD'] },
  'DOCKER-FORWARD': { policy: '-', rules: [] },
  'TSFLANNEL-FORWARD': { policy: '-', rules: forward },
};
export const ourChains: readonly NftChain[] = ['prerouting', 'postrouting'].map((hook) =>
  chain('tsflannel', `tsf-${hook}`, { hook, policy: 'accept' }),
);

export const sysctls: Readonly<Record<string, string>> = {
  'net/ipv4/ip_forward': '1',
  'net/ipv4/conf/all/rp_filter': '0',
  'net/ipv4/conf/eth0/rp_filter': '2',
  'net/ipv4/conf/eth0/forwarding': '1',
  'net/ipv4/conf/flannel.1/forwarding': '1',
};

export const healthy: HostRecord = {
  takenAt: '2026-11-24T12:00:00.000Z',
  version: '1.0.0',
  dataDir: '/var/lib/tsflannel',
  runDir: '/run/tsflannel',
  agent: running,
  options: { port: 6473, ipMasq: false, forwardRules: true },
  disk: { value: { mode: 0o700, uid: 0, readOnly: false, freeBytes: 2 ** 33, sizeBytes: 2 ** 36 } },
  membership: {
    state: 'member',
    nodeId: OWN,
    clusterId: 'c1',
    epoch: 1,
    certifiedFrom: '2026-11-01T12:00:00.000Z',
    certifiedUntil: '2027-11-01T12:00:00.000Z',
  },
  snapshot: leases,
  subnetFile: {
    path: '/run/flannel/subnet.env',
    exists: true,
    variables: {
      FLANNEL_NETWORK: '10.5.0.0/16',
      FLANNEL_SUBNET: '10.5.1.1/24',
      FLANNEL_MTU: '1500',
      FLANNEL_IPMASQ: 'false',
    },
  },
  interface: { value: { host, publicIp: toIp('10.0.0.11'), publicIpv6: null } },
  kernel: {
    value: {
      state,
      foreign: [],
      used: state.routes
        .filter(({ dst, type }) => type === 'unicast' && cidrFamily(dst) === 4 && cidrLength(dst) === 24)
        .map((route) => ({ dst: route.dst, route })),
      ports: [{ bridge: 'docker0', name: 'veth1', mtu: 1500 }],
      checksumOffload: [{ device: 'flannel.1', on: true }],
    },
  },
  firewall: { value: { iptables: [{ family: 4, filter, raw: {}, others: [] }], nftables: ourChains } },
  conntrack: { entries: 799, limit: 1_000 },
  hostSettings: {
    value: {
      networkd: { keepsRoutes: true, keepsRules: true },
      networkManager: [],
      devices: [{ name: 'flannel.1', mac: wanted.devices[0]?.mac ?? null, linkFile: null, macPolicy: null }],
      sysctls,
      firewalls: [],
      closedPorts: [],
    },
  },
  engine: { value: engine },
  contacts: [
    {
      nodeId: OTHER,
      name: 'host-2',
      ip: toIp('10.0.0.12'),
      port: 6473,
      outcome: 'answered',
      clockAheadMs: 3,
    },
  ],
};

/** The value of a part that is known. */
export function known<T>(part: { readonly value: T } | { readonly unknown: string }): T {
  if ('unknown' in part) throw new Error(part.unknown);
  return part.value;
}
