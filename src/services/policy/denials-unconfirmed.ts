/**
 * The connection attempts that were dropped because another host has not yet confirmed a local container's identity.
 * They are shown while that lasts, and never stored: the remote end's identity may be outdated, so they would suggest
 * labels for the wrong container. Pure.
 */

import { isDeepStrictEqual } from 'node:util';
import type { Denial } from '../../api/applications.ts';
import { DENIALS_MAX } from '../../config/limits.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { identityName } from '../catalog/permissions.ts';
import { closureBetween } from '../catalog/unconfirmed.ts';
import type { RecordedAttempt } from './attempt-log.ts';
import type { PolicyNetwork } from './policy-networks.ts';

/** The denial for an attempt that was dropped for an unconfirmed address; null if both ends are confirmed. */
export function unconfirmedDenial(
  { lastMs, ...attempt }: RecordedAttempt,
  networks: readonly PolicyNetwork[],
  nowMs: number,
): Denial | null {
  for (const { name, local, closures = [] } of networks) {
    const closure = closureBetween(closures, attempt.from, attempt.to);
    if (closure === undefined || attempt.port === 0) continue;
    const endAt = (address: Ip): string => {
      const identity = local.find((each) => each.address === address);
      return identity === undefined ? address : identityName(identity);
    };
    return {
      ...attempt,
      network: name,
      enforced: true,
      client: endAt(attempt.from),
      server: endAt(attempt.to),
      ageSeconds: Math.max(0, Math.floor((nowMs - lastMs) / 1_000)),
      entries: [],
      missingEntry: null,
      unconfirmedBy: closure.hostName,
    };
  }
  return null;
}

/**
 * The attempts that would still be dropped after the networks have changed, for the same reason and between the same
 * containers. Of several attempts with the same addresses, protocol and port, only the first is kept.
 */
export function stillUnconfirmed(
  attempts: readonly RecordedAttempt[],
  before: readonly PolicyNetwork[],
  after: readonly PolicyNetwork[],
): readonly RecordedAttempt[] {
  const lasting = attempts.filter((attempt) => {
    const denial = unconfirmedDenial(attempt, before, attempt.lastMs);
    return denial !== null && isDeepStrictEqual(denial, unconfirmedDenial(attempt, after, attempt.lastMs));
  });
  const byTraffic = groupBy(lasting, ({ from, to, protocol, port }) => `${from} ${to} ${protocol} ${port}`);
  return [...byTraffic.values()].map(([first]) => first).slice(0, DENIALS_MAX);
}
