/** Finds the addresses that this host uses or reaches, and that a new named network must therefore leave alone. */

import { RANGES_MAX } from '../../../cluster/queries/reports.ts';
import { POOL_RANGE_LENGTH } from '../../../config/network-pool.ts';
import { occupiedRanges } from '../../../dataplane/networks/placement.ts';
import { readFileBounded } from '../../../lib/atomic-file.ts';
import {
  type Cidr,
  cidrBase,
  cidrContains,
  cidrLength,
  cidrOf,
  cidrsOverlap,
  hostCidr,
} from '../../../lib/net/cidr.ts';
import { type Ip, parseIp } from '../../../lib/net/ip.ts';
import { array, openObject, parseJsonBytes, string, unlessMalformed } from '../../../lib/strict-json.ts';
import { connectionPeers } from '../../../linux/connection-peers.ts';
import { daemonJsonPath } from '../../../runtime/snap.ts';
import { parseResolverSettings } from '../../../services/dns/upstream/resolver-settings.ts';
import type { RunningAgent } from '../operation.ts';

export interface RangeInUse {
  readonly range: Cidr;
  /** A phrase that names its user: `the Docker network legacy`. */
  readonly by: string;
}

/** With systemd-resolved, the first file has only a loopback address and the second the real resolvers. */
const RESOLV_CONFS = ['/etc/resolv.conf', '/run/systemd/resolve/resolv.conf'];
const FILE_BYTES_MAX: number = 64 << 10;

/** The ranges in use that overlap `within`. Of those in one /16 only the first is listed, because a host may have many routes. */
export async function rangesInUseHere(agent: RunningAgent, within: Cidr): Promise<readonly RangeInUse[]> {
  const { kernel, networks } = agent;
  const { addresses } = await kernel.interfaces();
  const [existing, peers] = await Promise.all([
    networks.readExisting(),
    connectionPeers(new Set(addresses.map(({ ip }) => ip)), ({ peer }) => cidrContains(within, peer)),
  ]);
  // Our routing rule for a network's range would override the routes that a VPN keeps in a table of its own.
  const foreign = [...(await kernel.foreignRoutes(within)), ...(await kernel.policyRoutes(within))];
  const all = [
    ...existing.flatMap(({ name, subnets }) =>
      subnets.map((range) => ({ range, by: `the Docker network ${name}` })),
    ),
    ...occupiedRanges({ addresses, foreign }).map(({ range, use }) => ({ range, by: use })),
    ...(await readResolvers()).map((ip) => ({ range: hostCidr(ip), by: 'a DNS server' })),
    ...peers.map((ip) => ({ range: hostCidr(ip), by: 'the peer of an open connection' })),
  ];
  const byBlock = new Map<Cidr, RangeInUse>();
  for (const one of all.filter(({ range }) => cidrsOverlap(range, within))) {
    const block = cidrOf(cidrBase(one.range), Math.min(cidrLength(one.range), POOL_RANGE_LENGTH));
    if (!byBlock.has(block)) byBlock.set(block, one);
  }
  return [...byBlock.values()].slice(0, RANGES_MAX);
}

/** The DNS servers of the host and of its containers, which are often reached by the default route only. */
export async function readResolvers(): Promise<readonly Ip[]> {
  const read = async (path: string): Promise<Uint8Array> =>
    (await readFileBounded(path, FILE_BYTES_MAX).catch(() => undefined)) ?? new Uint8Array();
  const texts = (await Promise.all(RESOLV_CONFS.map(read))).map((bytes) => new TextDecoder().decode(bytes));
  const daemonJson = await read(daemonJsonPath());
  const docker = unlessMalformed(() =>
    openObject({ dns: array(string) })(parseJsonBytes(daemonJson, FILE_BYTES_MAX)),
  );
  return [
    ...texts.flatMap((text) => parseResolverSettings(text, '').resolvers),
    ...(docker?.dns ?? []).flatMap((text) => parseIp(text) ?? []),
  ];
}
