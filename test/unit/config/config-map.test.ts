import { expect, test } from 'vitest';
import { parseNetworkConfig } from '../../../src/config/network-config.ts';

const NET_CONF = '{\n\t"Network": "10.244.0.0/16",\n\t"Backend": {"Type": "vxlan"}\n}\n';
const CONFIG_MAP = { apiVersion: 'v1', kind: 'ConfigMap', data: { 'net-conf.json': NET_CONF } };
const yaml = (value: string): string =>
  `---\nkind: Namespace\n---\nkind: ConfigMap\ndata:\n  cni-conf.json: |\n    {"name": "cbr0"}\n  net-conf.json: ${value}\n  other: x\n---\nkind: DaemonSet\n`;
const BLOCK = `|\n${NET_CONF.replace(/^/gm, '    ')}`;

test.each([
  ['a manifest', yaml(BLOCK)],
  ['a manifest with CRLF', yaml(BLOCK.replace('|', '|- # edit this')).replaceAll('\n', '\r\n')],
  ['a single-quoted value', yaml(`'${NET_CONF.replaceAll('\n', ' ')}'`)],
  [
    'a folded double-quoted value',
    yaml(JSON.stringify(NET_CONF).replace(' ', '\\\n    \\ ').replace(': {', ':\n    {')),
  ],
  ["kubectl's JSON", JSON.stringify(CONFIG_MAP, null, 4)],
  ["kubectl's list", JSON.stringify({ kind: 'List', items: [{ kind: 'ConfigMap' }, CONFIG_MAP] })],
])('net-conf.json is read from %s', (_, text) => {
  expect(parseNetworkConfig(text)).toMatchObject({
    config: { Network: '10.244.0.0/16', Backend: { Type: 'vxlan' } },
    warnings: [],
  });
});

test.each([
  ['no net-conf.json', 'apiVersion: v1\nkind: DaemonSet\n', 'no readable net-conf.json'],
  ['no data', '{"kind": "ConfigMap"}', 'no readable net-conf.json'],
  ['an alias as the value', yaml('*shared'), 'no readable net-conf.json'],
  ['two net-conf.json entries', yaml(BLOCK) + yaml(BLOCK), '2 keys net-conf.json'],
])('a Kubernetes document with %s is named, with the command that extracts the file', (_, text, why) => {
  expect(parseNetworkConfig(text)).toMatchObject({
    refusal: {
      text: expect.stringContaining(`ConfigMap or manifest with ${why}`),
      fix: expect.stringContaining('jsonpath'),
    },
  });
});

test('a syntax error in a manifest has the line number of the manifest', () => {
  expect(parseNetworkConfig(yaml(BLOCK.replace('"vxlan"}', '"vxlan"},')))).toMatchObject({
    refusal: { text: expect.stringContaining('line 12') },
  });
});

test('a configuration with a key "kind" is not mistaken for a Kubernetes document', () => {
  expect(parseNetworkConfig('{"kind": "lab", "network": "10.5.0.0/16"}').ok).toBe(true);
});
