/**
 * node.json: what an agent with `--kube-subnet-mgr` saves for the next agent, for `doctor` and for `down`. It describes
 * the running kernel, so it is in the run directory, and disappears with a reboot. A damaged file counts as missing.
 */

import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { needsRaftCluster } from '../../../api/problems/kubernetes.ts';
import { BOND_MACS_MAX, KUBE_NODES_MAX } from '../../../config/limits.ts';
import { type NetworkConfig, nodeNetworkConfig } from '../../../config/network-config.ts';
import { TsflannelError } from '../../../lib/errors.ts';
import { StateFile } from '../../../lib/files/state-file.ts';
import { FAMILIES, type Ip } from '../../../lib/net/ip.ts';
import { parseMac } from '../../../lib/net/mac.ts';
import {
  boolean,
  canonical,
  flag,
  ip,
  list,
  nullable,
  oneOf,
  openObject,
  optional,
  type Parsed,
  string,
} from '../../../lib/text/strict-json.ts';
import { nodeId } from '../members/node-id.ts';
import { type Lease, type LeaseSnapshot, lease } from './lease.ts';

const BYTES_MAX = 32 << 20;

const nodeLease = openObject({
  name: string,
  lease,
  runsFlannel: boolean,
  bondMacs: list(canonical('MAC address', parseMac), BOND_MACS_MAX),
  /** The source addresses of the node's packets, if they differ from the addresses that it announces. */
  sourceIps: optional(list(ip, FAMILIES.length)),
  /**
   * Whether the node announces an address that is not one of its local addresses. Only nodes on the same link then
   * see its `sourceIps`.
   */
  isBehindNat: flag,
});
export type NodeLease = Parsed<typeof nodeLease>;

const nodeLeases = openObject({
  config: nodeNetworkConfig,
  own: nodeLease,
  /** The annotations `node-public-ip` and `node-public-ipv6`, which select the interface. */
  publicIps: openObject({ publicIp: nullable(ip), publicIpv6: nullable(ip) }),
  peers: list(nodeLease, KUBE_NODES_MAX),
  keepsFlannelMtu: flag,
  keepsFlannelRules: flag,
});
export type NodeLeases = Parsed<typeof nodeLeases>;

const nodeRecord = openObject({
  formatVersion: oneOf(1),
  name: string,
  nodeId,
  cniDir: string,
  /** Whether an agent has run with `--flannel-rules`. A later agent without the option removes those chains, and so does `down`. */
  hasFlannelChains: flag,
  /** The leases of this node and its peers; null until the node has a lease. */
  leases: nullable(nodeLeases),
});
export type NodeRecord = Parsed<typeof nodeRecord>;

/** The folder that takes the place of the data directory on a Kubernetes node. */
export function nodeDirectory(runDir: string): string {
  return join(runDir, 'kubernetes');
}

export function nodeRecordFile(runDir: string): StateFile<NodeRecord> {
  return new StateFile(join(nodeDirectory(runDir), 'node.json'), { schema: nodeRecord, bytesMax: BYTES_MAX });
}

/** Whether an agent with `--kube-subnet-mgr` has run since the last boot and the last `down`. */
export function isKubernetesNode(runDir: string): boolean {
  return existsSync(nodeRecordFile(runDir).path);
}

/**
 * Throws TsflannelError (exit 6) on a Kubernetes node. Commands that need a Raft cluster call this if they would
 * otherwise act before the agent could refuse them.
 */
export function requireNoKubernetes(runDir: string): void {
  if (isKubernetesNode(runDir)) throw new TsflannelError(needsRaftCluster());
}

export function snapshotOf({
  config,
  own,
  peers,
  publicIps: _,
  ...kept
}: NodeLeases): LeaseSnapshot<NetworkConfig> {
  const leases = peers.map((peer) => peer.lease);
  const sourceIps = peers.flatMap((peer) => peer.sourceIps ?? []);
  return {
    ...kept,
    index: 0,
    config,
    own: own.lease,
    peers: leases,
    memberIps: [own.lease, ...leases].flatMap(addressesOf).concat(sourceIps),
  };
}

export function addressesOf({ attributes }: Lease): readonly Ip[] {
  return [attributes.publicIp, attributes.publicIpv6].filter((address) => address !== null);
}
