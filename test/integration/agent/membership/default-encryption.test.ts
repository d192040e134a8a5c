/** The encryption that `init` chooses on a simulated host. No agent starts, so nothing is sent to these addresses. */
import { join } from 'node:path';
import { expect, test } from 'vitest';
import {
  unprotectedUplink,
  withDefaultEncryption,
} from '../../../../src/agent/membership/default-encryption.ts';
import { type HostResources, openHostResources } from '../../../../src/agent/membership/host-resources.ts';
import { initHints } from '../../../../src/agent/membership/init.ts';
import { transportChoice } from '../../../../src/config/clear-text.ts';
import { type NetworkOptions, networkConfigFromOptions } from '../../../../src/config/network-config.ts';
import { orThrow } from '../../../../src/lib/errors.ts';
import { createLog } from '../../../../src/lib/logging/log.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { errorOf } from '../../../support/expect-errors.ts';
import { TestCluster } from '../../../support/in-process/test-cluster.ts';

interface Setting {
  readonly address?: string;
  readonly ipv6?: readonly [ip: string, prefixLength: number];
  readonly kind?: string;
  readonly peers?: readonly string[];
  readonly options?: NetworkOptions;
  readonly file?: object;
  readonly flags?: Readonly<Record<string, readonly string[]>>;
  readonly hasWireguard?: boolean;
  readonly usedPort?: number;
}

const PRIVATE = { address: '10.0.0.11' };
const DUAL = {
  ...PRIVATE,
  ipv6: ['2001:db8:1::11', 64],
  file: { EnableIPv6: true, IPv6Network: 'fd05::/48' },
} as const;

/** Opens a host whose uplink has a public address, unless the setting has another. */
async function onHost<T>(
  { address = '203.0.113.10', hasWireguard = true, options = {}, ...setting }: Setting,
  use: (resources: HostResources, init: Parameters<typeof initHints>[0]) => Promise<T> | T,
): Promise<T> {
  await using cluster = await TestCluster.create();
  const { system, dataDir, runDir } = cluster.addHost('vps');
  system.kernel.hasWireguard = hasWireguard;
  system.kernel.addInterface('up0', setting.kind ?? null, toIp(address), 24);
  if (setting.ipv6) system.kernel.addAddress('up0', toIp(setting.ipv6[0]), setting.ipv6[1]);
  system.isUdpPortInUse = async (port) => port === setting.usedPort;
  const file = JSON.stringify({ Network: '10.5.0.0/16', ...setting.file });
  const init = {
    dataDir,
    runDir,
    flags: { iface: ['up0'], 'subnet-file': [join(runDir, 'subnet.env')], ...setting.flags },
    timeoutMs: 60_000,
    log: createLog({ level: 'error', format: 'json', colours: false }, { write: () => undefined }),
    network: orThrow(networkConfigFromOptions(options, file)).config,
    transportChoice: transportChoice(options, file),
    peers: (setting.peers ?? []).map((ip) => ({ ip: toIp(ip), port: null })),
    flannelHosts: [],
  };
  await using resources = await openHostResources(system, init, initHints(init));
  return await use(resources, init);
}

const networkFor = (setting: Setting) => onHost(setting, withDefaultEncryption);

test.each<[string, Setting]>([
  ['a public address', {}],
  ['a public address and --backend host-gw', { options: { backend: 'host-gw' } }],
  ['a public address and --backend vxlan', { options: { backend: 'vxlan' } }],
  [
    "a public address and flannel's usual file",
    { file: { Backend: { Type: 'vxlan', DirectRouting: true } } },
  ],
  [
    'a public address and host-gw without a tunnel',
    { file: { backend: { Type: 'host-gw', Fallback: 'none' } } },
  ],
  ['a public address behind 1:1 NAT', { ...PRIVATE, flags: { 'public-ip': ['203.0.113.10'] } }],
  ['a public peer', { ...PRIVATE, peers: ['10.0.0.12', '198.51.100.10'] }],
  ['a global IPv6 peer on another link', { ...DUAL, peers: ['2001:db8:2::12'] }],
])('init encrypts all traffic for %s', async (_, setting) => {
  expect(await networkFor(setting)).toMatchObject({
    Encryption: 'wireguard',
    WireGuard: { ListenPort: 51820 },
  });
});

test.each<[string, Setting, true?]>([
  ['private addresses', { ...PRIVATE, peers: ['100.64.0.12'] }],
  ['a backend on private addresses', { ...PRIVATE, options: { backend: 'host-gw' } }],
  ['global IPv6 without peers', DUAL],
  ['a global IPv6 peer on the same link', { ...DUAL, peers: ['2001:db8:1::12'] }],
  [
    'that peer, and an address from DHCPv6',
    { ...DUAL, ipv6: ['2001:db8:1::11', 128], peers: ['2001:db8:1::12'] },
  ],
  ['an IPv6 peer of an IPv4 network', { ...DUAL, file: {}, peers: ['2001:db8:2::12'] }],
  ['a VPN with public addresses', { kind: 'tun' }],
  ['a takeover', { flags: { 'adopt-flannel': ['true'] } }],
  [
    'a takeover with --encryption none',
    { flags: { 'adopt-flannel': ['true'] }, options: { encryption: 'none' } },
  ],
  ['a takeover with a backend', { flags: { 'adopt-flannel': ['true'] }, options: { backend: 'vxlan' } }],
  ['the backend alloc', { file: { Backend: { Type: 'alloc' } } }],
  ['a backend with --encryption none', { options: { backend: 'vxlan', encryption: 'none' } }, true],
  ['--encryption none', { options: { encryption: 'none' } }, true],
  ['--encryption none on private addresses', { ...PRIVATE, options: { encryption: 'none' } }, true],
  ['the encryption none in the file', { file: { encryption: 'none' } }, true],
  ['AllowUnencrypted', { file: { AllowUnencrypted: true } }, true],
] as const)('init does not encrypt for %s', async (...[, setting, isRecorded]) => {
  const { Encryption, AllowUnencrypted } = await networkFor({ ...setting, hasWireguard: false });
  expect([Encryption, AllowUnencrypted]).toEqual([undefined, isRecorded]);
});

test('init keeps the mode sites on a public address', async () => {
  expect(await networkFor({ options: { encryption: 'sites' } })).toMatchObject({ Encryption: 'sites' });
});

test.each<[Setting, string]>([
  [{ hasWireguard: false }, 'modprobe wireguard'],
  [{ usedPort: 51820 }, '"--encryption wireguard --wireguard-port 51821"'],
])('init refuses with %j, and names --encryption none', async (setting, step) => {
  const error = await errorOf(networkFor(setting));
  expect(error).toMatchObject({
    code: 'wireguard-unavailable',
    text: expect.stringContaining('203.0.113.10'),
  });
  for (const words of [step, '"--encryption none"']) expect(error.fix).toContain(words);
});

test('a joining host states its uplink, unless that is a VPN or the host takes over from flannel', async () => {
  expect(await onHost({}, unprotectedUplink)).toMatchObject({ publicIp: '203.0.113.10' });
  expect(await onHost({ kind: 'wireguard' }, unprotectedUplink)).toBeNull();
  expect(await onHost({ flags: { 'adopt-flannel': ['true'] } }, unprotectedUplink)).toBeNull();
});
