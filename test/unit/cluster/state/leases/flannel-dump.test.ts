import { describe, expect, test } from 'vitest';
import { parseFlannelDump } from '../../../../../src/cluster/state/leases/flannel-dump.ts';

const CONFIG = '{"Network":"10.5.0.0/16","Backend":{"Type":"vxlan","DirectRouting":true}}';
const VXLAN =
  '{"PublicIP":"10.99.1.11","PublicIPv6":null,"BackendType":"vxlan","BackendData":{"VNI":1,"VtepMAC":"C6:d2:32:6f:8f:44"}}';
const HOST_GW = '{"PublicIP":"10.99.1.12","PublicIPv6":null,"BackendType":"host-gw"}';
const DUAL =
  '{"PublicIP":"10.99.1.13","PublicIPv6":"2001:db8::13","BackendType":"vxlan","BackendData":{"VNI":7,"VtepMAC":"02:00:00:00:00:01"},"BackendV6Data":{"VNI":7,"VtepMAC":"02:00:00:00:00:02"}}';
const IPV6 = '{"PublicIP":"0.0.0.0","PublicIPv6":"2001:db8::14","BackendType":"host-gw"}';

function plain(entries: readonly (readonly [string, string])[], end = '\n'): string {
  return entries.map(([key, value]) => `${key}${end}${value}${end}`).join('');
}

/** The entries as `etcdctl get --write-out=json` prints them. */
function json(entries: readonly (readonly [string, string])[], more: object = {}): string {
  const kvs = entries.map(([key, value]) => ({
    key: Buffer.from(key).toString('base64'),
    create_revision: 5,
    mod_revision: 5,
    version: 1,
    ...(value !== '' && { value: Buffer.from(value).toString('base64') }),
  }));
  return JSON.stringify({ header: { revision: 9 }, kvs, count: kvs.length, ...more });
}

function keys(prefix = '/coreos.com/network'): readonly (readonly [string, string])[] {
  return [
    [`${prefix}/config`, CONFIG],
    [`${prefix}/subnets/10.5.11.0-24`, VXLAN],
    [`${prefix}/subnets/10.5.12.0-24`, HOST_GW],
    [`${prefix}/subnets/10.5.13.0-24&fd00:0:0:13::-64`, DUAL],
    [`${prefix}/subnets/0.0.0.0-0&fd00:0:0:14::-64`, IPV6],
  ];
}

const NONE = {
  subnet: null,
  ipv6Subnet: null,
  publicIp: null,
  publicIpv6: null,
  backendData: null,
  backendV6Data: null,
};
const HOSTS = [
  { subnet: '10.5.11.0/24', publicIp: '10.99.1.11', backendData: { VNI: 1, VtepMAC: 'c6:d2:32:6f:8f:44' } },
  { subnet: '10.5.12.0/24', publicIp: '10.99.1.12' },
  {
    subnet: '10.5.13.0/24',
    ipv6Subnet: 'fd00:0:0:13::/64',
    publicIp: '10.99.1.13',
    publicIpv6: '2001:db8::13',
    backendData: { VNI: 7, VtepMAC: '02:00:00:00:00:01' },
    backendV6Data: { VNI: 7, VtepMAC: '02:00:00:00:00:02' },
  },
  { ipv6Subnet: 'fd00:0:0:14::/64', publicIpv6: '2001:db8::14' },
].map((host) => ({ ...NONE, ...host }));

/** A dump with a configuration and one lease. */
function oneLease(key: string, value: string, config = CONFIG): string {
  return plain([
    ['/n/config', config],
    [`/n/subnets/${key}`, value],
  ]);
}

describe("a dump of flannel's etcd keys is parsed", () => {
  test.each([
    ['as alternating key and value lines', plain(keys())],
    ['JSON', json(keys())],
    ['under another prefix', plain(keys('/docker-test/network'))],
    ['under a prefix without a slash, from Windows', plain(keys('net'), '\r\n')],
    ['with legacy line endings', plain(keys('/net'), '\r')],
    ['when copied from a terminal with trailing spaces', plain(keys('/net'), '  \n')],
    ['with unrelated keys around it', plain([...keys(), ['/coreos.com/networks', 'x'], ['/zoo', '{}']])],
  ])('%s', (_, text) => {
    const dump = parseFlannelDump(text);
    expect(dump).toMatchObject({ ok: true, hosts: HOSTS });
    expect(dump.ok && JSON.parse(dump.config)).toEqual(JSON.parse(CONFIG));
  });

  test('with a multi-line configuration', () => {
    const spread = JSON.stringify(JSON.parse(CONFIG), null, 2);
    const dump = parseFlannelDump(plain([['/n/config', spread]]));
    expect(dump.ok && JSON.parse(dump.config)).toEqual(JSON.parse(CONFIG));
  });
});

describe('an invalid flannel dump is rejected with a clear error', () => {
  test.each([
    ['nothing', '', /no key that ends in \/config/],
    ['for unrelated text', 'hello world\n', /begins with "hello world"/],
    ['for unrelated JSON', '{"a":1}', /no list "kvs"/],
    ['for truncated JSON', json(keys()).slice(0, -3), /is not valid JSON/],
    ['for a partial dump', json(keys(), { more: true }), /is truncated/],
    ['for keys that are not base64', '{"kvs":[{"key":"%"}]}', /not base64/],
    ['for a dump of two networks', plain([...keys(), ...keys('/other')]), /two networks/],
    ['for a key that names no subnet', oneLease('10.5.11.0', VXLAN), /does not contain a subnet/],
    ['for an invalid subnet', oneLease('10.5.311.0-24', VXLAN), /does not contain a subnet/],
    ['for an invalid prefix length', oneLease('10.5.11.0-99', VXLAN), /does not contain a subnet/],
    ['for keys without values', '/n/config\n/n/subnets/10.5.11.0-24\n', /"\/n\/config" is empty/],
    ['for an invalid value', oneLease('10.5.11.0-24', '{'), /subnets\/10\.5\.11\.0-24" is not valid JSON/],
    [
      'for an invalid address',
      oneLease('10.5.11.0-24', '{"PublicIP":"x"}'),
      /PublicIP is not an IPv4 address/,
    ],
    [
      'for an address that is a number',
      oneLease('10.5.11.0-24', '{"PublicIP":1}'),
      /PublicIP must be a quoted string/,
    ],
  ])('%s', (_, text, said) => {
    const dump = parseFlannelDump(text);
    expect(dump).toMatchObject({ ok: false, refusal: { exitCode: 2, code: 'not-a-flannel-dump' } });
    expect(!dump.ok && dump.refusal.text).toMatch(said);
    expect(!dump.ok && dump.refusal.text).toMatch(/^[A-Z].*\.$/);
  });

  test('with hosts whose backend cannot be migrated', () => {
    const refusal = (config: string, lease: string) => {
      const dump = parseFlannelDump(oneLease('10.5.11.0-24', lease, config));
      return dump.ok ? null : dump.refusal;
    };
    const network = (more: string) => `{"Network":"10.5.0.0/16"${more}}`;
    const reserved = '{"PublicIP":"10.99.1.11"}';
    // Without a backend, flannel before 0.29 uses udp, whose leases name none.
    for (const [more, type] of [
      ['', 'udp'],
      [',"backend":{"type":"IPIP"}', 'ipip'],
    ] as const)
      expect(refusal(network(more), reserved)).toMatchObject({
        code: 'flannel-dump-unusable',
        exitCode: 2,
        text: expect.stringContaining(` ${type},`),
        fix: expect.stringContaining('/n/config'),
      });
    const host = refusal(CONFIG, '{"PublicIP":"10.99.1.11","BackendType":"udp"}');
    expect([host?.code, host?.text]).toEqual([
      'flannel-dump-unusable',
      expect.stringContaining('10.5.11.0-24'),
    ]);
    expect(refusal(CONFIG, reserved)).toBeNull();
  });

  test('with more leases than the limit', () => {
    const many = Array.from(
      { length: 2_049 },
      (_, n) => [`/n/subnets/10.${n >> 8}.${n & 255}.0-24`, VXLAN] as const,
    );
    const dump = parseFlannelDump(plain([['/n/config', CONFIG], ...many]));
    expect(!dump.ok && dump.refusal.text).toMatch(/2049 leases/);
  });
});

test("hosts of flannel's wireguard backend are imported with their keys, unless they have a tunnel per family", () => {
  const PublicKey = Buffer.alloc(32, 1).toString('base64');
  const dump = (config: object, BackendData: object) =>
    parseFlannelDump(
      oneLease(
        '10.5.11.0-24',
        JSON.stringify({ PublicIP: '10.99.1.11', BackendType: 'wireguard', BackendData }),
        JSON.stringify({ Network: '10.5.0.0/16', Backend: { Type: 'wireguard' }, ...config }),
      ),
    );
  expect(dump({}, { PublicKey })).toMatchObject({
    hosts: [{ wireguard: { publicKey: PublicKey, salt: null } }],
  });
  expect(dump({}, {})).toMatchObject({
    refusal: { text: expect.stringContaining('PublicKey is not a WireGuard key') },
  });
  expect(dump({ EnableIPv6: true }, { PublicKey })).toMatchObject({
    refusal: { fix: expect.stringContaining('"Mode": "ipv4"') },
  });
});

test.each([
  ['vxlan', 'its leases say so', [VXLAN]],
  ['host-gw', 'its leases say so', ['{"PublicIP":"10.99.1.11","BackendType":"host-gw"}']],
  ['vxlan', 'it has no leases', []],
])('a network without a backend is imported as %s if %s', (backend, _, leases) => {
  const entries = leases.map((lease) => ['/n/subnets/10.5.11.0-24', lease] as const);
  expect(parseFlannelDump(plain([['/n/config', '{"Network":"10.5.0.0/16"}'], ...entries]))).toMatchObject({
    backend,
    config: `{"Network":"10.5.0.0/16","Backend":{"Type":"${backend}"}}`,
  });
});
