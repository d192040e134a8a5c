/**
 * `status --wait healthy`. Plain `status` passes what is not known yet, as just after a start. This waits
 * until it is known: each path has replied to a new probe, and each check that lags has run again.
 */
import { briefProblems, shownProblems } from '../../../api/problems/explain.ts';
import type { Status } from '../../../api/status.ts';
import { type Lease, leaseSide } from '../../../cluster/state/leases/lease.ts';
import { PEER_ALLOWANCE } from '../../../dataplane/paths/probe-rate.ts';
import { deadline, untilAborted } from '../../../lib/deadline.ts';
import { shortList, TsflannelError, type UserError } from '../../../lib/errors.ts';
import type { Cidr } from '../../../lib/net/cidr.ts';
import { FAMILIES } from '../../../lib/net/ip.ts';
import { pause, pollUntil } from '../../../lib/poll.ts';
import type { HostNetwork } from '../../network/host-network.ts';
import { probesPaths, waitTimeout } from './network-state.ts';

const REPLY_POLL_MS = 50;
/** The pause after an attempt, which has read the firewall and queried other hosts. */
const RETRY_MS = 500;
/** How long the search for the cause may last after the timeout. The control socket waits a little longer. */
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

    // The checks look at the paths in use, so they count only if those were verified before.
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
  return snapshot.peers
    .filter((peer) => !probedSubnets(peer).every((subnet) => paths.isVerified(subnet, sinceMs)))
    .filter(mustReply);
}

/** A subnet has no path while its host announces no usable address in that family. */
function probedSubnets(peer: Lease): readonly Cidr[] {
  return FAMILIES.flatMap((family) => leaseSide(peer, family)?.subnet ?? []);
}

/** Names the first error that `status` shows, or else the peers that have not replied. */
function notHealthy(status: Status | undefined, unverified: readonly string[]): UserError {
  const problems = status === undefined ? [] : shownProblems(briefProblems(status));
  if (unverified.length === 0) return waitTimeout('healthy', problems);

  const noReply = {
    severity: 'error',
    text: `No probe to ${shortList(unverified, NAMES_MAX)} has had a reply.`,
    fix: 'Run "tsflannel doctor" for the cause.',
  } as const;
  return waitTimeout('healthy', [...problems, noReply]);
}
