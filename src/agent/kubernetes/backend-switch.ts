/**
 * Compares net-conf.json with the backends that the Nodes announce, to detect a switch that would end encryption or
 * leave this node without a route to any other. Pure.
 */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { backendCaveat, backendSetting, mayEncrypt } from '../../config/flannel-backends.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { isVpn } from '../../diagnose/peers/exposure.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { EXIT, type UserError, userError } from '../../lib/errors.ts';
import { FAMILIES, parseIp } from '../../lib/net/ip.ts';
import type { Link, LinkAddress } from '../../lib/net/link.ts';
import { ADDRESS_KEYS, isAnnotatedByFlannel } from './annotations.ts';
import { backendTypeOf, type DefaultBackend } from './net-conf.ts';
import type { Annotations, KubeNode } from './node-object.ts';

const ACCEPT_CLEAR_TEXT =
  'To accept unencrypted traffic instead, add "AllowUnencrypted": true to net-conf.json.';

export interface SwitchFacts {
  readonly config: NetworkConfig;
  readonly node: KubeNode;
  /** All Nodes, including this one. */
  readonly nodes: readonly KubeNode[];
  /** Whether the node has the cache or the CNI configuration of an earlier agent. */
  readonly wasServed: boolean;
  /** The annotations that the agent would write. */
  readonly announced: Annotations;
  readonly interfaces: { readonly links: readonly Link[]; readonly addresses: readonly LinkAddress[] };
}

/**
 * The error if the agent would send in clear text what flannel has encrypted; else null. Only flannel's annotations
 * count, so a node that an agent already serves is never refused. `sites` does not encrypt within a LAN.
 */
export function encryptionLoss(facts: SwitchFacts): UserError | null {
  const { config, node } = facts;
  if (config.Encryption === 'wireguard' || config.AllowUnencrypted) return null;
  const backend = formerBackends(facts).find(mayEncrypt);
  const removal = config.Encryption === 'sites' ? ', remove "Encryption"' : '';
  // Omit the caveat for the backend `extension`: it suggests vxlan, which would lead to this error again.
  const caveat = backend === 'ipsec' ? backendCaveat(backend) : '';
  if (backend !== undefined)
    return encryptionWouldEnd(
      `flannel ${backend === 'extension' ? 'may have' : 'has'} encrypted the pods' traffic with its backend ${backend}, but net-conf.json does not encrypt all traffic of Node ${node.name}.`,
      `In net-conf.json, set ${backendSetting(backend)}${removal}, and restart the DaemonSet.${caveat}`,
    );
  const vpn = abandonedVpn(facts);
  if (vpn === null) return null;
  return encryptionWouldEnd(
    `flannel has sent the pods' traffic of Node ${node.name} through the VPN interface ${vpn}, but the agent would use another interface, and net-conf.json does not encrypt all traffic.`,
    `Add --iface=${vpn} to the DaemonSet's arguments.`,
  );
}

function encryptionWouldEnd(text: string, fix: string): UserError {
  return userError(
    'encryption-would-end',
    EXIT.conflict,
    `${text} Nothing was changed.`,
    `${fix} ${ACCEPT_CLEAR_TEXT}`,
  );
}

/**
 * The flannel backends that may have encrypted traffic until now: this Node's or, for a new Node, those of all other
 * Nodes. Empty if any examined Node has no such backend.
 */
function formerBackends({ node, nodes, wasServed }: SwitchFacts): readonly string[] {
  if (!isAnnotated(node) && wasServed) return [];
  const examined = isAnnotated(node) ? [node] : nodes.filter(isAnnotated);
  const isEncryptedByFlannel = (each: KubeNode): boolean =>
    isAnnotatedByFlannel(each.annotations) && mayEncrypt(backendOf(each));
  return examined.every(isEncryptedByFlannel) ? examined.map(backendOf) : [];
}

/** The VPN interface whose address flannel has announced, if the agent would announce one outside any VPN; else null. */
function abandonedVpn({ node, announced, interfaces }: SwitchFacts): string | null {
  if (!isAnnotatedByFlannel(node.annotations)) return null;
  const vpnOf = (text = ''): string | null => {
    const holder = interfaces.addresses.find(({ ip }) => ip === parseIp(text))?.iface;
    return interfaces.links.find((link) => link.name === holder && isVpn(link))?.name ?? null;
  };
  for (const family of FAMILIES) {
    const vpn = vpnOf(node.annotations[ADDRESS_KEYS[family]]);
    if (vpn !== null && vpnOf(announced[ADDRESS_KEYS[family]]) === null) return vpn;
  }
  return null;
}

/** The problem of a node that gets a route to no Node, because all annotated Nodes have other backends; else null. */
export function backendMismatch(
  name: string,
  nodes: readonly KubeNode[],
  config: NetworkConfig,
): Problem | null {
  // With alloc, routes are not the agent's job.
  if (config.Backend.Type === 'alloc') return null;
  const own = backendTypeOf(config);
  const others = nodes.filter((node) => node.name !== name && isAnnotated(node));
  const byBackend = groupBy(others, backendOf);
  if (byBackend.has(own)) return null;
  const byFrequency = [...byBackend].sort(([, a], [, b]) => b.length - a.length).map(([type]) => type);
  // Prefer to advise a backend that may encrypt, so that following the advice does not end any Node's encryption.
  const other = byFrequency.find(mayEncrypt) ?? byFrequency[0];
  if (other === undefined) return null;
  const names = others.map((node) => node.name).sort();
  return problem('backend-mismatch', { own, other, names });
}

/**
 * The default backend that more Nodes announce; host-gw in a tie. The majority counts, so that the Node of a machine
 * that is long gone does not switch a cluster.
 */
export function prevailingBackend(nodes: readonly KubeNode[]): DefaultBackend {
  const { vxlan = [], 'host-gw': hostGw = [] } = Object.groupBy(nodes.filter(isAnnotated), backendOf);
  return vxlan.length > hostGw.length ? 'vxlan' : 'host-gw';
}

function isAnnotated({ annotations }: KubeNode): boolean {
  return annotations['kube-subnet-manager'] === 'true';
}

/** A Node's backend type. Empty for flannel's udp, alloc and tencent-vpc, which announce none, and for a malformed value. */
function backendOf({ annotations }: KubeNode): string {
  const type = annotations['backend-type'] ?? '';
  return /^[a-z-]{1,32}$/.test(type) ? type : '';
}
