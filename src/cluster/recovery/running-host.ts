/**
 * The recovery plan as a running agent sees it, for another host or for itself. Turns the replica's knowledge and
 * the last survey into a situation for recovery-plan.ts, as stopped-host.ts does with a host's files. Only reads.
 */
import type { ReplicaId } from '../../../raft/index.ts';
import type { Step } from '../../api/problems/recovery-steps.ts';
import { formatAddress } from '../../config/user-input.ts';
import type { HostWithDiskFault } from '../peers/disk-faults.ts';
import { endpointsFrom } from '../peers/member-endpoints.ts';
import { replicaStatusOf, votersNamed } from '../peers/replica-status.ts';
import type { Replica } from '../replica/replica.ts';
import type { Member } from '../state/members/member.ts';
import type { NodeId } from '../state/members/node-id.ts';
import { memberByReplica } from '../state/state.ts';
import type { Epoch } from './epoch-order.ts';
import { type DataAtRisk, dataAtRiskOf, type Report, recoveryPlan } from './recovery-plan.ts';

export interface RunningHost {
  readonly replica: Replica;
  readonly epoch: Epoch;
  /** The responses to this host's last survey of the other hosts; empty if it needs none. */
  readonly reports: readonly Report[];
}

export interface Advice {
  readonly step: Step;
  readonly dataAtRisk: DataAtRisk | null;
}

/**
 * The recovery plan for a member that is in `epoch`. Null until the log has reached the running host's own join.
 */
export function adviceFor(running: RunningHost, { nodeId: id, name }: Member, epoch: Epoch): Advice | null {
  const { replica } = running;
  const own = ownReport(running);
  if (own === null) return null;

  const reports = [own, ...reportsAbout(id, running)];
  const step = recoveryPlan({
    kind: 'outside',
    host: { id, name, epoch },
    self: null,
    voters: votersNamed(replica),
    detectors: detectorsOf(replica).map(({ nodeId, name, behindNat }) => ({ id: nodeId, name, behindNat })),
    rolledBackOrDamaged: replica.diskFaults.ids,
    reports,
  });
  return { step, dataAtRisk: shownPartOf(dataAtRiskOf(step, reports), replica) };
}

export function adviceForDiskFault(
  running: RunningHost,
  { member, fault }: HostWithDiskFault,
): Advice | null {
  const { replica, epoch, reports } = running;
  const own = memberByReplica(replica.state, replica.id);
  // If this host is a learner and the member whose session it refused is still running, plan the recovery of this host
  // instead. Voters do not stop because a learner has refused them.
  const isRunning = fault === null && reports.some(({ id }) => id === member.nodeId);
  if (isRunning && own !== undefined && !replica.isVoter()) return adviceFor(running, own, epoch);

  // Any host may say that it is in an earlier epoch. Only a trusted host may claim a later epoch, because that would make
  // this host the outdated one.
  const number = fault?.epoch ?? epoch.number;
  const counts = number < epoch.number || replica.trust.counts('newer-epoch', member.replicaId);
  const isInOtherEpoch = number !== epoch.number && counts;
  const advice = adviceFor(running, member, isInOtherEpoch ? { number, cas: [] } : epoch);
  if (advice?.step.kind !== 'rejoin') return advice;

  const contact = contactFor({ member, fault }, replica);
  return contact === null ? advice : { ...advice, step: { ...advice.step, contact } };
}

/**
 * The address that a restored host must pass to `rejoin`, or null. The host that detected the rollback may be the only
 * current member that the restored files list, so an address is needed unless that host is running.
 */
function contactFor({ member, fault }: HostWithDiskFault, replica: Replica): string | null {
  const { id, raft, state } = replica;
  const isRunning = (host: ReplicaId): boolean => host === id || replica.reachesAgent(host);
  const detector = fault?.witness && state?.members.get(fault.witness);
  if (detector && isRunning(detector.replicaId)) return null;

  const voter = memberByReplica(state, raft.configuration.voters.find(isRunning) ?? id);
  const [endpoint] = voter === undefined ? [] : endpointsFrom(member, voter);
  return endpoint === undefined ? null : formatAddress(endpoint.host, endpoint.port);
}

/** The hosts that have detected other hosts' rollbacks, by having seen later states of them. */
export function detectorsOf({ diskFaults, state }: Replica): readonly Member[] {
  return diskFaults.all.flatMap(({ fault }) => (fault?.witness && state?.members.get(fault.witness)) ?? []);
}

function ownReport({ replica, epoch }: RunningHost): Report | null {
  const status = replicaStatusOf(replica, replica.diskFaults.ids);
  if (status === null) return null;

  const { unfit: rolledBackOrDamaged, ...rest } = status;
  const objections = { rolledBackOrDamaged, hasDiverged: replica.conflictWith !== null };
  return { ...rest, rolledBackOrDamaged, id: replica.identity.nodeId, epoch, sender: 'member', objections };
}

/** The responses to this host's survey, adapted for planning the recovery of `host`. */
function reportsAbout(host: NodeId, { replica, reports }: RunningHost): readonly Report[] {
  // Ignore the responses of hosts that have reported a disk fault: they may date from before those hosts stopped.
  const stopped = replica.diskFaults.all.flatMap(({ member, fault }) =>
    fault === null ? [] : member.nodeId,
  );
  const current = reports.filter(({ id }) => !stopped.some((one) => one === id));

  // `sender` says how a responder sees this host. That this host is a clone or was removed says nothing about `host`.
  const applies = ({ sender }: Report): boolean =>
    sender === 'unknown' || (host === replica.identity.nodeId && sender === 'running');
  return current.map((report) => (applies(report) ? report : { ...report, sender: 'member' }));
}

/**
 * The part of the data at risk that this host reports. A learner names only losses that involve itself, or
 * hundreds of learners would fetch each other's contents.
 */
function shownPartOf(dataAtRisk: DataAtRisk | null, replica: Replica): DataAtRisk | null {
  if (dataAtRisk === null || replica.isVoter()) return dataAtRisk;

  const isOwn = ({ id }: Report): boolean => id === replica.identity.nodeId;
  const others = isOwn(dataAtRisk.kept) ? dataAtRisk.others : dataAtRisk.others.filter(isOwn);
  return others.length === 0 ? null : { ...dataAtRisk, others };
}
