/** Applies the commands about ephemeral hosts, which src/cluster/absence decides on. Pure. */
import { EXPIRED_MAX } from '../../../config/limits.ts';
import { EXIT, userError } from '../../../lib/errors.ts';
import type { CommandOf } from '../command.ts';
import { type ClusterState, memberByReplica, notAMember, type Outcome } from '../state.ts';
import { removeMember } from './member-commands.ts';

export function updateEphemeral(state: ClusterState, command: CommandOf<'ephemeral-update'>): Outcome {
  const leaderTime = Math.max(state.leaderTime, command.leaderTime);
  const changed = command.hosts.flatMap(({ replicaId, record }) => {
    const member = memberByReplica(state, replicaId);
    return member?.ephemeral === undefined
      ? []
      : [[member.nodeId, { ...member, ephemeral: record }] as const];
  });
  const members = changed.length === 0 ? state.members : new Map([...state.members, ...changed]);
  return { state: { ...state, leaderTime, members }, result: { kind: 'ephemeral-updated' } };
}

export function expireEphemeral(state: ClusterState, command: CommandOf<'ephemeral-expire'>): Outcome {
  const { nodeId, replicaId, time } = command;
  const member = state.members.get(nodeId);
  if (member === undefined) return notAMember(state, nodeId);
  if (member.replicaId !== replicaId || member.ephemeral === undefined)
    return userError(
      'request-superseded',
      EXIT.conflict,
      `Host ${member.name} was not removed, because it was promoted or has joined again meanwhile.`,
      'Run the command again.',
    );
  const expired = [...state.expired, replicaId].slice(-EXPIRED_MAX);
  const reservations = new Map([...state.reservations].filter(([, owner]) => owner !== nodeId));
  const removal = { kind: 'member-remove', time, nodeId, keepsLease: false } as const;
  return removeMember({ ...state, expired, reservations }, removal);
}
