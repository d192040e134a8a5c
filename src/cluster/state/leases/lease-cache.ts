/**
 * dataplane.json: this host's ids and the last leases that it saw. The file is independent of the Raft database, so
 * that the data plane starts without a quorum and with a damaged database. Raft never reads it. It has a checksum, and
 * a damaged file counts as missing.
 */

import { hash } from 'node:crypto';
import { LEASES_MAX, STATE_BYTES_MAX } from '../../../config/limits.ts';
import { networkConfig } from '../../../config/network-config.ts';
import { hasRestrictions, PROJECTS_LEVEL, restrictionLevel } from '../../../config/restrictions.ts';
import { StateFile, type StateFormat } from '../../../lib/files/state-file.ts';
import {
  anyObject,
  canonicalJson,
  DecodeError,
  integer,
  ip,
  list,
  nullable,
  type ObjectOf,
  oneOf,
  openObject,
  optional,
  string,
} from '../../../lib/text/strict-json.ts';
import { clusterId, epoch } from '../command.ts';
import { nodeId } from '../members/node-id.ts';
import { hasOptions, networksView } from '../networks/named-network.ts';
import { portsView } from '../ports/forwarded-ports.ts';
import { lease } from './lease.ts';

/** The name of the file in the data directory. */
export const LEASE_CACHE_FILE = 'dataplane.json';

const CACHE = {
  clusterId,
  epoch,
  nodeId,
  snapshot: openObject({
    index: integer(0),
    config: networkConfig,
    own: nullable(lease),
    draining: optional(list(lease, LEASES_MAX)),
    peers: list(lease, LEASES_MAX),
    memberIps: list(ip, LEASES_MAX),
    networks: optional(networksView),
    ports: optional(portsView),
  }),
};
export type LeaseCache = ObjectOf<typeof CACHE>;

const cacheFile = openObject({ body: anyObject, sha256: string });
const cacheBody = openObject({ formatVersion: oneOf(1, 2, 3, 4, 5, 6, 7), ...CACHE });

export const LEASE_CACHE_FORMAT: StateFormat<LeaseCache> = {
  schema: checkedCache,
  bytesMax: STATE_BYTES_MAX,
  stringify: withChecksum,
};

/** Reads the file. Undefined if it does not exist or is damaged. */
export async function readLeaseCache(path: string): Promise<LeaseCache | undefined> {
  return (await new StateFile(path, LEASE_CACHE_FORMAT).read()) ?? undefined;
}

export async function writeLeaseCache(path: string, cache: LeaseCache): Promise<void> {
  await new StateFile(path, LEASE_CACHE_FORMAT).write(cache);
}

function withChecksum(cache: LeaseCache): string {
  const body = canonicalJson({ formatVersion: formatVersion(cache.snapshot), ...cache });
  return `{"body":${body},"sha256":"${digest(body)}"}`;
}

/** Parses the file's content. The checksum also covers the fields that this release does not know. Throws DecodeError. */
function checkedCache(value: unknown): LeaseCache {
  const { body, sha256 } = cacheFile(value);
  if (sha256 !== digest(canonicalJson(body))) throw new DecodeError('sha256: not the checksum of the body');
  const { formatVersion: version, ...cache } = cacheBody(body);
  if (version !== formatVersion(cache.snapshot))
    throw new DecodeError('formatVersion: not that of the content');
  return cache;
}

/**
 * The lowest file format version that can hold the snapshot: 2 adds IPv6, 3 draining leases, 4 named networks, 5
 * services and network options, 6 restrictions, 7 forwarded ports and the restrictions of feature level 10.
 */
function formatVersion({ config, draining, networks, ports }: LeaseCache['snapshot']): number {
  if (ports !== undefined) return 7;
  if (networks?.list.some((network) => restrictionLevel(network) >= PROJECTS_LEVEL)) return 7;
  if (networks?.list.some(hasRestrictions)) return 6;
  if (networks?.withServices !== undefined || networks?.list.some(hasOptions)) return 5;
  if (networks !== undefined) return 4;
  if (draining !== undefined) return 3;
  return config.EnableIPv6 ? 2 : 1;
}

function digest(text: string): string {
  return hash('sha256', text);
}
