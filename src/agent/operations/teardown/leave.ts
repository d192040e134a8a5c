/**
 * `leave`: gives the lease of this host back and removes the host from the cluster. Refused if the cluster would lose
 * its quorum, or containers would lose their network. The command line cleans up the kernel after the agent has
 * stopped.
 */

import type { Left } from '../../../api/answers.ts';
import { returnLeases } from '../../../cluster/admission/admission-request.ts';
import { knownEndpoints } from '../../../cluster/peers/member-endpoints.ts';
import type { Replica } from '../../../cluster/replica/replica.ts';
import { leaseKey, subnetsOf } from '../../../cluster/state/leases/lease.ts';
import type { NodeId } from '../../../cluster/state/members/node-id.ts';
import { bridgeOf } from '../../../cluster/state/networks/named-network.ts';
import { quorumError } from '../../../cluster/voting/quorum-guard.ts';
import { ownAddress } from '../../../dataplane/interface/interface-selection.ts';
import { deadline } from '../../../lib/async/deadline.ts';
import { EXIT, shortList, TsflannelError, type UserError, userError } from '../../../lib/errors.ts';
import type { Cidr } from '../../../lib/net/cidr.ts';
import type { Family } from '../../../lib/net/ip.ts';
import {
  leaseContainers,
  leaseContainersText,
  namedNetworkContainers,
} from '../../../runtime/containers/lease-containers.ts';
import { nodeRef } from '../../cluster/local-state.ts';
import type { HostNetwork } from '../../network/host-network.ts';
import { removeSelf } from '../cluster/lost-response.ts';
import type { Operation } from '../operation.ts';

/** The timeout for a removed host to release its lease. */
const RETURN_MS = 5_000;

/** Throws the error with which the cluster would keep this host from leaving. */
export async function checkLeave({ agent, replica, signal }: Operation<'network'>): Promise<object> {
  const refusal = await leaveError(agent.network.nodeId, replica, signal);
  if (refusal !== null) throw new TsflannelError(refusal);
  return {};
}

export async function leaveCluster(
  { agent, replica, signal }: Operation<'network'>,
  yes: boolean,
): Promise<Left> {
  const { dataPlane, nodeId } = agent.network;
  const refusal = (await containersError(agent.network, yes)) ?? (await leaveError(nodeId, replica, signal));
  if (refusal !== null) throw new TsflannelError(refusal);
  const node = nodeRef(replica, nodeId);
  if (replica.removedBy !== null)
    return { node, subnet: await returnKeptLease(agent.network, replica, signal) };
  const own = dataPlane.snapshot?.own ?? null;
  const subnet = own && leaseKey(own);
  if (!(await removeSelf({ replica, signal }, false))) await returnKeptLease(agent.network, replica, signal);
  return { node, subnet };
}

/**
 * Releases the lease that `member rm` has left reserved for this host, so that the others do not wait for a host
 * that is gone permanently. Returns the subnet, or null if no lease was kept: this host was removed with `--yes`, or an
 * earlier `leave` was interrupted. Also returns null if the cluster cannot be reached. The host then leaves all the
 * same, and `tsflannel status` on the other hosts tells how to free the subnet.
 */
async function returnKeptLease(
  { watcher: { selection } }: HostNetwork,
  replica: Replica,
  signal: AbortSignal,
): Promise<Cidr | null> {
  if (selection === null) return null;
  const { identity, credentials, state } = replica;
  const known = replica.knownVoters();
  const request = {
    identity,
    contacts: knownEndpoints(known, [selection.host.address, selection.host.address6]),
    membership: { ...replica.epochId, known, caCert: credentials.caCert(state) },
    own: (family: Family) => ownAddress(selection, family),
  };
  try {
    const [subnet = null] = await returnLeases(request, deadline(RETURN_MS, signal));
    return subnet;
  } catch (error) {
    if (!(error instanceof TsflannelError)) throw error;
    return null;
  }
}

/** The reason why this host may not leave; null if the cluster can do without it, or has removed it already. */
async function leaveError(nodeId: NodeId, replica: Replica, signal: AbortSignal): Promise<UserError | null> {
  const isDecided = (): true | undefined =>
    replica.raft.leader !== null || replica.removedBy !== null ? true : undefined;
  if ((await replica.until(isDecided, signal)) === undefined) return replica.noQuorum();
  if (replica.removedBy !== null) return null;
  const { state } = replica;
  if (state?.members.size === 1) return lastMember();
  const member = state?.members.get(nodeId);
  return member === undefined ? null : quorumError(replica, member);
}

function lastMember(): UserError {
  return userError(
    'last-member',
    EXIT.failed,
    'This host is the last member of the cluster.',
    'Run "tsflannel down --purge" to delete the cluster.',
  );
}

async function containersError(hostNetwork: HostNetwork, yes: boolean): Promise<UserError | null> {
  const { system, dataPlane } = hostNetwork;
  const { own = null, draining = [], config } = dataPlane.snapshot ?? {};
  if (yes || own === null || config === undefined) return null;
  const networks = [config.Network, config.IPv6Network].filter((network) => network !== undefined);
  const containers = await leaseContainers(system, [...networks, ...draining.flatMap(subnetsOf)]);
  const users = [containers && leaseContainersText(containers), await namedNetworkUsers(hostNetwork)];
  const sentences = users.filter((each) => each !== null).map((each) => `${each} and would be disconnected.`);
  if (sentences.length === 0) return null;
  return userError(
    'containers-on-lease',
    EXIT.unsafe,
    sentences.join(' '),
    'Stop them first, or run "tsflannel leave --yes".',
  );
}

/** The named networks that have containers on this host, as the beginning of a sentence; null if there are none. */
async function namedNetworkUsers({ system, dataPlane }: HostNetwork): Promise<string | null> {
  const used = new Set((await namedNetworkContainers(system)).map(({ bridge }) => bridge));
  const names = (dataPlane.snapshot?.networks?.list ?? [])
    .filter((one) => used.has(bridgeOf(one)))
    .map(({ name }) => name);
  if (names.length === 0) return null;
  return `Containers on this host use the ${names.length === 1 ? 'network' : 'networks'} ${shortList(names)}`;
}
