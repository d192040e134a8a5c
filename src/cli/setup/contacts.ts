/**
 * Asks the hosts given to `join` which cluster they are in. Their certificates are not checked, so a response may end a
 * wait or fail a command, but never makes this host trust anybody. No secret is sent.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { resolveEndpoints } from '../../cluster/peers/dns-names.ts';
import { probe } from '../../cluster/rpc/probe.ts';
import { type Contact, endpointOf, formatAddress } from '../../config/user-input.ts';
import { EXIT, TsflannelError, userError } from '../../lib/errors.ts';
import type { Output } from '../text/output.ts';

const PROBE_MS = 2_000;
const RETRY_MS = 1_000;

export interface ContactedCluster {
  readonly clusterId: string;
  readonly hasLeader: boolean;
}

/** The cluster of each contact that responds and is a member. */
export async function clustersAt(contacts: readonly Contact[]): Promise<readonly ContactedCluster[]> {
  const endpoints = await resolveEndpoints(contacts.map(endpointOf));
  const signal = AbortSignal.timeout(PROBE_MS);
  const responses = await Promise.all(endpoints.map((endpoint) => probe(endpoint, () => true, signal)));
  return responses.flatMap((response) =>
    response?.state === 'member'
      ? {
          clusterId: response.clusterId,
          hasLeader: response.isLeader || response.leader !== null,
        }
      : [],
  );
}

/** Waits until a contact is in a cluster that has a leader. Throws TsflannelError (exit 8) after `waitMs`. */
export async function waitForCluster(
  contacts: readonly Contact[],
  waitMs: number,
  output: Output,
): Promise<void> {
  const deadline = performance.now() + waitMs;
  const where = contacts
    .map(endpointOf)
    .map(({ host, port }) => formatAddress(host, port))
    .join(', ');
  for (let attempt = 0; ; attempt++) {
    const clusters = await clustersAt(contacts);
    if (clusters.some(({ hasLeader }) => hasLeader)) return;
    const leftMs = deadline - performance.now();
    if (leftMs <= 0) throw timedOut(where, waitMs, clusters.length > 0);
    if (attempt === 0) output.remark(`Waiting for the cluster at ${where}.`);
    await sleep(Math.min(RETRY_MS, leftMs));
  }
}

function timedOut(where: string, waitMs: number, hasResponded: boolean): TsflannelError {
  const within = `within ${waitMs / 1_000} s`;
  return new TsflannelError(
    hasResponded
      ? userError(
          'no-quorum',
          EXIT.noQuorum,
          `The cluster at ${where} did not elect a leader ${within}.`,
          'Start its missing voters, then join again.',
        )
      : userError(
          'nobody-listens',
          EXIT.timeout,
          `No cluster responded at ${where} ${within}.`,
          'Check that "tsflannel init" has succeeded there, and that its port is open for TCP and UDP.',
        ),
  );
}
