/**
 * Restores the effects of `member drain` and `member demote` after a recovery, which drops each host's member record
 * until the host joins again. The recovering host notes these settings in cluster.json, and proposes them as soon as it
 * sees the join. They are not in the replicated state, because a new field would keep hosts with the previous
 * release from joining after a disaster.
 */

import { Worker } from '../../lib/async/worker.ts';
import { type Log, reportTo } from '../../lib/logging/log.ts';
import { changeMembership, type FormerMember, loadClusterFile } from '../cluster-file.ts';
import type { Proposal } from '../state/command.ts';
import type { Member } from '../state/members/member.ts';
import type { ClusterState } from '../state/state.ts';

/**
 * The hosts that are drained or pinned to the learner role, whose settings must survive a recovery. `pending` lists
 * such hosts from an earlier recovery; they are included if they have not joined again. Pure.
 */
export function formerMembersOf(
  state: ClusterState,
  pending: readonly FormerMember[] = [],
): readonly FormerMember[] {
  const members = [...state.members.values()].map(({ nodeId, name, drained, wantsVoter }) => ({
    nodeId,
    name,
    drained: drained === true,
    learner: wantsVoter === false,
  }));
  const stillAway = pending.filter(({ nodeId }) => !state.members.has(nodeId));
  return [...members, ...stillAway].filter(({ drained, learner }) => drained || learner);
}

/**
 * The commands that give a returned member its former settings. A learner normally requests its role itself, but not if
 * it has lost its database. An explicit `join --voter` is respected, unless the host is in
 * `--peers`, which would have made it a voter anyway. Pure.
 */
export function restoringProposals(
  { peers }: ClusterState,
  member: Member,
  former: FormerMember,
): readonly Proposal[] {
  const { nodeId, wantsVoter, address } = member;
  const proposals: Proposal[] = [];
  const isRoleAutomatic = wantsVoter === null || (wantsVoter && peers.includes(address));
  if (former.learner && isRoleAutomatic) proposals.push({ kind: 'member-role', nodeId, wantsVoter: false });
  if (former.drained && !member.drained) proposals.push({ kind: 'member-drain', nodeId, drained: true });
  return proposals;
}

interface ProposingReplica {
  readonly state: ClusterState | null;
  isVoter(): boolean;
  propose(proposal: Proposal, signal: AbortSignal): Promise<unknown>;
  onChange(listener: () => void): void;
}

/**
 * Starts the worker that restores the settings of former members when they join again. It does so once for
 * each, so that a later `member resume` or `member promote` is not undone.
 */
export function restoreFormerMembers(replica: ProposingReplica, dataDir: string, log: Log): Worker {
  let pending: readonly FormerMember[] | null = null;

  async function run(signal: AbortSignal): Promise<void> {
    pending ??= await loadFormerMembers(dataDir);
    for (const former of pending) {
      const { state } = replica;
      const member = state?.members.get(former.nodeId);
      if (state === null || member === undefined) continue;

      const proposals = restoringProposals(state, member, former);
      if (replica.isVoter())
        await Promise.all(proposals.map((proposal) => replica.propose(proposal, signal)));
      else if (proposals.length > 0) log.error('member-not-restored', notAVoter(member));

      const rest: readonly FormerMember[] = pending.filter((one) => one !== former);
      pending = rest;
      await changeMembership(dataDir, (membership) => ({ ...membership, formerMembers: rest }));
    }
  }

  const message = 'Cannot restore the drain or role of a host that has joined again.';
  const worker = new Worker({ run, onError: reportTo(log, 'member-not-restored', message) });
  replica.onChange(() => {
    if (pending?.length !== 0) worker.wake();
  });
  worker.wake();
  return worker;
}

function notAVoter({ name }: Member): string {
  return (
    `Cannot restore the drain or role of ${name}, because this host is no longer a voter. ` +
    'Run "tsflannel member drain" or "tsflannel member demote" on a voter.'
  );
}

async function loadFormerMembers(dataDir: string): Promise<readonly FormerMember[]> {
  const file = await loadClusterFile(dataDir);
  return file?.state === 'member' ? (file.formerMembers ?? []) : [];
}
