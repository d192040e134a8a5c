/** From a host's leases and firewall rules to the warning and its commands. The host has 10.77.0.11/24 on eth0. */
import { readFileSync } from 'node:fs';
import { describe, expect, test } from 'vitest';
import type { Problem } from '../../../../src/api/status.ts';
import type { LeaseSnapshot } from '../../../../src/cluster/state/leases/lease.ts';
import type { NetworkConfig } from '../../../../src/config/network-config.ts';
import type { HostInterface } from '../../../../src/dataplane/interface/interface-selection.ts';
import { checkFirewall } from '../../../../src/diagnose/host/checks.ts';
import { inboundTrafficOf, withAwaitedHosts } from '../../../../src/diagnose/host/inbound-traffic.ts';
import { type FirewallReader, readClosedPorts } from '../../../../src/diagnose/host/read-closed-ports.ts';
import { EXIT, TsflannelError } from '../../../../src/lib/errors.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { HostFiles } from '../../../../src/linux/foreign-files.ts';
import { FileTree } from '../../../support/file-tree.ts';
import { networkConfig, nodeIdOf, snapshot } from '../../../support/samples/leases.ts';
import { parseRuleset } from '../../../support/samples/parse-ruleset.ts';

const OWN = { number: 1, address: '10.77.0.11' };
const NEAR = '10.77.0.12';
const FAR = '10.88.0.13';
const HOST: HostInterface = {
  iface: 'eth0',
  index: 2,
  address: toIp(OWN.address),
  address6: null,
  mtu: 1500,
};
const OPEN = ['tcp dport 6473 accept', 'udp dport 6473 accept', 'udp dport 8472 accept'];

/** The options of firewall-cmd that open the three ports to one source. */
function richRules(source: string): string {
  return ['6473 protocol=tcp', '6473 protocol=udp', '8472 protocol=udp']
    .map((port) => `--add-rich-rule='rule family=ipv4 source address=${source} port port=${port} accept'`)
    .join(' ');
}

interface Case {
  readonly nft?: string;
  readonly iptables?: string;
  readonly peers?: readonly string[];
  readonly expected?: readonly string[];
  readonly awaited?: readonly string[];
  readonly leases?: (usual: LeaseSnapshot<NetworkConfig>) => LeaseSnapshot<NetworkConfig>;
  readonly host?: Partial<HostInterface>;
  readonly files?: Readonly<Record<string, string>>;
  readonly readRules?: FirewallReader['readRules'];
}

async function problems(given: Case): Promise<readonly Problem[]> {
  const { nft = '', iptables = '', peers = [NEAR], expected = [], leases = (usual) => usual } = given;
  const hosts = peers.map((address, index) => ({ number: index + 2, address }));
  const host = { ...HOST, ...given.host };
  const current = leases(snapshot(networkConfig({ Type: 'vxlan' }), OWN, hosts));
  const address = { family: 'IPv4', netmask: '', mac: '', internal: false, address: OWN.address } as const;
  const reader: FirewallReader = {
    readRules: given.readRules ?? (async () => parseRuleset(nft, [iptables, '', iptables])),
    networkInterfaces: () => ({ eth0: [{ ...address, cidr: `${OWN.address}/24` }] }),
  };
  const inbound = withAwaitedHosts(
    inboundTrafficOf(current, host, 6473, expected.map(toIp)),
    (given.awaited ?? []).map(toIp),
  );
  const files = new HostFiles(new FileTree(given.files).root);
  return (await readClosedPorts(inbound, host.areUplinksAssumed === true, reader, files)).map(checkFirewall);
}

async function advice(given: Case): Promise<readonly string[]> {
  return (await problems(given)).map(({ fix }) => fix);
}

function table(name: string, chains: Readonly<Record<string, readonly string[]>>): string {
  const blocks = Object.entries(chains).map(([chain, rules]) => `chain ${chain} {\n${rules.join('\n')}\n}`);
  return `table inet ${name} {\n${blocks.join('\n')}\n}\n`;
}

/** How each version sends the packets that match to a zone. */
const DISPATCH = {
  '1.3': (match: string, zone: string) => [`${match} goto filter_IN_${zone}`],
  '2.3': (match: string, zone: string) =>
    [
      'jump filter_IN_policy_allow-host-ipv6',
      `jump filter_IN_${zone}`,
      'reject with icmpx admin-prohibited',
    ].map((verdict) => `${match} ${verdict}`),
  '2.5': (match: string, zone: string) => [`${match} jump filter_IN_${zone}_to_HOST`],
};
const DISPATCH_CHAIN = { '1.3': 'ZONES', '2.3': 'POLICIES', '2.5': 'dispatch' };

describe.each(['1.3', '2.3', '2.5'] as const)('firewalld %s', (version) => {
  /** `internal` matches the packets of that zone, and public gets the others. `rules` are by the end of a chain's name. */
  function firewalld(internal: string, rules: Readonly<Record<string, readonly string[]>> = {}): string {
    const dispatch = `filter_INPUT_${DISPATCH_CHAIN[version]}`;
    const zones = ['internal', 'public'].flatMap((zone) => {
      const parts = [`${zone}_deny`, `${zone}_allow`];
      return [
        [`filter_FWD_${zone}`, []],
        [`filter_IN_${zone}_to_HOST`, DISPATCH['2.3']('', zone)],
        [`filter_IN_${zone}`, parts.map((part) => `jump filter_IN_${part}`)],
        ...parts.map((part) => [`filter_IN_${part}`, rules[part] ?? []]),
      ];
    });
    return table('firewalld', {
      filter_INPUT: [
        'type filter hook input priority filter + 10; policy accept;',
        `jump ${dispatch}`,
        'reject with icmpx admin-prohibited',
      ],
      [dispatch]: [...DISPATCH[version](internal, 'internal'), ...DISPATCH[version]('', 'public')],
      'filter_IN_policy_allow-host-ipv6': [],
      ...Object.fromEntries(zones),
    });
  }

  const opening = (zone: string, source = '10.77.0.0/24'): string =>
    `Run "firewall-cmd --zone=${zone} ${richRules(source)}", "firewall-cmd --permanent --zone=${zone} ${richRules(source)}".`;
  const ipset = (entry: string): Case['files'] & object => ({
    'etc/firewalld/ipsets/hosts.xml': `<ipset type="hash:net">\r\n <entry>${entry}</entry>\r\n</ipset>`,
  });

  test.each([
    ['iifname "eth0"', 'internal'],
    ['iifname "eth*"', 'internal'],
    ['iifname "eth1"', 'public'],
    ['ip saddr 10.77.0.0/24', 'internal'],
    ['ip saddr 10.99.0.0/24', 'public'],
  ])('with internal for %s, only the ports of %s count', async (match, zone) => {
    const other = zone === 'public' ? 'internal' : 'public';
    expect(await problems({ nft: firewalld(match, { [`${other}_allow`]: OPEN }) })).toEqual([
      {
        code: 'host-firewall-closed',
        severity: 'warning',
        text: `firewalld is active and does not allow TCP 6473, UDP 6473, UDP 8472 from other hosts on eth0 (zone ${zone}).`,
        fix: opening(zone),
        traits: { udpPorts: [6473, 8472] },
      },
    ]);
    expect(await problems({ nft: firewalld(match, { [`${zone}_allow`]: OPEN }) })).toEqual([]);
  });

  test('hosts in two zones get advice for each, which is advisory once one of them is admitted', async () => {
    const [match, peers] = ['ip saddr 10.77.0.0/24', [NEAR, FAR]];
    expect(await advice({ nft: firewalld(match), peers })).toEqual([
      opening('internal'),
      opening('public', `${FAR}/32`),
    ]);
    expect(await problems({ nft: firewalld(match, { internal_allow: OPEN }), peers })).toMatchObject([
      { code: 'host-firewall-limits-peers', fix: opening('public', `${FAR}/32`) },
    ]);
  });

  test('the first host takes the zone of --peers, and without them names the zones that have sources', async () => {
    const alone = { nft: firewalld(`ip saddr ${NEAR}`), peers: [] };
    expect(await advice({ ...alone, expected: [OWN.address, NEAR] })).toEqual([opening('internal')]);
    expect(await advice(alone)).toEqual([expect.stringMatching(/--zone=public.*another zone \(internal\)/)]);
  });

  test('a joining host also admits the --peers that have yet to join', async () => {
    const nft = firewalld(`ip saddr ${NEAR}`, { internal_allow: OPEN });
    expect(await advice({ nft, awaited: [FAR] })).toEqual([opening('public', `${FAR}/32`)]);
  });

  test('--peers no longer count once a host has joined', async () => {
    const nft = firewalld(`ip saddr ${NEAR}`, { internal_allow: OPEN });
    expect(await problems({ nft, expected: [FAR] })).toEqual([]);
  });

  test('the first host is content with ports that are open to chosen hosts, and only advises with a trusted one', async () => {
    const withRules = (rules: readonly string[]): Case => ({
      nft: firewalld(`ip saddr ${NEAR}`, { internal_allow: rules }),
      peers: [],
    });
    expect(await problems(withRules(OPEN))).toEqual([]);
    expect(await problems(withRules(['accept']))).toMatchObject([{ code: 'host-firewall-limits-peers' }]);
    expect(await problems(withRules([]))).toMatchObject([{ code: 'host-firewall-closed' }]);
  });

  test('an ipset decides the zone, and one that cannot be read is named as a possibility', async () => {
    const nft = firewalld('ip saddr @hosts');
    expect(await advice({ nft, files: ipset('10.77.0.0/24') })).toEqual([opening('internal')]);
    expect(await advice({ nft, files: ipset('10.1.0.1-10.1.0.9') })).toEqual([opening('public')]);
    expect(await advice({ nft, files: ipset('} accept') })).toEqual([
      expect.stringMatching(/--zone=public.*another zone \(internal\)/),
    ]);
  });

  test('a rich rule that an open port would not override is quoted', async () => {
    const nft = firewalld('iifname "eth0"', { internal_deny: ['ip saddr 10.0.0.0/8 drop'] });
    expect(await problems({ nft })).toMatchObject([
      { text: expect.stringContaining('ip saddr 10.0.0.0/8 drop'), fix: expect.stringMatching(/^Exempt/) },
    ]);
  });

  test('of interfaces that are only assumed to lead to the hosts, one with open ports suffices', async () => {
    const nft = firewalld('iifname "eth0"', { internal_allow: OPEN });
    const host = { iface: 'lo', uplinks: ['eth0', 'eth1'] };
    expect(await advice({ nft, host })).toEqual([opening('public')]);
    expect(await advice({ nft, host: { ...host, areUplinksAssumed: true } })).toEqual([]);
  });

  test("a forwarded port needs its tunnel's port in the zone of flannel.1, for the container network only", async () => {
    const ports = {
      list: [{ protocol: 'tcp', first: 80, last: 80, target: 80, on: [nodeIdOf(1)], to: [nodeIdOf(2)] }],
      slots: [1, 2].map((slot) => ({ nodeId: nodeIdOf(slot), slot })),
    } as const;
    const nft = firewalld('iifname "eth0"', { internal_allow: OPEN });
    expect(await problems({ nft, leases: (usual) => ({ ...usual, ports }) })).toMatchObject([
      {
        code: 'host-firewall-limits-peers',
        text: expect.stringContaining('on flannel.1 (zone public), which forwarded ports need'),
        fix: expect.stringContaining("source address=10.5.0.0/16 port port=8472 protocol=udp accept'"),
      },
    ]);
  });
});

describe('ufw', () => {
  const saved = readFileSync(
    new URL('../../dataplane/firewall/inspection/listings/ufw.iptables', import.meta.url),
    'utf8',
  );
  const withRules = (...rules: readonly string[]): string =>
    saved.replace(/(-A ufw-user-input .*\n)+/, rules.map((rule) => `-A ufw-user-input ${rule}\n`).join(''));

  test("is content with tsflannel's application for the hosts' network", async () => {
    expect(await problems({ iptables: saved })).toEqual([]);
  });

  test('that admits only another interface gets rules for this link, and for each host beyond it', async () => {
    const [fix] = await advice({ iptables: withRules('-i eth1 -j ACCEPT'), peers: [NEAR, FAR] });
    expect(fix?.match(/ufw [^"]*/g)).toEqual(
      ['10.77.0.0/24', `${FAR}/32`].flatMap((from) =>
        ['6473 proto tcp', '6473 proto udp', '8472 proto udp'].map(
          (port) => `ufw allow in on eth0 from ${from} to any port ${port}`,
        ),
      ),
    );
  });

  test('is reported for a host of another site among a hundred', async () => {
    const near = Array.from({ length: 100 }, (_, index) => `10.77.0.${index + 20}`);
    expect(await advice({ iptables: saved, peers: [...near, FAR] })).toEqual([expect.stringContaining(FAR)]);
  });

  test('that trusts another network gives the first host only an advisory warning', async () => {
    expect(await problems({ iptables: withRules('-s 10.88.0.0/24 -j ACCEPT'), peers: [] })).toMatchObject([
      { code: 'host-firewall-limits-peers' },
    ]);
  });

  test('gets the new rules before a rule that denies', async () => {
    expect(await advice({ iptables: withRules('-p udp -m udp --dport 8472 -j DROP', '-j ACCEPT') })).toEqual([
      'Run "ufw prepend allow in on eth0 from 10.77.0.0/24 to any port 8472 proto udp".',
    ]);
  });

  test('admits any address for a host behind NAT', async () => {
    const leases: Case['leases'] = (usual) => ({
      ...usual,
      peers: usual.peers.map((peer) => ({ ...peer, attributes: { ...peer.attributes, behindNat: true } })),
    });
    expect(await advice({ iptables: saved, peers: [FAR], leases })).toEqual([
      expect.stringContaining('on eth0 from any to any port 6473'),
    ]);
  });
});

describe('plain rules', () => {
  const input = (...rules: readonly string[]): string =>
    table('filter', { input: ['type filter hook input priority filter; policy drop;', ...rules] });

  test('of nftables get an advisory warning with an accept before the drop', async () => {
    const nft = input('iifname "eth1" accept', ...OPEN.slice(0, 2), 'reject');
    expect(await problems({ nft })).toMatchObject([
      {
        code: 'host-firewall-limits-peers',
        fix: expect.stringContaining(
          'Run "nft insert rule inet filter input index 3 iifname eth0 ip saddr 10.77.0.0/24 udp dport 8472 accept".',
        ),
      },
    ]);
  });

  test('of iptables get an accept at the end of a chain whose policy drops', async () => {
    expect(await advice({ iptables: '*filter\n:INPUT DROP [0:0]\nCOMMIT\n' })).toEqual([
      expect.stringContaining('"iptables -w -A INPUT -i eth0 -s 10.77.0.0/24 -p tcp --dport 6473 -j ACCEPT"'),
    ]);
  });

  test.each(['udp dport 8472 drop', `ip saddr ${NEAR} drop`])(
    'that say "%s" are deliberate',
    async (rule) => {
      expect(await problems({ nft: input(rule, 'accept') })).toEqual([]);
    },
  );

  test('that may accept the hosts are not reported', async () => {
    expect(await problems({ nft: input('ip saddr @cluster accept') })).toEqual([]);
  });

  test('are not reported on a host that only connects outwards', async () => {
    const leases: Case['leases'] = ({ own, config, ...usual }) => ({
      ...usual,
      config: { ...config, ...networkConfig({ Type: 'wireguard' }) },
      own: own && { ...own, attributes: { ...own.attributes, behindNat: true } },
    });
    expect(await problems({ nft: input(), leases })).toEqual([]);
  });
});

test('rules that cannot be read give no warning', async () => {
  const readRules = (): Promise<never> =>
    Promise.reject(TsflannelError.of('no-nftables', EXIT.failed, 'nft failed.', 'Install nft.'));
  expect(await problems({ readRules })).toEqual([]);
});
