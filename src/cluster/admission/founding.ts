/**
 * Keeps two clusters from being created on one set of hosts. Before `init` creates a cluster, it asks the hosts named by
 * `--peers` whether one of them is in a cluster already, or is creating one that includes this host. If two hosts run
 * `init` at the same time, the one with the higher address gives way. Hosts that do not respond are ignored.
 */
import { setTimeout as delay } from 'node:timers/promises';
import type { Endpoint } from '../../../raft/index.ts';
import { EXIT, type UserError, userError } from '../../lib/errors.ts';
import { compareIp, type Ip } from '../../lib/net/ip.ts';
import { probe } from '../rpc/probe.ts';
import type { AnswerOf } from '../rpc/rpc.ts';
import { formatEndpoint } from './admission-request.ts';

/** The stage of `init`, which probes the hosts in `--peers` twice: first as `initialising`, then as `founding`. */
export type FoundingRound = 'initialising' | 'founding';

/** Timeout of a probe. A host on the same network answers in milliseconds; one that is down must not hold up `init`. */
const PROBE_MS = 1_000;
/**
 * How often to repeat the probe of a peer that is still `initialising`. The repeats last longer than that stage, and stay
 * below the peer's limit of connections per address.
 */
const REPEATS_MAX = 10;
const REPEAT_MS = 250;

/**
 * Probes the hosts in `--peers` and returns a refusal, or null if this host may create the cluster. `init` calls this
 * twice, because a peer may have begun to listen in between.
 */
export async function askNamedPeers(
  self: Ip,
  clusterId: string,
  peers: readonly Endpoint[],
  round: FoundingRound,
): Promise<UserError | null> {
  const refusals = await Promise.all(peers.map((peer) => askPeer(self, clusterId, peer, round)));
  return refusals.find((refusal) => refusal !== null) ?? null;
}

/**
 * Probes one host in `--peers`, and returns an error, or null if this host may create the cluster. If this host is
 * `founding` and the peer still `initialising`, waits for the peer's decision: the peer may give way, or may have probed
 * this host too early to see it, and continue. Giving way at once could leave no cluster, and continuing could create
 * two.
 */
async function askPeer(
  self: Ip,
  clusterId: string,
  peer: Endpoint,
  round: FoundingRound,
): Promise<UserError | null> {
  for (let repeats = 0; ; repeats++) {
    const answer = await probe(peer, () => true, AbortSignal.timeout(PROBE_MS));
    if (answer === null || answer.clusterId === clusterId) return null;
    const refusal = foundingError(self, peer, answer, round);
    const isUndecided = round === 'founding' && answer.state === 'initialising';
    if (refusal === null || !isUndecided || repeats === REPEATS_MAX) return refusal;
    await delay(REPEAT_MS);
  }
}

/** The refusal that follows from the answer of a host in `--peers`; null if this host may create the cluster. Pure. */
export function foundingError(
  self: Ip,
  peer: Endpoint,
  answer: AnswerOf<'probe'>,
  round: FoundingRound,
): UserError | null {
  if (answer.state === 'member') return inAnotherCluster(peer, answer);
  if (!answer.peers.includes(self)) return null;
  // Both hosts run `init`. This host gives way to a peer that is at a later stage or has a lower address.
  const isAhead = answer.state === 'founding' && round === 'initialising';
  if (!isAhead && compareIp(self, answer.address) < 0) return null;
  return userError(
    'founded-elsewhere',
    EXIT.conflict,
    `The host at ${formatEndpoint(peer)} is already creating a cluster that lists this host as a voter.`,
    'On this host, run the "tsflannel join" command that the other host prints.',
  );
}

function inAnotherCluster(peer: Endpoint, answer: AnswerOf<'probe'>): UserError {
  return userError(
    'peer-in-cluster',
    EXIT.conflict,
    `The host at ${formatEndpoint(peer)} is already a member of cluster ${answer.clusterId}.`,
    'Join that cluster with a token from "tsflannel token create", or run "tsflannel leave" there first.',
  );
}
