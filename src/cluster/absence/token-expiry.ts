/** Warns before an autoscaling group loses its last token, which nobody would notice until the group needs a host. Pure. */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { ClusterTime } from '../state/leases/lease.ts';
import { checkToken } from '../state/members/token.ts';
import type { ClusterState } from '../state/state.ts';
import { ephemeralMembers } from './absence-rules.ts';

/**
 * The longest notice before a token expires. Up to this limit, the warning covers the last quarter of the
 * token's lifetime.
 */
const NOTICE_MS_MAX = 7 * 24 * 3_600_000;

export function expiringToken(state: ClusterState, now: ClusterTime): Problem | null {
  const validButForAge = [...state.tokens.values()].filter(
    (token) => token.ephemeral && checkToken(token, token.createdAt).ok,
  );
  const [last] = validButForAge.toSorted((a, b) => b.expiresAt - a.expiresAt);
  if (last === undefined) return null;
  const leftMs = last.expiresAt - now;
  const noticeMs = Math.min((last.expiresAt - last.createdAt) / 4, NOTICE_MS_MAX);
  const isAbandoned = leftMs <= 0 && ephemeralMembers(state).length === 0;
  if (leftMs > noticeMs || isAbandoned) return null;
  return problem('ephemeral-token-expiring', { id: last.id, leftMs });
}
