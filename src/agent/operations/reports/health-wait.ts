/**
 * `status --wait healthy`. Plain `status` counts what is not known yet as healthy, as just after a start. This waits
 * until each path has replied to a new probe, and each periodic check has run again.
 */
import { commandWord } from '../../../api/problems/definition.ts';
import { briefProblems, shownProblems } from '../../../api/problems/explain.ts';
import { lacksCause } from '../../../api/problems/traits.ts';
import type { Problem, Status } from '../../../api/status.ts';
import { type Lease, leaseSide } from '../../../cluster/state/leases/lease.ts';
import { PEER_ALLOWANCE } from '../../../dataplane/paths/probe-rate.ts';
import { deadline, untilAborted } from '../../../lib/async/deadline.ts';
import { pause, pollUntil } from '../../../lib/async/poll.ts';
import { shortList, TsflannelError, type UserError } from '../../../lib/errors.ts';
import type { Cidr } from '../../../lib/net/cidr.ts';
import { FAMILIES } from '../../../lib/net/ip.ts';
import type { HostNetwork } from '../../network/host-network.ts';
import { probesPaths, waitTimeout } from './network-state.ts';

const REPLY_POLL_MS = 50;
/** The pause between attempts, each of which reads the firewall and queries other hosts. */
const RETRY_MS = 500;
/**
 * The time limit for reading the status once more after the timeout, to name the cause in the error. The control socket
 * waits a little longer.
 */
const CAUSE_MS = 300;
const NAMES_MAX = 5;

export interface AwaitedHost {
  readonly network: HostNetwork;
  /** Whether this peer must reply to probes. */
  readonly mustReply: (peer: Lease) => boolean;
  /** Brings the leases and problems up to date. False if something is not known yet. */
  readonly recheck: (signal: AbortSignal) => Promise<boolean>;
  readonly status: () => Promise<Status>;
}

/** Resolves with the status of the healthy host. Throws TsflannelError (exit 8) when the signal aborts. */
export async function waitUntilHealthy(host: AwaitedHost, signal: AbortSignal): Promise<Status> {
  const startMs = performance.now();
  const isVerified = (): boolean => unverifiedPeers(host, startMs).length === 0;
  let status: Status | undefined;

  while (!signal.aborted) {
    host.network.dataPlane.paths.probe(unverifiedPeers(host, startMs).flatMap(probedSubnets));
    const wasVerified = await pollUntil(
      isVerified,
      deadline(PEER_ALLOWANCE.intervalMs, signal),
      REPLY_POLL_MS,
    );

    // The checks examine the paths in use, so their result counts only if the paths were verified first.
    const isKnown = await untilAborted(host.recheck(signal), signal);
    const current = await untilAborted(host.status(), signal);
    if (wasVerified && isKnown && current?.health === 'healthy' && isVerified()) return current;

    status = current ?? status;
    await pause(RETRY_MS, signal);
  }

  status = (await untilAborted(host.status(), deadline(CAUSE_MS))) ?? status;
  const names = unverifiedPeers(host, startMs).map(({ nodeId }) => host.network.nameOf(nodeId));
  throw new TsflannelError(notHealthy(status, [...new Set(names)]));
}

function unverifiedPeers({ network, mustReply }: AwaitedHost, sinceMs: number): readonly Lease[] {
  const { snapshot, paths } = network.dataPlane;
  if (snapshot === null || !probesPaths(network)) return [];
  // Do not wait for a peer if this host's firewall drops only the probes to it: no reply will come, but traffic can
  // pass.
  const isSettled = (subnet: Cidr): boolean =>
    paths.isVerified(subnet, sinceMs) || network.output.dropsOnlyProbes(subnet);
  return snapshot.peers.filter((peer) => !probedSubnets(peer).every(isSettled)).filter(mustReply);
}

/** The subnets of a peer that are probed. A subnet has no path while its host announces no usable address in that family. */
function probedSubnets(peer: Lease): readonly Cidr[] {
  return FAMILIES.flatMap((family) => leaseSide(peer, family)?.subnet ?? []);
}

/** The timeout error, which names the first error that `status` shows, or else the peers that have not replied. */
function notHealthy(status: Status | undefined, unverified: readonly string[]): UserError {
  const problems = status === undefined ? [] : briefProblems(status);
  const noReply = {
    severity: 'error',
    text: `No probe to ${shortList(unverified, NAMES_MAX)} has had a reply.`,
    fix: 'Run "tsflannel doctor" for the cause.',
  } as const;
  const error = waitTimeout('healthy', [
    ...shownProblems(problems),
    ...(unverified.length > 0 ? [noReply] : []),
  ]);

  // Advise draining only if there is a leader: it needs a quorum, and Kubernetes nodes have no Raft.
  const absent = status?.raft?.leader ? absentPeers(problems, unverified) : [];
  return absent.length === 0 ? error : { ...error, fix: `${error.fix} ${drainAdvice(absent)}` };
}

/** The peers that may simply be switched off. Empty if the first error points to another cause. */
function absentPeers(problems: readonly Problem[], unverified: readonly string[]): readonly string[] {
  const errors = problems.filter(({ severity }) => severity === 'error');
  const [first] = errors;
  if (first === undefined) return unverified;
  return isAbsence(first) ? [...new Set(errors.filter(isAbsence).flatMap(({ peers = [] }) => peers))] : [];
}

function isAbsence(error: Problem): boolean {
  return error.code === 'voter-missing' || (error.code === 'peer-down' && lacksCause(error));
}

function drainAdvice(names: readonly string[]): string {
  const [name = ''] = names;
  return names.length === 1
    ? `If ${name} is meant to be off, run "tsflannel member drain ${commandWord(name, 'HOST')}" on a voter to continue without it.`
    : `If ${shortList(names, NAMES_MAX)} are meant to be off, run "tsflannel member drain HOST" on a voter for each, to continue without them.`;
}
