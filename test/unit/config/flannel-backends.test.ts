/** The answers to configurations that flannel accepts, from a file and from a dump of etcd. */
import { expect, test } from 'vitest';
import { parseNetConf } from '../../../src/agent/kubernetes/net-conf.ts';
import { parseFlannelDump } from '../../../src/cluster/state/leases/flannel-dump.ts';
import {
  networkConfig,
  networkConfigFromOptions,
  parseNetworkConfig,
} from '../../../src/config/network-config.ts';
import { orThrow } from '../../../src/lib/errors.ts';

function file(backend: object, keys: object = {}): string {
  return JSON.stringify({ Network: '10.5.0.0/16', Backend: backend, ...keys });
}

test.each([
  ['udp', 'vxlan'],
  ['ipip', 'vxlan'],
  ['tencent-vpc', 'vxlan'],
  ['aws-vpc', 'vxlan'],
  ['IPsec', 'wireguard'],
  ['extension', 'wireguard'],
])('the backend %s is unsupported, and the advice names %s', (type, nearest) => {
  const text = file({ Type: type });
  const refusal = {
    exitCode: 2,
    text: expect.stringMatching(new RegExp(`backend ${type.toLowerCase()}.* is not supported`)),
    fix: expect.stringContaining(`"Backend": {"Type": "${nearest}"}`),
  };
  for (const result of [parseNetworkConfig(text), parseNetConf(text), parseFlannelDump(`/n/config\n${text}`)])
    expect(result).toMatchObject({ refusal });
});

test('a backend that flannel lacks too is unknown', () => {
  const text = file({ Type: 'vxlna' });
  for (const result of [parseNetworkConfig(text), parseFlannelDump(`/n/config\n${text}`)])
    expect(result).toMatchObject({ refusal: { text: expect.stringMatching(/unknown backend type.*vxlna/) } });
});

test('the advice for a leftover lease of ipsec mentions its encryption', () => {
  const lease = '/n/subnets/10.5.7.0-24\n{"PublicIP": "10.0.0.7", "BackendType": "ipsec"}';
  expect(parseFlannelDump(`/n/config\n${file({ Type: 'vxlan' })}\n${lease}`)).toMatchObject({
    refusal: { fix: expect.stringContaining('encrypted only if') },
  });
});

test.each(['wireguard', 'ipsec'])("--backend warns if it ends the encryption of a file's %s", (type) => {
  const warnings = (options: object) =>
    orThrow(networkConfigFromOptions({ backend: 'vxlan', ...options }, file({ Type: type }))).warnings;
  expect(warnings({})).toEqual([{ text: expect.stringContaining('not encrypted') }]);
  expect(warnings({ encryption: 'wireguard' })).toEqual([]);
});

test("WireGuard's MTU may be below 1360 only on Kubernetes without IPv6", () => {
  const low = { Type: 'wireguard', MTU: 1280 };
  const { config } = orThrow(parseNetConf(file(low)));
  expect(config.WireGuard?.MTU).toBe(1280);
  expect(() => networkConfig(config)).toThrow('between 1360');
  expect(parseNetworkConfig(file(low))).toMatchObject({
    refusal: { fix: expect.stringContaining('--kube-subnet-mgr') },
  });
  expect(parseNetConf(file(low, { EnableIPv6: true, IPv6Network: 'fd05::/48' }))).toMatchObject({
    refusal: { fix: expect.stringContaining('IPv6 needs') },
  });
  expect(() => orThrow(parseNetConf(file({ ...low, MTU: 575 })))).toThrow('between 576');
});
