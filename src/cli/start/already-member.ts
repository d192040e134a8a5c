/**
 * Advice for `init`, `join` and `agent` on a host that is in a cluster already. The original error only names the
 * obstacle, such as a locked directory. The advice depends on which cluster the user wanted, and on whether this host's
 * cluster has other hosts.
 */

import { join } from 'node:path';
import type { Directories } from '../../agent/control/local-api.ts';
import { caDigests, findToken, OUTDATED_TOKEN } from '../../cluster/admission/token.ts';
import { chainOf, lacksFirstCa } from '../../cluster/certificates/ca-chain.ts';
import { loadClusterFile } from '../../cluster/cluster-file.ts';
import { LEASE_CACHE_FILE, readLeaseCache } from '../../cluster/state/leases/lease-cache.ts';
import type { UserError } from '../../lib/errors.ts';
import { agentPid } from './run-directory.ts';

/** Codes of the refusals that an existing membership of this host may cause. */
const CODES = ['directory-in-use', 'in-another-cluster'];

/**
 * Adds advice to a refusal that this host's membership causes. Returns any other refusal unchanged. `token` is the text that
 * `join` was given, which may be a whole command line; null for the other commands.
 */
export async function adviseMember(
  refusal: UserError,
  { dataDir, runDir }: Directories,
  token: string | null,
): Promise<UserError> {
  if (!CODES.includes(refusal.code) || refusal.variant === 'outdated-token') return refusal;
  const membership = await loadClusterFile(dataDir).catch(() => null);
  const runs = (await agentPid(runDir)) !== null;
  // No advice if the directory is locked and no agent runs: another command, such as `recover`, may hold the lock.
  if (membership?.state !== 'member' || (refusal.code === 'directory-in-use' && !runs)) return refusal;
  const { clusterId, caCert } = membership;
  const text = `This host is already in cluster ${clusterId}${runs ? ', and its agent is running' : ''}.`;
  if (token === null || caDigests(caCert).includes(findToken(token)?.token.caDigest ?? ''))
    return {
      ...refusal,
      text,
      fix: 'See "tsflannel status". To change an option, stop the agent and start it with that option.',
      variant: 'already-running',
    };
  const cache = await readLeaseCache(join(dataDir, LEASE_CACHE_FILE));
  if (cache?.snapshot.peers.length === 0)
    return {
      ...refusal,
      text: `This host is already in its own cluster, ${clusterId}, created here by "tsflannel init".`,
      fix: 'Run "tsflannel down --purge" to delete that cluster, then run this command again.',
    };
  const leave = runs
    ? 'Run "tsflannel leave", then this command again. To rejoin the same ' +
      'cluster after a recovery, check that the address is that of a running member.'
    : 'Run "tsflannel agent --detach" and "tsflannel leave", then this command again.';
  if (!lacksFirstCa(chainOf(caCert))) return { ...refusal, text, fix: leave };
  return {
    ...refusal,
    text: `${text} The token is for another cluster, or ${OUTDATED_TOKEN}.`,
    fix: `This host needs no token to stay. To move it to another cluster: ${leave}`,
    variant: 'outdated-token',
  };
}
