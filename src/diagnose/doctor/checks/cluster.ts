/** Checks of the agents: whether they reach each other, their clocks, voters and certificates. Pure. */
import { problem } from '../../../api/problems/catalogue.ts';
import { isPathUp, type Problem } from '../../../api/status.ts';
import { CONTACTS_MAX, type Contact, EARLIEST_TIME, type HostRecord, isInCluster } from '../host-record.ts';
import { NO_AGENT, NO_CLUSTER, type Verdict } from './verdict.ts';

/**
 * The greatest difference between two clocks that is not reported. tsflannel tolerates wrong clocks, but people who
 * compare logs do not.
 */
const CLOCK_MS_MAX = 30_000;
/** Warn if a certificate has no more than this share of its lifetime left. Renewal normally happens long before. */
const CERTIFICATE_LEFT_MIN = 0.1;
/** In a cluster with at least this many hosts that can vote, `doctor` warns if only one of them is a voter. */
const MEMBERS_FOR_VOTERS = 3;
/** Connected agents exchange a message at least this often. */
const CONNECTED_MS = 10_000;

export function evaluateTcp({ contacts, agent }: HostRecord): Verdict {
  if (contacts.length === 0) return { skipped: 'no other host is known' };
  const peers = agent.state === 'running' ? agent.status.peers : [];
  const isUp = ({ nodeId }: Contact): boolean =>
    peers.some(({ id, path }) => id === nodeId && isPathUp(path));
  // Ignore a refused connection to a host behind NAT, because the refusal comes from its router.
  const isRouter = ({ nodeId, outcome }: Contact): boolean =>
    outcome === 'refused' && peers.some(({ id, behindNat }) => id === nodeId && behindNat);
  const mayBeOff = ({ nodeId }: Contact): boolean =>
    peers.some(({ id, drained, gone }) => id === nodeId && (drained || gone));
  return contacts
    .filter(
      (contact) => contact.outcome !== 'answered' && !isRouter(contact) && !mayDialOutOnly(contact, agent),
    )
    .filter((contact) => !mayBeOff(contact))
    .map((contact) => unreached(contact, isUp(contact)));
}

/** In a large cluster, says that a passed check does not cover all hosts. */
export function contactNotes({ contacts, agent }: HostRecord): readonly string[] {
  const members = agent.state === 'running' ? (agent.members ?? []) : [];
  const others = members.filter(({ gone }) => !gone).length - 1;
  const isCut = contacts.length >= CONTACTS_MAX && others > contacts.length;
  return isCut ? [`only ${contacts.length} of the ${others} other hosts were probed`] : [];
}

/**
 * Whether the contact is a learner that need not accept this host's connections, for example behind NAT. That holds if
 * the learner has connected to this voter, or if this host is a learner too. False for a refused connection, which
 * usually means a stopped agent.
 */
function mayDialOutOnly({ nodeId, outcome }: Contact, agent: HostRecord['agent']): boolean {
  if (agent.state !== 'running' || outcome === 'refused') return false;
  const member = agent.members?.find(({ id }) => id === nodeId);
  if (member?.role !== 'learner') return false;
  return (
    agent.status.raft.role === 'learner' || (member.lastContactMs ?? Number.POSITIVE_INFINITY) < CONNECTED_MS
  );
}

/** The problem for an agent that does not respond. `isUp`: its host answers probes, so only the port is closed. */
function unreached(contact: Contact, isUp: boolean): Problem {
  if (contact.outcome === 'refused') return problem('agent-down', contact);
  return problem(isUp ? 'tcp-blocked' : 'host-unreached', contact);
}

export function evaluateClock({ contacts, membership, takenAt }: HostRecord): Verdict {
  const answers = contacts.flatMap(({ name, clockAheadMs }) =>
    clockAheadMs === null ? [] : [{ name, clockAheadMs }],
  );
  // Report a certificate that is not yet valid only if this host's clock is before `EARLIEST_TIME`. Otherwise the
  // issuer's clock may have been ahead.
  const isUnset = Date.parse(takenAt) < Date.parse(EARLIEST_TIME);
  const isEarly =
    isUnset && membership.state === 'member' && Date.parse(membership.certifiedFrom) > Date.parse(takenAt);
  if (answers.length === 0 && !isEarly) return { skipped: 'no other host has reported its time' };
  const off = answers.filter(({ clockAheadMs }) => Math.abs(clockAheadMs) > CLOCK_MS_MAX);
  if (isEarly) return [problem('clock-skew', { against: 'certificate', now: takenAt })];
  const offsets = off.map(({ clockAheadMs }) => clockAheadMs);
  const doOthersAgree = Math.max(...offsets) - Math.min(...offsets) <= CLOCK_MS_MAX;
  if (off.length === answers.length && answers.length > 1 && doOthersAgree)
    return [problem('clock-skew', { against: 'all', aheadMs: off[0]?.clockAheadMs ?? 0 })];
  return off.map(({ name, clockAheadMs }) =>
    problem('clock-skew', { against: 'peer', name, aheadMs: clockAheadMs }),
  );
}

export function evaluateVoters({ agent }: HostRecord): Verdict {
  if (agent.state !== 'running') return NO_AGENT;
  const { voters, ineligible = [] } = agent.status.raft;
  if (voters === null || agent.members === null)
    return { skipped: 'the Raft replica of this host is not running' };
  const hosts = agent.members.filter(({ ephemeral }) => !ephemeral).length;
  if (voters % 2 === 0) return [problem('voters-even', { voters })];
  if (voters === 1 && hosts - ineligible.length >= MEMBERS_FOR_VOTERS)
    return [problem('voter-alone', { hosts })];
  return [];
}

export function evaluateCertificate({ membership, takenAt }: HostRecord): Verdict {
  if (membership.state !== 'member') return NO_CLUSTER;
  const endMs = Date.parse(membership.certifiedUntil);
  const leftMs = endMs - Date.parse(takenAt);
  if (leftMs > CERTIFICATE_LEFT_MIN * (endMs - Date.parse(membership.certifiedFrom))) return [];
  return [problem('certificate-old', { leftMs })];
}

export function evaluateAgent({ agent, membership, runDir }: HostRecord): Verdict {
  switch (agent.state) {
    case 'running':
      return [];
    case 'silent':
      return [problem('agent-silent', { reason: agent.reason, runDir })];
    case 'stopped':
      if (!isInCluster(membership)) return NO_CLUSTER;
      return [problem('agent-not-running', agent)];
  }
}

/** Notes that the service is disabled. That is no problem, because a unit of the user's may start the agent instead. */
export function bootNotes({ isServiceDisabled }: HostRecord): readonly string[] {
  return isServiceDisabled
    ? ['the service is disabled, so it does not start at boot. Run "systemctl enable tsflannel".']
    : [];
}

/** Skips a check if no agent runs. Used by checks that only show problems which the agent reports. */
export function skipWithoutAgent({ agent }: HostRecord): Verdict {
  return agent.state === 'running' ? [] : NO_AGENT;
}
