/** What one host reports to another about its containers, flows and networks. A host may be faulty, so every field is bounded. Pure. */

import { containerFields, denial, egressDenial, reportedName as name } from '../../../api/applications.ts';
import { flow } from '../../../api/flow.ts';
import { findingFields, LOCAL_NETWORK_STATES } from '../../../api/networks.ts';
import { listeners } from '../../../api/why.ts';
import { DENIALS_MAX, LEASES_MAX } from '../../../config/limits.ts';
import { cached } from '../../../lib/collections/immutable.ts';
import { printable } from '../../../lib/text/printable.ts';
import {
  boolean,
  cidr,
  integer,
  ip,
  list,
  nullable,
  oneOf,
  openObject,
  optional,
  type Parsed,
  string,
  text,
} from '../../../lib/text/strict-json.ts';
import { LABEL } from '../../state/containers/names.ts';
import { replicaId } from '../../state/members/member.ts';

/** The most containers, and the most flows, that one host reports. */
export const CONTAINERS_MAX = 2_000;
export const FLOWS_MAX = 2_000;
/** The size limit of one host's containers, as JSON. */
export const CONTAINER_BYTES_MAX: number = 1 << 20;
/** How many removed containers, and how many failed lookups, a host remembers. */
export const REMOVED_MAX = 128;
export const LOOKUPS_MAX = 128;
/** The most containers whose listening sockets a host reads to explain refused connections. */
export const REFUSING_MAX = 8;
/** The most containers of one named network, running ones first. A Linux bridge has at most 1,024 ports. */
export const NETWORK_CONTAINERS_MAX = 1_024;
/**
 * The most address ranges that a host reports as in use. It reports at most one for each /16 of the largest address
 * pool, and one for each range wider than a /16.
 */
export const RANGES_MAX = 512;

const sentence = (value: unknown): string => printable(string(value).slice(0, 1_024));
const warnings = list(sentence, 4);

const hostContainer = openObject(containerFields);
export type HostContainer = Parsed<typeof hostContainer>;

export const containerReport = openObject({
  /** A digest of the containers. */
  version: name,
  /** The host's containers; null if the request named this `version`, which means that the requester has them. */
  containers: nullable(list(hostContainer, CONTAINERS_MAX)),
  /** The removed containers, sent with `containers`. */
  removed: optional(list(hostContainer, REMOVED_MAX)),
  /** False if the container runtime cannot be read. An empty list then does not mean that there are no containers. */
  isKnown: boolean,
  truncated: boolean,
  warnings,
  /**
   * When this host last heard from each member that it has lost contact with. Learners have no sessions with each other,
   * so this is how they learn that another learner is down.
   */
  lost: list(openObject({ replica: replicaId, agoMs: integer(0, 2 ** 42) }), LEASES_MAX),
});
export type ContainerReport = Parsed<typeof containerReport>;

export const flowReport = openObject({
  flows: list(flow, FLOWS_MAX),
  denials: optional(list(denial, DENIALS_MAX)),
  egressDenials: optional(list(egressDenial, DENIALS_MAX)),
  /** The failed DNS lookups of short names, by container. */
  lookups: optional(
    list(
      openObject({ container: name, name: text(LABEL), count: integer(0), ageSeconds: integer(0) }),
      LOOKUPS_MAX,
    ),
  ),
  /** The listening sockets of each container on this host that has refused connections. */
  refusing: optional(list(openObject({ address: ip, listeners }), REFUSING_MAX)),
  truncated: boolean,
  warnings,
  hidesBridgeTraffic: boolean,
});
export type FlowReport = Parsed<typeof flowReport>;

export const rangesReport = openObject({
  ranges: list(openObject({ range: cidr, by: sentence }), RANGES_MAX),
});

export const networkReport = openObject({
  state: oneOf(...LOCAL_NETWORK_STATES, 'unknown'),
  reason: nullable(sentence),
  rulesRefused: optional(boolean),
  featureFailed: optional(boolean),
  ...findingFields,
  containers: nullable(
    list(openObject({ name: sentence, address: nullable(ip), running: boolean }), NETWORK_CONTAINERS_MAX),
  ),
});

const jsonBytes = cached((item: object) => Buffer.byteLength(JSON.stringify(item)));

/** The first items that fit into `bytesMax` as JSON. */
export function withinBytes<T extends object>(items: readonly T[], bytesMax: number): readonly T[] {
  let bytes = 0;
  const firstLeftOut = items.findIndex((item) => {
    bytes += jsonBytes(item) + 1;
    return bytes > bytesMax;
  });
  return firstLeftOut < 0 ? items : items.slice(0, firstLeftOut);
}
