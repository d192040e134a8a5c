/**
 * The attempts that were dropped because an address is not confirmed. They are shown while that lasts, and never stored:
 * the remote end's identity may be outdated, so they would suggest labels for the wrong container. Pure.
 */
import type { Denial } from '../../api/applications.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { identityName } from '../catalog/permissions.ts';
import { closureBetween } from '../catalog/unconfirmed.ts';
import type { RecordedAttempt } from './attempt-log.ts';
import type { PolicyNetwork } from './policy-networks.ts';

/** Null if both ends are confirmed. */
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
