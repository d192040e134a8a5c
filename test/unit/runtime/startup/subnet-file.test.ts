import { readFile, stat, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import * as fc from 'fast-check';
import { expect, it, onTestFinished } from 'vitest';
import { type NetworkConfig, parseNetworkConfig } from '../../../../src/config/network-config.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import {
  formatSubnetFile,
  parseEnvFile,
  parseSubnetFile,
  previousSubnets,
  readSubnetFile,
  updateSubnetFile,
  writeSubnetFile,
} from '../../../../src/runtime/startup/subnet-file.ts';
import { FileTree } from '../../../support/file-tree.ts';

function config(text: string): NetworkConfig {
  const result = parseNetworkConfig(text);
  if (!result.ok) throw new Error(result.refusal.text);
  return result.config;
}

const V4 = {
  config: config('{"Network":"10.5.0.0/16"}'),
  subnet: toCidr('10.5.72.0/24'),
  ipv6Subnet: null,
  mtu: 1450,
  ipMasq: false,
};
const V4_TEXT =
  'FLANNEL_NETWORK=10.5.0.0/16\nFLANNEL_SUBNET=10.5.72.1/24\nFLANNEL_MTU=1450\nFLANNEL_IPMASQ=false\n';

it("subnet.env is byte-identical to flannel's", () => {
  expect(formatSubnetFile(V4)).toBe(V4_TEXT);
  const dual = config('{"Network":"10.5.0.0/16","EnableIPv6":true,"IPv6Network":"fc00::/48"}');
  expect(formatSubnetFile({ ...V4, config: dual, ipv6Subnet: toCidr('fc00:0:0:1::/64'), ipMasq: true })).toBe(
    'FLANNEL_NETWORK=10.5.0.0/16\nFLANNEL_SUBNET=10.5.72.1/24\n' +
      'FLANNEL_IPV6_NETWORK=fc00::/48\nFLANNEL_IPV6_SUBNET=fc00:0:0:1::1/64\n' +
      'FLANNEL_MTU=1450\nFLANNEL_IPMASQ=true\n',
  );
});

it("the host's previous subnet is read back from subnet.env", () => {
  expect(parseSubnetFile(V4_TEXT)).toEqual({
    network: '10.5.0.0/16',
    subnet: '10.5.72.0/24',
    ipv6Network: null,
    ipv6Subnet: null,
  });
});

it.each([
  ['FLANNEL_SUBNET=10.5.72.1/24,bad', '10.5.72.0/24'],
  ['FLANNEL_SUBNET=bad', null],
  ['FLANNEL_SUBNET=', null],
  ['FLANNEL_SUBNET=10.5.72.1/24,10.5.73.1/24', null],
  ['FLANNEL_SUBNET=fc00::1/64', null],
  ['# FLANNEL_SUBNET=10.5.1.1/24', null],
  ['export FLANNEL_SUBNET="10.5.72.1/24"', '10.5.72.0/24'],
  ["FLANNEL_SUBNET = '10.5.72.1/24'  ", '10.5.72.0/24'],
  ['FLANNEL_SUBNET=10.5.72.1/24 # mine', '10.5.72.0/24'],
  ['FLANNEL_MTU=1450\rFLANNEL_SUBNET=10.5.72.1/24\r', '10.5.72.0/24'],
  ['FLANNEL_SUBNET=10.5.1.1/24\r\nFLANNEL_SUBNET=10.5.72.1/24\r\n', '10.5.72.0/24'],
])("the subnet.env content %j is parsed by flannel's rules", (text, subnet) => {
  expect(parseSubnetFile(text).subnet).toBe(subnet);
});

it('subnet.env is used as a subnet hint only for the same network', () => {
  const previous = parseSubnetFile(V4_TEXT);
  expect(previousSubnets(previous, V4.config)).toEqual(['10.5.72.0/24']);
  expect(previousSubnets(previous, config('{"Network":"10.6.0.0/16"}'))).toEqual([]);
  expect(previousSubnets(parseSubnetFile(''), V4.config)).toEqual([]);
});

it('parsing subnet.env never throws', async () => {
  await fc.assert(fc.property(fc.string(), (text) => void parseSubnetFile(`FLANNEL_SUBNET=${text}`)));
  expect(parseEnvFile('\0=\n==\nA=1=2').get('A')).toBe('1=2');
});

it('subnet.env is written with mode 0644 and its directory is created, whatever the umask', async () => {
  const path = join(new FileTree().root, 'flannel', 'subnet.env');
  const umask = process.umask(0o027);
  onTestFinished(() => void process.umask(umask));
  expect(await readSubnetFile(path)).toBeUndefined();
  await writeSubnetFile(path, V4);
  expect([await readFile(path, 'utf8'), await readSubnetFile(path)]).toEqual([V4_TEXT, V4_TEXT]);
  expect((await stat(path)).mode & 0o777).toBe(0o644);
  // An editor of Windows saves the file like this, and systemd and Docker cannot read that.
  await writeFile(path, `\ufeff${V4_TEXT}`, 'utf16le');
  expect(await readSubnetFile(path)).toBe(V4_TEXT);
  await updateSubnetFile(path, V4);
  expect(await readFile(path, 'utf8')).toBe(V4_TEXT);
});
