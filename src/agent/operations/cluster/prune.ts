/** `member prune`: finds the learners that no voter reaches, and removes them with their subnets. */

import type { GoneHost, GoneHosts } from '../../../api/prune.ts';
import { downtimeMs, evidenceOf, isReached } from '../../../cluster/absence/evidence.ts';
import { ROLL_CALL_MAX } from '../../../cluster/rpc/rpc.ts';
import type { Proposal } from '../../../cluster/state/command.ts';
import { leaseKey } from '../../../cluster/state/leases/lease.ts';
import type { Member } from '../../../cluster/state/members/member.ts';
import { toNodeId } from '../../../cluster/state/members/node-id.ts';
import { type ClusterState, memberByReplica, ownLease } from '../../../cluster/state/state.ts';
import { EXIT, shortList, TsflannelError } from '../../../lib/errors.ts';
import { localState } from '../../cluster/local-state.ts';
import { change, newestState, type Operation } from '../operation.ts';
import { lastRolesOfAll } from '../ports/port-reports.ts';
import { unlessInEffect } from './lost-response.ts';

interface Search {
  readonly downForMs: number;
  /** The node ids to check; by default those of all learners. */
  readonly ids?: readonly string[];
  /**
   * The names of the unreachable voters that the user was warned about. Any other unreachable voter aborts the
   * search. If this is left out, none does.
   */
  readonly missingVoters?: readonly string[];
  /** Called for each host right after it was found to be gone. */
  readonly onGone?: (member: Member) => Promise<void>;
}

export function listGoneHosts(operation: Operation, downForMs: number): Promise<GoneHosts> {
  return findGoneHosts(operation, { downForMs });
}

/**
 * Removes the hosts that the user has confirmed. Checks them again, because they may have returned while the user read
 * the list.
 */
export function pruneHosts(
  operation: Operation,
  confirmed: Required<Omit<Search, 'onGone'>>,
): Promise<GoneHosts> {
  return findGoneHosts(operation, { ...confirmed, onGone: (member) => remove(operation, member) });
}

async function findGoneHosts(operation: Operation, search: Search): Promise<GoneHosts> {
  const { downForMs, ids, missingVoters: accepted, onGone } = search;
  const { replica, signal } = operation;
  const state = await newestState(operation);
  const isDisconnectedLearner = ({ replicaId }: Member): boolean =>
    memberByReplica(replica.state, replicaId) !== undefined &&
    !replica.isVoter(replicaId) &&
    !replica.reachesAgent(replicaId);
  const chosen = [...state.members.values()].filter(({ nodeId }) => ids?.includes(nodeId) ?? true);
  const unchecked = chosen.filter(isDisconnectedLearner);
  const hosts: GoneHost[] = [];
  const missingVoters = new Set<string>();
  while (unchecked.length > 0 && !signal.aborted) {
    const batch = unchecked.splice(0, ROLL_CALL_MAX);
    const roll = await replica.rollCall.call(batch);
    for (const voter of roll.missingVoters) missingVoters.add(replica.nameOf(voter));
    const newlyMissing = [...missingVoters].filter(
      (name) => accepted !== undefined && !accepted.includes(name),
    );
    if (newlyMissing.length > 0) throw votersLost(newlyMissing, hosts.length);
    for (const member of batch) {
      const evidence = evidenceOf(roll, member);
      const downMs = downtimeMs(state, member, evidence, replica.clusterTime);
      if (isReached(evidence) || downMs < downForMs || !isDisconnectedLearner(member)) continue;
      await onGone?.(member);
      hosts.push(describe(state, member, downMs));
    }
  }
  if (unchecked.length > 0) throw timedOut(unchecked.length);
  const nodeIds = hosts.map(({ id }) => toNodeId(id));
  return {
    hosts,
    forwardedPorts: lastRolesOfAll(state, nodeIds),
    missingVoters: [...missingVoters],
  };
}

async function remove(operation: Operation, { nodeId, replicaId, ephemeral }: Member): Promise<void> {
  const command: Proposal = ephemeral
    ? { kind: 'ephemeral-expire', nodeId, replicaId }
    : { kind: 'member-remove', nodeId, keepsLease: false };
  const removing = change(operation, command, 'member-removed');
  await unlessInEffect(operation, removing, ({ members }) => !members.has(nodeId));
  for (const [subnet, owner] of localState(operation.replica).reservations)
    if (owner === nodeId) await change(operation, { kind: 'unreserve', subnet }, 'unreserved');
}

function describe(
  state: ClusterState,
  { nodeId, name, drained, ephemeral }: Member,
  downMs: number,
): GoneHost {
  const lease = ownLease(state, nodeId);
  const subnet = lease === undefined ? null : leaseKey(lease);
  return {
    id: nodeId,
    name,
    ...(drained && { drained }),
    ephemeral: ephemeral !== undefined,
    subnet,
    downMs,
  };
}

function timedOut(unchecked: number): TsflannelError {
  const text = `Timed out with ${unchecked} of the hosts still to be checked.`;
  return TsflannelError.of('timeout', EXIT.timeout, text, 'Run the command again with a longer --timeout.');
}

function votersLost(names: readonly string[], removed: number): TsflannelError {
  const text = `Stopped after removing ${removed} of the hosts, because these voters no longer respond: ${shortList(names)}.`;
  return TsflannelError.of('timeout', EXIT.timeout, text, 'Check those voters, then run the command again.');
}
