/** Reads this host's copy of the replicated state, and the names of hosts in it. */

import type { NodeRef } from '../../api/status.ts';
import type { Replica } from '../../cluster/replica/replica.ts';
import { awaitedAddress } from '../../cluster/state/leases/flannel-host.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import { TsflannelError } from '../../lib/errors.ts';

/** The state as far as this host has applied the log. Throws TsflannelError (exit 4) before the log has arrived. */
export function localState(replica: Replica): ClusterState {
  if (replica.state === null) throw new TsflannelError(replica.noQuorum());
  return replica.state;
}

/** The id and display name of a host. If no name is known, the first eight digits of the node id serve as the name. */
export function nodeRef(replica: Replica | null, nodeId: NodeId): NodeRef {
  const state = replica?.state;
  const name = state?.members.get(nodeId)?.name ?? (state && formerName(state, nodeId));
  return { id: nodeId, name: name ?? nodeId.slice(0, 8) };
}

/**
 * The name of a host that is not a member: its last name if it was removed, or its address if it was imported from
 * flannel.
 */
function formerName({ leases, history }: ClusterState, nodeId: NodeId): string | null {
  const last = history.tenures.findLast((period) => period.nodeId === nodeId && period.name !== null);
  if (last !== undefined) return last.name;
  const lease = leases.values().find((one) => one.nodeId === nodeId);
  return lease === undefined ? null : awaitedAddress(lease);
}
