/**
 * The leader's decision on an address that one host announces while another member has it on record, as after DHCP has
 * reassigned it. The address goes to the host that proves its identity key there.
 */
import type { Endpoint, ReplicaId } from '../../../raft/index.ts';
import { deadline } from '../../lib/async/deadline.ts';
import type { Log } from '../../lib/logging/log.ts';
import { keyOf } from '../certificates/credentials.ts';
import { probe } from '../rpc/probe.ts';
import type { Proposal } from '../state/command.ts';
import { type Claim, claimsOf, withdrawal } from '../state/members/address-claims.ts';
import { nodeIdOf } from '../state/members/member.ts';
import type { NodeId } from '../state/members/node-id.ts';
import type { ClusterState } from '../state/state.ts';
import { provesAddress } from '../trust/rules.ts';

const CONNECT_MS = 1_000;

export interface HandoverOptions {
  readonly state: () => ClusterState | null;
  /** The leader's own replica. */
  readonly self: ReplicaId;
  readonly append: (command: Proposal) => Promise<unknown>;
  readonly log: Log;
  /** Finds out who responds at an endpoint. By default it connects there. */
  readonly hostAt?: (endpoint: Endpoint) => Promise<NodeId | null>;
}

/**
 * Withdraws each address that `command` claims from the member that has it on record, if that member no longer uses
 * it. The state machine refuses the command while such an address is still on record.
 */
export async function handOverAddresses(command: Proposal, options: HandoverOptions): Promise<void> {
  const { state, append, log } = options;
  const before = state();
  for (const claim of before === null ? [] : claimsOf(before, command)) {
    if (!(await isJustified(claim, command, options))) continue;
    const now = state();
    const commands = now === null ? [] : withdrawal(now, claim);
    if (commands.length === 0) continue;
    const { address, holder, claimant } = claim;
    log.info('address-withdrawn', `Host ${holder.name} no longer has the address ${address}.`, {
      to: claimant.nodeId,
    });
    for (const one of commands) await append(one);
  }
}

async function isJustified(
  { address, claimant, holder }: Claim,
  command: Proposal,
  { state, self, hostAt = connectTo }: HandoverOptions,
): Promise<boolean> {
  // Two claimants are not dialled: a joining host, which does not listen yet and whose source address was checked at
  // admission, and the leader itself, which may be unable to reach its own address behind NAT.
  const connectsFromThere =
    command.kind === 'join' || state()?.members.get(claimant.nodeId)?.replicaId === self;
  const [atHolderPort, atClaimantPort] = await Promise.all([
    hostAt({ host: address, port: holder.port }),
    connectsFromThere ? null : hostAt({ host: address, port: claimant.port }),
  ]);
  return provesAddress(claimant.nodeId, holder.nodeId, { connectsFromThere, atClaimantPort, atHolderPort });
}

/** The node id of the key that the TLS handshake at an endpoint proves; null if there is no agent. */
export async function connectTo(endpoint: Endpoint): Promise<NodeId | null> {
  let nodeId: NodeId | null = null;
  const note: Parameters<typeof probe>[1] = (leaf) => {
    nodeId = nodeIdOf(keyOf(leaf));
    return false; // the key is all that is needed
  };
  await probe(endpoint, note, deadline(CONNECT_MS));
  return nodeId;
}
