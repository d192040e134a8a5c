/** What is read from the CNI configurations of a host. */
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { CNI_BYTES_MAX, cniConfig } from '../../../../src/runtime/cni/config.ts';
import { existingNetwork } from '../../../../src/runtime/cni/existing-network.ts';
import { type CniFile, readCniFolder } from '../../../../src/runtime/cni/host-files.ts';
import { outdatedProblems, shadowProblems } from '../../../../src/runtime/cni/problems.ts';
import { temporaryDirectory } from '../../../support/temporary-directory.ts';

const LEASE = { subnets: [toCidr('10.5.1.0/24')], mtu: 1450, ipMasq: true };
const FLANNEL = { name: 'cbr0', type: 'flannel' };
const PRINTED = cniConfig(LEASE);
const bridgeIn = (subnet: string): object => ({
  name: 'pods',
  plugins: [{ type: 'bridge', ipam: { subnet } }],
});

function folder(files: Readonly<Record<string, unknown>>, directory = '/etc/cni/net.d'): readonly CniFile[] {
  const root = temporaryDirectory();
  mkdirSync(join(root, directory), { recursive: true });
  for (const [name, json] of Object.entries(files))
    writeFileSync(join(root, directory, name), JSON.stringify(json));
  return readCniFolder(root, directory);
}

test.each([
  ["flannel's plugin", 'cbr0', { 'a.conf': FLANNEL }, []],
  ['a bridge in the subnet', 'pods', { 'a.conflist': bridgeIn('10.5.1.0/24') }, []],
  ['pods whose file is gone', 'cbr0', { 'a.conflist': PRINTED }, ['cbr0']],
  ['pods of the second file', 'tsflannel', { 'a.conf': FLANNEL, 'b.conflist': PRINTED }, ['tsflannel']],
  ['leftover addresses of a former network', 'tsflannel', { 'a.conflist': PRINTED }, ['cbr0', 'tsflannel']],
  ['a bridge in another range', undefined, { 'a.conflist': bridgeIn('10.85.0.0/16') }, []],
  ['a renamed file', undefined, { 'a.conf.old': FLANNEL }, []],
  [
    'invalid files',
    undefined,
    { 'a.conf': null, 'b.conf': { ...FLANNEL, name: '../x' }, 'c.conf': { name: 'c', plugins: [] } },
    [],
  ],
  ['a file that is too long', undefined, { 'a.conf': { ...FLANNEL, note: 'x'.repeat(CNI_BYTES_MAX) } }, []],
])('with %s, the existing network is %s', (_, name, files, namesInUse) => {
  expect(existingNetwork(folder(files), LEASE.subnets, namesInUse)?.name).toBe(name);
});

test("the bridge, the options and the address store of flannel's plugin are continued", () => {
  const delegate = { bridge: 'pods0', hairpinMode: false, promiscMode: true };
  const ipam = { dataDir: '/run/ipam' };
  const network = existingNetwork(folder({ 'a.conf': { ...FLANNEL, delegate, ipam } }), LEASE.subnets);
  expect(network && cniConfig(LEASE, network)).toMatchObject({
    plugins: [{ type: 'bridge', ...delegate, ipam }],
  });
});

test.each([
  [{ subnets: [toCidr('10.4.1.0/24')] }, /former subnet 10.4.1.0\/24 and lacks the subnet 10.5.1.0\/24/],
  [{ ipMasq: false }, /without --ip-masq/],
  [{ subnets: [toCidr('10.5.1.0/25')], mtu: 1400 }, /^$/],
])('a copy with %j is reported as %s', (values, expected) => {
  const files = folder({ 'a.conflist': cniConfig({ ...LEASE, ...values }) });
  const problems = files.flatMap((file) => outdatedProblems(file, LEASE));
  expect(problems.map(({ text }) => text).join()).toMatch(expected);
});

test.each([
  ['Multus', '/etc/cni/net.d', { name: 'multus', type: 'multus-shim' }],
  ["a file in Nomad's folder", '/opt/cni/config', FLANNEL],
])('%s may sort first', (_, directory, first) => {
  expect(shadowProblems(folder({ 'a.conf': first }, directory), join(directory, 'b.conflist'))).toEqual([]);
});

test('without the modules of iptables the plugins use nftables, unless their options have chosen a backend', () => {
  const lease = { ...LEASE, needsNftables: true };
  expect(cniConfig(lease)).toMatchObject({
    plugins: [{ ipMasqBackend: 'nftables' }, { backend: 'nftables' }],
  });

  const chained = [{ type: 'portmap', externalSetMarkChain: 'KUBE-MARK-MASQ' }, { type: 'bandwidth' }];
  const inherited = cniConfig({ ...lease, ipMasq: false }, { name: 'cbr0', options: {}, chained });
  expect(JSON.stringify([inherited, PRINTED])).not.toContain('nftables');
});
