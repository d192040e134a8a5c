/** Settings that flanneld follows and the agent does not are named, but only where they make a difference. */
import { expect, test } from 'vitest';
import { proxyVariable } from '../../../../src/agent/kubernetes/ignored-settings.ts';
import { parseNetConf } from '../../../../src/agent/kubernetes/net-conf.ts';

test.each([
  ['https://10.96.0.1', '', 'https_proxy'],
  ['https://10.96.0.1', '.svc, 10.96.0.0/12', null],
  ['https://[fd00::1]:6443', 'fd00::1', null],
  ['https://api.example.com:6443', 'example.com', null],
  ['https://api.example.com:6443', 'ample.com', 'https_proxy'],
  ['https://127.0.0.1:6443', '', null],
  ['http://10.96.0.1', '', null],
])('for %s and NO_PROXY=%s, the ignored proxy is %s', (server, NO_PROXY, variable) => {
  expect(proxyVariable({ https_proxy: 'proxy.invalid', NO_PROXY }, server)).toBe(variable);
});

test.each([
  [true, undefined, [/"separate".*"ListenPortV6" are ignored/]],
  [true, 'auto', [/"auto" is ignored/]],
  [true, 'ipv6', []],
  [false, 'separate', []],
])("with EnableIPv6 %s, WireGuard's mode %s gets the warnings %s", (EnableIPv6, Mode, warnings) => {
  const netConf = {
    Network: '10.244.0.0/16',
    EnableIPv6,
    IPv6Network: 'fd44::/56',
    Backend: { Type: 'wireguard', Mode },
  };
  expect(parseNetConf(JSON.stringify(netConf))).toMatchObject({
    warnings: warnings.map((text) => ({ text: expect.stringMatching(text) })),
  });
});
