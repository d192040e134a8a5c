/** Which switches from flannel would end the encryption, and what a node with another backend than the others reports. */
import { describe, expect, test } from 'vitest';
import {
  backendMismatch,
  encryptionLoss,
  type SwitchFacts,
} from '../../../../src/agent/kubernetes/backend-switch.ts';
import { parseNetConf } from '../../../../src/agent/kubernetes/net-conf.ts';
import { type KubeNode, parseNode } from '../../../../src/agent/kubernetes/node-object.ts';
import type { NetworkConfig } from '../../../../src/config/network-config.ts';
import { orThrow } from '../../../../src/lib/errors.ts';
import { agentAnnotations, nodeObject, PREFIX } from '../../../support/kubernetes-api/nodes.ts';
import { address, link } from '../../../support/samples/kernel.ts';

const LAN_IP = '10.0.0.1';
const VPN_IP = '100.64.0.1';
const NEW = parseNode(nodeObject('new'), PREFIX);
const WIREGUARD = { Backend: { Type: 'wireguard' } };

function netConf(keys: object): NetworkConfig {
  return orThrow(parseNetConf(JSON.stringify({ Network: '10.42.0.0/16', ...keys }))).config;
}

function flannel(backendType: string, publicIp = LAN_IP): KubeNode {
  return parseNode(
    nodeObject('flannel', { annotations: agentAnnotations({ publicIp, backendType }) }),
    PREFIX,
  );
}

function agent(backendType: string, publicIp = LAN_IP): KubeNode {
  const annotations = agentAnnotations({ publicIp, backendType, linkMtu: 1500 });
  return parseNode(nodeObject('agent', { annotations }), PREFIX);
}

function factsOf(keys: object, node: KubeNode, ...others: readonly KubeNode[]): SwitchFacts {
  return {
    config: netConf(keys),
    node,
    nodes: [node, ...others],
    wasServed: false,
    announced: { 'public-ip': LAN_IP },
    interfaces: {
      links: [link('eth0', 2), link('tailscale0', 3, { kind: 'tun' })],
      addresses: [address('eth0', LAN_IP), address('tailscale0', VPN_IP)],
    },
  };
}

describe('a switch from flannel', () => {
  test.each<[string, SwitchFacts, RegExp]>([
    ['from wireguard', factsOf({}, flannel('wireguard')), /"Type": "wireguard"}, and restart/],
    ['from ipsec', factsOf({}, flannel('ipsec')), /"Type": "wireguard".*Reboot each host/],
    ['from extension', factsOf({}, flannel('extension')), /"Type": "wireguard".*DaemonSet\. To accept/],
    ['to sites', factsOf({ Encryption: 'sites' }, flannel('wireguard')), /remove "Encryption"/],
    ['on a new Node among encrypted ones', factsOf({}, NEW, flannel('wireguard'), NEW), /"wireguard"/],
    ['after flanneld has returned', { ...factsOf({}, flannel('wireguard')), wasServed: true }, /"wireguard"/],
    ['away from a VPN', factsOf({}, flannel('vxlan', VPN_IP)), /--iface=tailscale0/],
    ['from a VPN to sites', factsOf({ Encryption: 'sites' }, flannel('vxlan', VPN_IP)), /--iface=tailscale0/],
  ])('%s is refused unless clear text is allowed', (_, facts, advice) => {
    const refusal = encryptionLoss(facts);
    expect(refusal).toMatchObject({ code: 'encryption-would-end', exitCode: 7 });
    expect(refusal?.fix).toMatch(advice);
    expect(refusal?.fix).toContain('"AllowUnencrypted": true');
    expect(encryptionLoss({ ...facts, config: { ...facts.config, AllowUnencrypted: true } })).toBeNull();
    expect(encryptionLoss({ ...facts, config: netConf(WIREGUARD) })).toBeNull();
  });

  test.each<[string, SwitchFacts]>([
    ['from vxlan, beside an outdated encrypted Node', factsOf({}, flannel('vxlan'), flannel('wireguard'))],
    ['that an earlier version has made', factsOf({}, agent('host-gw'), flannel('wireguard'))],
    ['that an earlier version has made, away from a VPN', factsOf({}, agent('vxlan', VPN_IP))],
    ['that is over, when net-conf.json turns encryption off', factsOf({}, agent('wireguard'))],
    ['that is over, on a recreated Node', { ...factsOf({}, NEW, flannel('wireguard')), wasServed: true }],
    ['that is over, on a new Node', factsOf({}, NEW, agent('host-gw'), flannel('wireguard'))],
    [
      'that stays on its VPN',
      { ...factsOf({}, flannel('vxlan', VPN_IP)), announced: { 'public-ip': VPN_IP } },
    ],
  ])('%s is permitted', (_, facts) => {
    expect(encryptionLoss(facts)).toBeNull();
  });
});

describe('a backend that differs', () => {
  const mismatch = (keys: object, ...others: readonly KubeNode[]) =>
    backendMismatch('own', [{ ...agent('host-gw'), name: 'own' }, ...others], netConf(keys));

  test.each<[object, readonly KubeNode[], RegExp]>([
    [
      {},
      [flannel('vxlan'), NEW],
      /set "Backend": {"Type": "vxlan"} in net-conf.json, and restart the DaemonSet\.$/,
    ],
    [{}, [flannel('vxlan'), flannel('vxlan'), agent('wireguard')], /set "Backend": {"Type": "wireguard"}/],
    [WIREGUARD, [flannel('host-gw')], /"Type": "host-gw".*then not encrypted/],
    [WIREGUARD, [flannel('ipsec')], /all nodes "Backend": {"Type": "wireguard"}.*Reboot/],
    [WIREGUARD, [flannel('ipip')], /all nodes "Backend": {"Type": "wireguard"}/],
    [{}, [flannel('')], /all nodes "Backend": {"Type": "vxlan"}/],
    [{}, [flannel('"; reboot')], /all nodes "Backend": {"Type": "vxlan"}/],
  ])('from all other Nodes is an error that names the Backend to set (%#)', (keys, others, advice) => {
    expect(mismatch(keys, ...others)).toMatchObject({
      severity: 'error',
      fix: expect.stringMatching(advice),
    });
  });

  test('is no error beside a Node with the same, without annotated Nodes, or with alloc', () => {
    expect(mismatch({}, flannel('vxlan'), flannel('host-gw'))).toBeNull();
    expect(mismatch({}, NEW)).toBeNull();
    expect(mismatch({ Backend: { Type: 'alloc' } }, flannel(''))).toBeNull();
  });
});
