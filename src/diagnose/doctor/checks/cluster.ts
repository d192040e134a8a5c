/** Checks of the agents: whether they reach each other, their clocks, voters, certificates and versions. Pure. */
import { isPathUp, type Problem } from '../../../api/status.ts';
import { FEATURE_LEVEL } from '../../../cluster/state/command.ts';
import type { Contact, HostRecord } from '../host-record.ts';
import { failed, NO_AGENT, NO_CLUSTER, type Verdict, warning } from './verdict.ts';

/**
 * The greatest difference between two clocks that is not reported. tsflannel tolerates wrong clocks, but people who
 * compare logs do not.
 */
const CLOCK_MS_MAX = 30_000;
/** Warn if a certificate has no more than this share of its lifetime left. Renewal normally happens long before. */
const CERTIFICATE_LEFT_MIN = 0.1;
/** In a cluster with at least this many hosts, `doctor` warns if only one of them is a voter. */
const MEMBERS_FOR_VOTERS = 3;

export function evaluateTcp({ contacts, agent }: HostRecord): Verdict {
  if (contacts.length === 0) return { skipped: 'no other host is known here' };
  const peers = agent.state === 'running' ? agent.status.peers : [];
  const isUp = ({ nodeId }: Contact): boolean =>
    peers.some(({ id, path }) => id === nodeId && isPathUp(path));
  return contacts
    .filter(({ outcome }) => outcome !== 'answered')
    .map((contact) => unreached(contact, isUp(contact)));
}

/** The problem for an agent that does not answer. `isUp`: its host answers probes, so only the port is closed. */
function unreached({ name, ip, port, outcome }: Contact, isUp: boolean): Problem {
  const where = `${name} (${ip})`;
  if (outcome === 'refused')
    return warning(
      'agent-down',
      `No agent listens on TCP port ${port} of ${where}.`,
      `Start the agent there. If the host has a new address, name it with "tsflannel agent --contact".`,
    );
  return isUp
    ? failed(
        'tcp-blocked',
        `TCP port ${port} of ${where} does not answer, although that host is up.`,
        `Open TCP port ${port} between the two hosts, in both directions.`,
      )
    : warning(
        'host-unreached',
        `Nothing answers on TCP port ${port} of ${where}.`,
        `Check that the host is up and that TCP port ${port} is open between the two hosts.`,
      );
}

export function evaluateClock({ contacts, membership, takenAt }: HostRecord): Verdict {
  const answers = contacts.flatMap(({ name, clockAheadMs }) =>
    clockAheadMs === null ? [] : [{ name, clockAheadMs }],
  );
  const isEarly = membership.state === 'member' && Date.parse(membership.certifiedFrom) > Date.parse(takenAt);
  if (answers.length === 0 && !isEarly) return { skipped: 'no other host has told its time' };
  const off = answers.filter(({ clockAheadMs }) => Math.abs(clockAheadMs) > CLOCK_MS_MAX);
  const fix =
    'Synchronise it with NTP ("timedatectl"). Only times in logs are wrong; leases and membership do not depend on it.';
  const skew = (text: string): Problem => warning('clock-skew', text, fix);
  if (isEarly)
    return [skew(`The clock of this host shows ${takenAt}, which is before its certificate was issued.`)];
  if (off.length === answers.length && answers.length > 1) {
    const difference = durationText(off[0]?.clockAheadMs ?? 0);
    return [skew(`The clock of this host differs from those of all other hosts by ${difference}.`)];
  }
  return off.map(({ name, clockAheadMs: ms }) =>
    skew(`The clock of ${name} is ${durationText(ms)} ${ms > 0 ? 'ahead of' : 'behind'} this host's.`),
  );
}

function durationText(ms: number): string {
  const seconds = Math.round(Math.abs(ms) / 1_000);
  if (seconds < 120) return `${seconds} s`;
  const hours = Math.round(seconds / 3_600);
  if (hours < 2) return `${Math.round(seconds / 60)} min`;
  return hours < 48 ? `${hours} h` : `${Math.round(hours / 24)} days`;
}

export function evaluateVoters({ agent }: HostRecord): Verdict {
  if (agent.state !== 'running') return NO_AGENT;
  const { voters } = agent.status.raft;
  if (voters === null || agent.members === null) return { skipped: 'the replica of this host does not run' };
  const hosts = agent.members.length;
  if (voters % 2 === 0)
    return [
      warning(
        'voters-even',
        `${voters} hosts vote, which tolerates no more failures than ${voters - 1}.`,
        voters === 2
          ? 'Join a third host, or make a learner a voter with "tsflannel member promote".'
          : 'Make another host a voter with "tsflannel member promote", or one a learner with "tsflannel member demote".',
      ),
    ];
  if (voters === 1 && hosts >= MEMBERS_FOR_VOTERS)
    return [
      warning(
        'voter-alone',
        `Only one of ${hosts} hosts votes, so the cluster cannot be changed while that host is down.`,
        'Make two more hosts voters with "tsflannel member promote".',
      ),
    ];
  return [];
}

export function evaluateCertificate({ membership, takenAt }: HostRecord): Verdict {
  if (membership.state !== 'member') return NO_CLUSTER;
  const endMs = Date.parse(membership.certifiedUntil);
  const leftMs = endMs - Date.parse(takenAt);
  if (leftMs > CERTIFICATE_LEFT_MIN * (endMs - Date.parse(membership.certifiedFrom))) return [];
  const when = leftMs < 0 ? `expired ${durationText(leftMs)} ago` : `expires in ${durationText(leftMs)}`;
  return [
    warning(
      'certificate-old',
      `The certificate of this host ${when} and was not renewed.`,
      'Check that the clock of this host is right and that its agent reaches the voters, which renew it. Connections go on meanwhile.',
    ),
  ];
}

export function evaluateVersion({ agent, version, contacts }: HostRecord): Verdict {
  if (agent.state !== 'running') return NO_AGENT;
  const others = olderHosts(contacts);
  if (agent.version === version) return others;
  return [
    warning(
      'version-skew',
      `The running agent has version ${agent.version}, but version ${version} is installed.`,
      'Restart the agent ("systemctl restart tsflannel"); containers keep talking meanwhile.',
    ),
    ...others,
  ];
}

/** Warns of hosts with a lower feature level. Versions with the same level can run together indefinitely. */
function olderHosts(contacts: readonly Contact[]): readonly Problem[] {
  const answers = contacts.flatMap(({ name, featureLevel }) =>
    featureLevel === null ? [] : [{ name, featureLevel }],
  );
  const newest = Math.max(FEATURE_LEVEL, ...answers.map(({ featureLevel }) => featureLevel));
  const older = [
    ...(FEATURE_LEVEL < newest ? ['this host'] : []),
    ...answers.filter(({ featureLevel }) => featureLevel < newest).map(({ name }) => name),
  ];
  if (older.length === 0) return [];
  return [
    warning(
      'older-hosts',
      `tsflannel on ${older.join(', ')} is older than on other hosts, so the cluster cannot use new features.`,
      'Upgrade tsflannel there and restart the agent; containers keep talking meanwhile.',
    ),
  ];
}

export function evaluateAgent({ agent, membership, runDir }: HostRecord): Verdict {
  switch (agent.state) {
    case 'running':
      return [];
    case 'silent':
      return [
        failed(
          'agent-silent',
          agent.reason,
          `Read its log ("journalctl -u tsflannel", or agent.log in ${runDir}), and restart it.`,
        ),
      ];
    case 'stopped':
      if (membership.state !== 'member') return { skipped: 'this host is no member of a cluster' };
      return [
        failed(
          'agent-not-running',
          'No agent is running on this host. Containers stay connected, but nothing is repaired.',
          'Start it with "systemctl start tsflannel" or "tsflannel agent".',
        ),
      ];
  }
}

/** Skips a check if no agent runs. Used by checks that only show problems which the agent reports. */
export function skipWithoutAgent({ agent }: HostRecord): Verdict {
  return agent.state === 'running' ? [] : NO_AGENT;
}
