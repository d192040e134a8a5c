/** Host records with one fault each, listed by the check that has to report it. */

import type { PeerStatus, Status } from '../../../../src/api/status.ts';
import { parseProblem } from '../../../../src/api/status.ts';
import type { HostRecord, Part } from '../../../../src/diagnose/doctor/host-record.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import type { Link } from '../../../../src/lib/net/link.ts';
import type { NftChain } from '../../../../src/linux/firewall/nft/nft-chains.ts';
import type { ActualRoute, ActualState } from '../../../../src/linux/kernel.ts';
import {
  address,
  chain,
  engine,
  filter,
  healthy,
  known,
  leases,
  OTHER,
  ourChains,
  probed,
  running,
  state,
  status,
  sysctls,
} from '../../../support/samples/doctor.ts';

export const stopped: HostRecord = { ...healthy, agent: { state: 'stopped' } };

type PartName = 'disk' | 'kernel' | 'firewall' | 'hostSettings' | 'engine';
type ValueOf<N extends PartName> = Extract<HostRecord[N], { readonly value: unknown }>['value'];

/** A record in which some fields of one part are replaced. */
export function withPart<N extends PartName>(
  name: N,
  change: Partial<ValueOf<N>>,
  record: HostRecord = healthy,
): HostRecord {
  const part: Part<object | null> = record[name];
  return { ...record, [name]: { value: { ...known(part), ...change } } };
}
export function withKernel(change: Partial<ActualState>, record: HostRecord = stopped): HostRecord {
  return withPart('kernel', { state: { ...state, ...change } }, record);
}
/** Docker is not running, and has left the bridge of the network `tsflannel`. */
export const dockerDown: HostRecord = {
  ...withKernel({ addresses: [...state.addresses, address('tsfl0', '10.5.1.1', 24)] }, healthy),
  engine: { value: null },
};
const bip = { subnet: toCidr('10.5.1.0/24'), file: '/etc/default/docker' };
export function withStatus(change: Partial<Status>): HostRecord {
  return { ...healthy, agent: { ...running, status: { ...status, ...change } } };
}
export function withPeer(change: Partial<PeerStatus>): HostRecord {
  return withStatus({ peers: status.peers.map((peer) => ({ ...peer, ...change })) });
}
export function withContact(change: Partial<HostRecord['contacts'][number]>): HostRecord {
  return { ...healthy, contacts: healthy.contacts.map((contact) => ({ ...contact, ...change })) };
}
/** A record in which the rules of one chain of the iptables filter table are edited. */
export function withRules(name: string, edit: (rules: readonly string[]) => readonly string[]): HostRecord {
  const { policy = '-', rules = [] } = filter[name] ?? {};
  const edited = { ...filter, [name]: { policy, rules: edit(rules) } };
  return withPart('firewall', { iptables: [{ family: 4, filter: edited, raw: {}, others: [] }] });
}
/** A record with an nftables chain of another program in the forward hook. */
export function withForeignChain(rules: readonly string[], change: Partial<NftChain> = {}): HostRecord {
  const foreign = chain('theirs', 'f', { hook: 'forward', policy: 'accept', rules, ...change });
  return withPart('firewall', { nftables: [...ourChains, foreign] });
}
function withRoutes(routeState: 'missing' | 'foreign'): HostRecord {
  const routes = running.routes.map((route) => ({ ...route, state: routeState }));
  return { ...healthy, agent: { ...running, routes } };
}
function withDevice(change: Partial<Link>, record: HostRecord = stopped): HostRecord {
  const links = state.links.map((link) => (link.kind === 'vxlan' ? { ...link, ...change } : link));
  return withKernel({ links }, record);
}
function withVariables(change: Readonly<Record<string, string>>): HostRecord {
  const { subnetFile } = healthy;
  return { ...healthy, subnetFile: { ...subnetFile, variables: { ...subnetFile.variables, ...change } } };
}
function withNetwork(
  change: Partial<(typeof engine.networks)[number]>,
  others: typeof engine.networks = [],
): HostRecord {
  return withPart('engine', {
    networks: [...others, ...engine.networks.map((one) => ({ ...one, ...change }))],
  });
}
function withCertificate(certifiedFrom: string, certifiedUntil: string): HostRecord {
  return { ...healthy, membership: Object.assign({}, healthy.membership, { certifiedFrom, certifiedUntil }) };
}

type Damage = readonly [problem: string, textPart: string, record: HostRecord];

/** A problem that the agent reports, and the check only shows. */
function reported(code: string): Damage {
  return [
    code,
    'It is so.',
    withStatus({ problems: [parseProblem({ code, severity: 'error', text: 'It is so.', fix: 'Do this.' })] }),
  ];
}

const PEER_SUBNET = toCidr('10.5.2.0/24');
const peerRoute = state.routes.find(({ dst }) => dst === PEER_SUBNET) as ActualRoute;
const staleRoute = { ...peerRoute, dst: toCidr('10.5.9.0/24') };
const foreignRoute = { ...peerRoute, protocol: 4, metric: 0, iface: 'eth1' };
const otherMac = { name: 'flannel.1', mac: '02:00:00:00:00:99', linkFile: null, macPolicy: null };
const dockerDrop = { policy: 'ACCEPT', rules: ['-A PREROUTING -d 10.5.1.2/32 ! -i docker0 -j DROP'] };
const lateJump = 'the jump to the chain TSFLANNEL-FORWARD is missing, or comes after';
const strictFilter = { 'net/ipv4/conf/all/rp_filter': '1', 'net/ipv4/conf/eth0/rp_filter': '0' };
const silentPeer = withContact({ outcome: 'silent' });
const { contacts: ahead } = withContact({ clockAheadMs: 40_000 });
const offLease = { subnets: [toCidr('172.17.0.0/16')] };
const overlappingPeers = leases.peers.map((peer) => ({ ...peer, subnet: toCidr('10.5.1.128/25') }));

export const damages: Readonly<Record<string, readonly Damage[]>> = {
  D01: [
    ['route-missing', '1 of 1 routes are not in the kernel: 10.5.2.0/24.', withRoutes('missing')],
    ['foreign-route', "override 1 of tsflannel's 1 routes: 10.5.2.0/24.", withRoutes('foreign')],
    [
      'route-missing',
      PEER_SUBNET,
      withKernel({ routes: state.routes.filter(({ dst }) => dst !== PEER_SUBNET) }),
    ],
    ['stale-route', '10.5.9.0/24', withKernel({ routes: [...state.routes, staleRoute] })],
    [
      'foreign-route',
      PEER_SUBNET,
      withPart('kernel', { used: [{ dst: PEER_SUBNET, route: foreignRoute }] }, stopped),
    ],
    reported('contested'),
  ],
  D02: [
    [
      'networkd-foreign-routes',
      'removes the routes of other programs',
      withPart(
        'hostSettings',
        { networkd: { keepsRoutes: false, keepsRules: true } },
        reported('contested')[2],
      ),
    ],
  ],
  D03: [
    ['device-mac-changed', 'flannel.1 has the MAC', withPart('hostSettings', { devices: [otherMac] })],
    [
      'network-manager-device',
      'NetworkManager manages flannel.1',
      withPart('hostSettings', { networkManager: ['flannel.1'] }),
    ],
    [
      'network-manager-docker0',
      'NetworkManager manages docker0',
      withPart('hostSettings', { networkManager: ['docker0'] }),
    ],
    [
      'device-missing',
      'flannel.1 does not exist',
      withKernel({ links: state.links.filter(({ kind }) => kind !== 'vxlan') }),
    ],
    [
      'device-changed',
      'local address or state of the device flannel.1 was changed',
      withDevice({ mtu: 1300 }),
    ],
    [
      'device-conflict',
      'flannel.1 already exists and was not created by tsflannel',
      withDevice({ alias: 'theirs' }),
    ],
  ],
  D04: [
    ['firewall-missing', 'ip tsflannel does not exist', withPart('firewall', { nftables: [] })],
    ['firewall-missing', 'has no chain prerouting', withPart('firewall', { nftables: ourChains.slice(1) })],
    [
      'firewall-missing',
      'TSFLANNEL-FORWARD of iptables does not exist',
      withRules('TSFLANNEL-FORWARD', () => []),
    ],
    ['firewall-order', lateJump, withRules('FORWARD', (rules) => rules.toReversed())],
    ['firewall-order', lateJump, withRules('DOCKER-USER', (rules) => ['-A DOCKER-USER -j RETURN', ...rules])],
    [
      'firewall-order',
      'the raw table of iptables',
      withPart('firewall', {
        iptables: [{ family: 4, filter, raw: { PREROUTING: dockerDrop }, others: [] }],
      }),
    ],
    [
      'foreign-drop',
      'iptables -t filter -A FORWARD -d 10.5.0.0/16 -j DROP',
      withRules('FORWARD', (rules) => ['-A FORWARD -d 10.5.0.0/16 -j DROP', ...rules]),
    ],
    [
      'foreign-drop',
      'nft ip theirs: ip daddr 10.0.0.0/8',
      withForeignChain(['ip daddr 10.0.0.0/8 counter packets 3 bytes 4 drop']),
    ],
    ['foreign-drop', 'chain f policy drop', withForeignChain([], { policy: 'drop' })],
    [
      'foreign-drop',
      'nft inet theirs: reject',
      withForeignChain(['ct state established,related accept', 'reject with icmpx admin-prohibited'], {
        family: 'inet',
      }),
    ],
    ['foreign-drop', 'oifname "docker0" drop', withForeignChain(['oifname "docker0" drop'])],
    [
      'foreign-drop',
      '-A FORWARD -o docker0 -j DROP',
      withRules('FORWARD', (rules) => ['-A FORWARD -o docker0 -j DROP', ...rules]),
    ],
    [
      'foreign-drop',
      'ip daddr 10.5.0.0/16 drop',
      withForeignChain(['ip daddr 10.5.0.0/16 drop'], { hook: 'postrouting' }),
    ],
    [
      'foreign-drop',
      '-P FORWARD DROP',
      withPart('firewall', {
        iptables: [
          {
            family: 4,
            filter,
            raw: {},
            others: [{ table: 'filter', chains: { FORWARD: { policy: 'DROP', rules: [] } } }],
          },
        ],
      }),
    ],
    [
      'foreign-drop-possible',
      'unless an earlier rule accepts them',
      withForeignChain(['ip saddr @hosts accept', 'drop'], { family: 'inet' }),
    ],
    ['forwarding-limited', 'drops pings', withForeignChain(['ip protocol icmp drop'])],
    reported('docker-nftables-drops'),
  ],
  D05: [
    [
      'direct-dead',
      'host-b carries no container traffic, although that host is on the same L2 (no answer)',
      withPeer({ path: 'vxlan', direct: probed('dead', 'no answer') }),
    ],
  ],
  D06: [
    [
      'vxlan-dead',
      'The tunnel to host-b carries no packets (no answer)',
      withPeer({ vxlan: probed('dead', 'no answer') }),
    ],
    reported('checksum-offload-broken'),
  ],
  D07: [
    [
      'subnet-file-mtu',
      'an MTU of 9000, but with the MTU of eth0 it should be 1500',
      withVariables({ FLANNEL_MTU: '9000' }),
    ],
    [
      'mtu-too-long',
      'containers on docker0',
      withPart('kernel', { ports: [{ bridge: 'docker0', name: 'v', mtu: 9000 }] }),
    ],
    [
      'mtu-too-long',
      'the Docker network bridge',
      withNetwork({ options: { 'com.docker.network.driver.mtu': '9000' } }),
    ],
    [
      'route-mtu',
      PEER_SUBNET,
      withKernel({ routes: state.routes.map((route) => ({ ...route, mtu: 9000 })) }, healthy),
    ],
  ],
  D08: [
    [
      'strict-reverse-path',
      'net.ipv4.conf.all.rp_filter is 1',
      withPart('hostSettings', { sysctls: { ...sysctls, ...strictFilter } }),
    ],
  ],
  D09: [
    [
      'forwarding-off',
      'net.ipv4.ip_forward is 0',
      withPart('hostSettings', { sysctls: { ...sysctls, 'net/ipv4/ip_forward': '0' } }),
    ],
  ],
  D10: [reported('udp-blocked')],
  D11: [
    [
      'tcp-blocked',
      'TCP port 6473 is blocked between this host and host-2 (10.0.0.12), although that host is up',
      silentPeer,
    ],
    ['host-unreached', 'No response from TCP port 6473', { ...stopped, contacts: silentPeer.contacts }],
    ['agent-down', 'No agent listens', withContact({ outcome: 'refused' })],
    [
      'host-firewall-closed',
      'ufw is active',
      withPart('hostSettings', {
        closedPorts: [
          {
            obstacle: { kind: 'ufw', isDenied: false },
            openings: [{ iface: 'eth0', from: null, ports: [{ protocol: 'tcp', port: 6473 }] }],
            isClosedToAll: true,
          },
        ],
      }),
    ],
  ],
  D12: [
    ['clock-skew', 'The clock of host-2 is 2 h behind', withContact({ clockAheadMs: -7_200_000 })],
    [
      'clock-skew',
      'this host differs from those of all other hosts by 40 s',
      { ...healthy, contacts: [...ahead, ...ahead] },
    ],
    ['clock-skew', 'before its certificate was issued', { ...healthy, takenAt: '1970-01-01T00:01:00.000Z' }],
  ],
  D13: [
    ['data-dir-open', 'mode 755', withPart('disk', { mode: 0o755 })],
    ['data-dir-open', 'owner 1000', withPart('disk', { uid: 1000 })],
    ['disk-read-only', 'read-only', withPart('disk', { readOnly: true })],
    ['disk-full', '10 MiB', withPart('disk', { freeBytes: 10 << 20 })],
  ],
  D14: [
    ['docker-pool-overlap', '10.0.0.0/8', withPart('engine', { addressPools: [toCidr('10.0.0.0/8')] })],
    [
      'docker-network-overlap',
      'shop',
      withNetwork(
        { id: '2', name: 'shop', subnets: [toCidr('10.5.7.0/24')], containers: [] },
        engine.networks,
      ),
    ],
  ],
  D15: [
    ['docker0-outside-lease', 'on docker0', withNetwork(offLease)],
    ['docker-not-on-lease', 'No Docker network', withNetwork({ ...offLease, containers: [] })],
    [
      'docker-object-unreadable',
      'container proxy (not JSON)',
      withPart('engine', { unreadable: [{ kind: 'container', name: 'proxy', reason: 'not JSON' }] }),
    ],
    ['docker-bip-taken', 'Docker cannot start: /etc/default/docker sets --bip', { ...dockerDown, bip }],
    ['docker-bip-taken', 'will fail at its next start', { ...withNetwork({ name: 'tsflannel' }), bip }],
    ['docker-unreadable', 'it hangs', { ...healthy, engine: { unknown: 'it hangs' } }],
  ],
  D16: [
    [
      'subnet-twice',
      'both hold the subnet 10.5.1.0/24',
      { ...healthy, snapshot: { ...leases, peers: overlappingPeers } },
    ],
    [
      'subnet-file-missing',
      '/run/flannel/subnet.env',
      { ...healthy, subnetFile: { ...healthy.subnetFile, exists: false, variables: {} } },
    ],
    ['subnet-file-other', 'names 10.5.8.1/24', withVariables({ FLANNEL_SUBNET: '10.5.8.1/24' })],
    [
      'network-in-use',
      '10.5.77.1/24 on eth1',
      withKernel({ addresses: [...state.addresses, address('eth1', '10.5.77.1', 24)] }, healthy),
    ],
  ],
  D17: [
    [
      'membership-unfinished',
      '"tsflannel join" was started',
      { ...stopped, membership: { state: 'unfinished', command: 'join' } },
    ],
    [
      'membership-unreadable',
      'It is damaged.',
      { ...stopped, membership: { state: 'unreadable', reason: 'It is damaged.' } },
    ],
    ['agent-directory-differs', 'An agent runs', { ...healthy, membership: { state: 'none', nodeId: null } }],
    [
      'agent-directory-differs',
      'An agent runs',
      { ...stopped, isKernelLocked: true, membership: { state: 'none', nodeId: null } },
    ],
    [
      'left-behind',
      'device flannel.1, firewall rules',
      { ...stopped, membership: { state: 'none', nodeId: null } },
    ],
    [
      'left-behind',
      'device flannel.1 of an earlier membership',
      withDevice({ alias: `tsflannel:${OTHER}` }, healthy),
    ],
  ],
  D18: [reported('no-quorum'), reported('voter-missing')],
  D19: [
    ['voters-even', 'has 4 voters', withStatus({ raft: { ...status.raft, voters: 4 } })],
    ['voter-alone', 'Only one of 3 hosts is a voter', withStatus({ raft: { ...status.raft, voters: 1 } })],
  ],
  D20: [
    ['certificate-old', 'expires in 7 days', withCertificate('2025-12-01T12:00Z', '2026-12-01T12:00Z')],
    ['certificate-old', 'expired 4 days ago', withCertificate('2026-11-01T12:00Z', '2026-11-20T12:00Z')],
  ],
  D21: [
    ['version-skew', 'The running agent has version 1.0.0', { ...healthy, version: '1.1.0' }],
    reported('older-hosts'),
  ],
  D22: [reported('peer-down')],
  D23: [
    ['agent-not-running', 'No agent is running', stopped],
    [
      'agent-silent',
      'It says nothing.',
      { ...healthy, agent: { state: 'silent', reason: 'It says nothing.' } },
    ],
    reported('something-new'),
    reported('port-unavailable'),
  ],
  D24: [reported('names-resolver-closed')],
  D25: [
    [
      'conntrack-nearly-full',
      'at least 80 % full',
      { ...healthy, conntrack: { entries: 800, limit: 1_000 } },
    ],
    ['conntrack-full', 'is full (1000 entries)', { ...healthy, conntrack: { entries: 990, limit: 1_000 } }],
  ],
};

/** The first record in `damages` that has this problem. */
export function damaged(problem: string): HostRecord {
  const found = Object.values(damages)
    .flat()
    .find(([code]) => code === problem);
  if (found === undefined) throw new Error(`no record has the problem ${problem}`);
  return found[2];
}
