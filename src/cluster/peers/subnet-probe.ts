/** Pings the base address of a host's subnet. The host's kernel replies there even while its agent is stopped. */
import { cidrBase, cidrFamily } from '../../lib/net/cidr.ts';
import type { pingOnce } from '../../linux/icmp/ping.ts';
import { leaseKey, subnetOf } from '../state/leases/lease.ts';
import type { NodeId } from '../state/members/node-id.ts';
import { type ClusterState, ownLease } from '../state/state.ts';

const REPLY_MS = 500;

/**
 * The result of a probe. `impossible`: the backend routes nothing, one of the hosts has no lease, or this host
 * cannot send pings.
 */
export type ProbeResult = 'replied' | 'unanswered' | 'impossible';

export async function probeSubnet(
  ping: typeof pingOnce,
  state: ClusterState,
  from: NodeId,
  to: NodeId,
): Promise<ProbeResult> {
  const own = ownLease(state, from);
  const other = ownLease(state, to);
  if (own === undefined || other === undefined || state.config.Backend.Type === 'alloc') return 'impossible';
  const subnet = leaseKey(other);
  const source = subnetOf(own, cidrFamily(subnet));
  if (source === null) return 'impossible';
  const timing = { waitMs: REPLY_MS, signal: new AbortController().signal };
  const { kind } = await ping({ source: cidrBase(source), to: cidrBase(subnet), length: null, ...timing });
  if (kind === 'unable') return 'impossible';
  return kind === 'answered' ? 'replied' : 'unanswered';
}
