/**
 * `member promote`, `demote`, `remove` and `transfer-leader`. They are decided on the newest state of the cluster, by the
 * same rules as changes that happen without a person. What would cost the quorum is refused, with what is missing.
 */
import type { Replica } from '../cluster/replica.ts';
import type { MemberRole, NewLeader, RemovedMember, RoleChange } from '../control/answers.ts';
import type { Call } from '../control/protocol.ts';
import { EXIT, type Refusal, refuse, TsflannelError } from '../errors.ts';
import { quorumRefusal } from '../membership/leave.ts';
import type { NodeRef } from '../observe/status.ts';
import type { Member } from '../state/member.ts';
import { memberToChange } from '../state/member-match.ts';
import { roleProspect } from '../state/role-change.ts';
import { type ClusterState, memberByReplica, ownLease } from '../state/state.ts';
import { change, newestState } from './cluster-change.ts';

/** Records whether the member is to vote. Waits until it is so, unless that needs another host first. */
export async function changeRole(
  replica: Replica,
  node: string,
  role: MemberRole,
  call: Call,
): Promise<RoleChange> {
  const { state, member } = await findMember(replica, node, call);
  const { voters } = replica.raft.configuration;
  const wantsVoter = role === 'voter';
  const prospect = roleProspect({ state, voters, target: member, wantsVoter });
  if (prospect.kind === 'refused') throw new TsflannelError(prospect.refusal);
  const command = { kind: 'member-role', nodeId: member.nodeId, wantsVoter } as const;
  await change(replica, command, 'member-updated', call);
  const reached = prospect.kind === 'soon' ? await roleReached(replica, member, role, call) : false;
  if (prospect.kind === 'soon' && !reached) throw new TsflannelError(notYet(member, role));
  return {
    node: refOf(member),
    role: reached ? role : roleOf(replica, member),
    pending: prospect.kind === 'waits' ? prospect.text : null,
  };
}

/** Removes a member. `yes` frees its subnet at once; else the subnet stays reserved until the host leaves or joins again. */
export async function removeMember(
  replica: Replica,
  node: string,
  yes: boolean,
  call: Call,
): Promise<RemovedMember> {
  const { state, member } = await findMember(replica, node, call);
  const refusal = quorumRefusal(replica, member);
  if (refusal !== null && state.members.size > 1) throw new TsflannelError(refusal);
  const subnet = ownLease(state, member.nodeId)?.subnet ?? null;
  const command = { kind: 'member-remove', nodeId: member.nodeId, keepsLease: !yes } as const;
  await change(replica, command, 'member-removed', call);
  return { node: refOf(member), subnet, released: subnet !== null && yes };
}

/** Makes another voter the leader. With a null `node` the leader chooses which one. */
export async function transferLeader(replica: Replica, node: string | null, call: Call): Promise<NewLeader> {
  const target = node === null ? null : (await findMember(replica, node, call)).member;
  const leader = await replica.transferLeadership(target?.replicaId ?? null, call.signal);
  const state = requireState(replica);
  const member = memberByReplica(state, leader);
  return { leader: member === undefined ? { id: '', name: `replica ${leader}` } : refOf(member) };
}

/** Waits until the member has this role. False if the time of the call ends first. */
async function roleReached(
  replica: Replica,
  member: Member,
  role: MemberRole,
  { signal }: Call,
): Promise<boolean> {
  const hasRole = (): true | undefined =>
    roleOf(replica, member) === role && replica.raft.configuration.outgoing.length === 0 ? true : undefined;
  return (await replica.until(hasRole, signal)) === true;
}

function roleOf(replica: Replica, { replicaId }: Member): MemberRole {
  return replica.raft.configuration.voters.includes(replicaId) ? 'voter' : 'learner';
}

/** Finds a member in the newest state by its name or id, or by a beginning that only one member has. */
async function findMember(
  replica: Replica,
  node: string,
  call: Call,
): Promise<{ readonly state: ClusterState; readonly member: Member }> {
  const state = await newestState(replica, call);
  const found = memberToChange(state, node);
  if (!found.ok) throw new TsflannelError(found.refusal);
  return { state, member: found.member };
}

function requireState(replica: Replica): ClusterState {
  if (replica.state === null) throw new TsflannelError(replica.noQuorum());
  return replica.state;
}

function refOf({ nodeId, name }: Member): NodeRef {
  return { id: nodeId, name };
}

function notYet({ name }: Member, role: MemberRole): Refusal {
  const text = role === 'voter' ? `Host ${name} does not vote yet.` : `Host ${name} still votes.`;
  return refuse(
    'role-not-reached',
    EXIT.timeout,
    text,
    'It changes by itself once the hosts that it takes have kept up for 10 s; "tsflannel members" shows it.',
  );
}
