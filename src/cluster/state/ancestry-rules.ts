/**
 * Finds proof that one state does not descend from another, without the log between them. Each rule holds for any sequence
 * of commands, however long. Changes that a later command could have undone without a trace prove nothing.
 *
 * These rules are a fallback for when the leader's list of applied commands (applied-commands.ts) cannot decide. That
 * list reveals the loss of any command, whatever it has changed, so a new kind of change needs no rule here. Pure.
 */
import { LEASE_LIFETIME_MS } from './leases/lease.ts';
import type { Member } from './members/member.ts';
import { isRemoved } from './networks/named-network.ts';
import { type ClusterState, memberByReplica, ownLease } from './state.ts';

/**
 * Names a part of the state that no sequence of commands can have changed from `earlier` to `later`;
 * undefined if there is none.
 */
export function findContradiction(earlier: ClusterState, later: ClusterState): string | undefined {
  if (later.time < earlier.time) return 'the cluster time';
  if (later.featureLevel < earlier.featureLevel) return 'the feature level';
  if (!continuesConfig(earlier, later)) return 'the configuration';
  if (!continuesMembers(earlier, later)) return 'the members';
  if (!continuesLeases(earlier, later)) return 'the leases';
  if (!continuesTokens(earlier, later)) return 'the tokens';
  return undefined;
}

/**
 * Whether the later configuration can follow from the earlier one. Each revision is created once, so both
 * states must record the same time for it.
 */
function continuesConfig(earlier: ClusterState, later: ClusterState): boolean {
  if (later.configRevision < earlier.configRevision) return false;
  const recorded = later.history.configs.find(({ revision }) => revision === earlier.configRevision);
  return recorded === undefined || recorded.time === earlier.history.configs.at(-1)?.time;
}

/**
 * Whether the later members can follow from the earlier ones. Each replica id is assigned once, and a retired one
 * never returns. So a member of `later` whose id was assigned before `earlier` must also be in `earlier`.
 */
function continuesMembers(earlier: ClusterState, later: ClusterState): boolean {
  if (later.nextReplicaId < earlier.nextReplicaId) return false;
  const existing = [...later.members.values()].filter(({ replicaId }) => replicaId < earlier.nextReplicaId);
  return existing.every(({ replicaId, nodeId }) => memberByReplica(earlier, replicaId)?.nodeId === nodeId);
}

/**
 * Whether the later leases can follow from the earlier ones. A lease that was last renewed before the earlier
 * state must have the same expiry there.
 */
function continuesLeases(earlier: ClusterState, later: ClusterState): boolean {
  const active = [...later.leases.values()].filter(({ state }) => state === 'active');
  const unrenewed = active.filter(({ expiresAt }) => expiresAt - LEASE_LIFETIME_MS < earlier.time);
  return unrenewed.every(({ nodeId, expiresAt }) => ownLease(earlier, nodeId)?.expiresAt === expiresAt);
}

/**
 * Whether the later tokens can follow from the earlier ones. A revocation is final, so an older token that is
 * still valid must be valid in the earlier state too.
 */
function continuesTokens(earlier: ClusterState, later: ClusterState): boolean {
  const valid = [...later.tokens.values()].filter(
    (token) => !token.revoked && token.createdAt < earlier.time,
  );
  return valid.every(({ id }) => earlier.tokens.get(id)?.revoked === false);
}

/**
 * Names a network that has vanished from `later`, although a removal completes only after `confirmer` has confirmed it.
 * That proves a lost history only if `confirmer` has never applied anything beyond `earlier`.
 */
export function findLostNetwork(
  earlier: ClusterState,
  later: ClusterState,
  confirmer: Member,
): string | undefined {
  const isSameReplica = memberByReplica(later, confirmer.replicaId) !== undefined;
  const hasKeptLease = later.history.tenures.some(
    ({ nodeId, from, until }) => nodeId === confirmer.nodeId && until === null && (from ?? 0) < earlier.time,
  );
  if (!isSameReplica || !hasKeptLease) return undefined;
  const remaining = new Set(later.networks.map(({ id }) => id));
  const lost = earlier.networks.find((network) => !isRemoved(network) && !remaining.has(network.id));
  return lost && `network ${lost.name}`;
}
