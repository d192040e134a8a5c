/** How Nodes become leases, and what a node announces. */
import { describe, expect, test } from 'vitest';
import { readLease } from '../../../../src/agent/kubernetes/annotations.ts';
import { parseNetConf, withPodRange } from '../../../../src/agent/kubernetes/net-conf.ts';
import { type Annotations, type KubeNode, parseNode } from '../../../../src/agent/kubernetes/node-object.ts';
import { describeOwnNode, type OwnFacts } from '../../../../src/agent/kubernetes/own-node.ts';
import { PeerSelector } from '../../../../src/agent/kubernetes/peer-selection.ts';
import type { NetworkConfig } from '../../../../src/config/network-config.ts';
import { orThrow } from '../../../../src/lib/errors.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { agentAnnotations, nodeObject, PREFIX } from '../../../support/kubernetes-api/nodes.ts';
import { link, mac } from '../../../support/samples/kernel.ts';

const KEY = Buffer.alloc(32, 1).toString('base64');
const VXLAN = netConf({});
const WIREGUARD = netConf({ Backend: { Type: 'wireguard' } });

function netConf(more: object): NetworkConfig {
  return orThrow(
    parseNetConf(JSON.stringify({ Network: '10.244.0.0/16', Backend: { Type: 'vxlan' }, ...more })),
  ).config;
}

/** A Node that runs flannel's VXLAN. A higher number is a newer Node. */
function flannelNode(number: number, more: Annotations = {}, podCidr = `10.244.${number}.0/24`): KubeNode {
  const annotations = agentAnnotations({
    publicIp: `10.0.0.${number}`,
    backendType: 'vxlan',
    mac: mac(number),
  });
  const node = parseNode(nodeObject(`n${number}`, { podCIDRs: [podCidr], annotations }), PREFIX);
  return {
    ...node,
    createdAt: `2026-01-0${number}T00:00:00Z`,
    annotations: { ...node.annotations, ...more },
  };
}

describe('the lease of a Node', () => {
  test('has a normalised podCIDR and MAC, and needs no VNI', () => {
    const node = flannelNode(1, { 'backend-data': '{"VtepMAC":"0E:2A:00:00:00:01"}' }, '10.244.1.7/24');
    expect(readLease(node, VXLAN)).toMatchObject({
      runsFlannel: true,
      lease: {
        subnet: '10.244.1.0/24',
        attributes: { backendData: { VNI: 1, VtepMAC: '0e:2a:00:00:00:01' } },
      },
    });
  });

  test.each([
    ['', 'no IPv4 podCIDR'],
    ['fd00::/64', 'no IPv4 podCIDR'],
    ['10.244.1.0', 'malformed'],
    ['0.0.0.0/0', 'outside the network'],
    ['10.244.1.0/31', 'no room'],
  ])('is refused for the podCIDR "%s"', (podCidr, reason) => {
    expect(() => readLease(flannelNode(1, {}, podCidr), VXLAN)).toThrow(reason);
  });

  test.each<[Annotations, string]>([
    [{ 'kube-subnet-manager': 'false' }, 'no agent'],
    [{ 'backend-type': 'udp' }, 'backend type is "udp"'],
    [{ 'public-ip': '0.0.0.0' }, 'public-ip'],
    [{ 'public-ip': 'fd00::1' }, 'public-ip'],
    [{ 'public-ip': '10.244.9.9' }, 'inside the pod network'],
    [{ 'backend-data': 'null' }, 'backend-data'],
    [{ 'backend-data': '[]' }, 'backend-data'],
    [{ 'backend-data': '{"VtepMAC":"00:00:00:00:00:00"}' }, 'backend-data'],
    [{ 'backend-data': '{"VtepMAC":"ff:ff:ff:ff:ff:ff"}' }, 'backend-data'],
    [{ 'backend-data': `{"LinkMTU":1,"VtepMAC":"${mac(1)}"}` }, 'backend-data'],
    [{ 'bond-macs': 'eth0' }, 'bond-macs'],
  ])('is refused for the annotation %j', (annotations, reason) => {
    expect(() => readLease(flannelNode(1, annotations), VXLAN)).toThrow(reason);
  });

  test('is refused without a key in an encrypted network', () => {
    expect(() => readLease(flannelNode(1, { 'backend-type': 'wireguard' }), WIREGUARD)).toThrow(
      'backend-data',
    );
  });

  test('ignores fields of the wrong type, and keeps no long value', () => {
    const metadata = { name: 'n', annotations: { 'x/public-ip': '1'.repeat(2_000), 'x/backend-type': 7 } };
    const node = parseNode({ metadata, spec: { podCIDRs: 7 }, status: null }, 'x/');
    expect([node.podCidrs, node.annotations]).toEqual([[], { 'public-ip': '(2000 characters)' }]);
  });
});

test.each<[string, KubeNode, string]>([
  ['the same podCIDR', flannelNode(3, {}, '10.244.2.0/24'), 'n2'],
  ['a wider podCIDR', flannelNode(3, {}, '10.244.2.0/23'), 'n2'],
  ['a narrower podCIDR', flannelNode(3, {}, '10.244.2.128/25'), 'n2'],
  ['the same MAC', flannelNode(3, { 'backend-data': `{"VtepMAC":"${mac(2)}"}` }), 'n2'],
  ['a podCIDR that covers the own podCIDR', flannelNode(3, {}, '10.244.0.0/16'), 'n3'],
  ['the own address', flannelNode(3, { 'public-ip': '10.0.0.1' }), 'n3'],
])('a newer Node with %s wins only against other peers', (_, newer, loser) => {
  const own = flannelNode(1);
  const { peers, skipped } = new PeerSelector(VXLAN).select(readLease(own, VXLAN), [
    own,
    flannelNode(2),
    newer,
  ]);
  expect(skipped).toMatchObject([{ name: loser }]);
  expect(peers).toHaveLength(1);
});

test.each([
  ['10.244.1.0/26', 26],
  ['10.244.0.0/16', 18],
])('the range comes from the podCIDR %s and not from net-conf.json', (podCidr, SubnetLen) => {
  const config = netConf({ subnetlen: 8, SubnetMin: '10.9.0.0' });
  const { lease } = readLease(flannelNode(1, {}, podCidr), config);
  expect(withPodRange(config, lease)).toMatchObject({ SubnetLen, SubnetMin: '10.244.0.0' });
});

describe('a node announces', () => {
  const host = { iface: 'eth0', index: 2, address: toIp('10.0.0.1'), address6: toIp('fd00::1'), mtu: 9_000 };
  const selection = { host, publicIp: host.address, publicIpv6: host.address6 };
  const facts = {
    node: flannelNode(1),
    config: VXLAN,
    selection,
    publicKey: null,
    flannelDevices: new Map(),
    lastLease: null,
  };
  const announce = (more: Partial<OwnFacts>) => describeOwnNode({ ...facts, ...more });

  test("the annotated MAC as the last field, unless flannel's device has another MAC", () => {
    expect(announce({}).annotations['backend-data']).toBe(`{"LinkMTU":9000,"VNI":1,"VtepMAC":"${mac(1)}"}`);
    const flannelDevices = new Map([[4, link('flannel.1', 3, { mac: mac(8) })] as const]);
    expect(announce({ flannelDevices }).annotations['backend-data']).toContain(mac(8));
  });

  test('a port that is not the default, as a number before the MAC', () => {
    const { annotations } = announce({ config: netConf({ Backend: { Type: 'vxlan', Port: 4789 } }) });
    expect(annotations['backend-data']).toBe(`{"LinkMTU":9000,"VNI":1,"Port":4789,"VtepMAC":"${mac(1)}"}`);
  });

  test('the address of public-ip-overwrite, and still sends from its interface', () => {
    const { own } = announce({ node: flannelNode(1, { 'public-ip-overwrite': '192.0.2.1' }) });
    expect(own.lease.attributes).toMatchObject({ publicIp: '192.0.2.1', interfaceIp: '10.0.0.1' });
  });

  test('the MACs of its bond', () => {
    const bondMacs = [mac(5), mac(6)];
    expect(announce({ selection: { ...selection, host: { ...host, bondMacs } } }).own.bondMacs).toEqual(
      bondMacs,
    );
  });

  test('its WireGuard key in a network with only IPv6', () => {
    const config = netConf({
      EnableIPv4: false,
      EnableIPv6: true,
      IPv6Network: 'fd42::/48',
      Backend: { Type: 'wireguard' },
    });
    const node = parseNode(nodeObject('n', { podCIDRs: ['fd42::/64'] }), PREFIX);
    expect(announce({ node, config, publicKey: KEY }).annotations).toEqual({
      'kube-subnet-manager': 'true',
      'backend-type': 'wireguard',
      'backend-v6-data': `{"LinkMTU":9000,"Port":51821,"PublicKey":"${KEY}"}`,
      'public-ipv6': 'fd00::1',
    });
  });
});
