/**
 * The two queries about named networks that a voter sends to every host, and the responses to them: which addresses the host
 * uses, and the state of a network there. A learner acts only for itself, so its response is validated and bounded.
 */
import { LOCAL_NETWORK_STATES, type NetworkHost, type NetworkStatus } from '../../../api/networks.ts';
import type { RequestOf } from '../../../cluster/rpc.ts';
import { gatewayOf, isRemoved, type NamedNetwork, sliceOf } from '../../../cluster/state/named-network.ts';
import type { NodeId } from '../../../cluster/state/node-id.ts';
import type { ClusterState } from '../../../cluster/state/state.ts';
import type { HostNetwork } from '../../../dataplane/networks/host-networks.ts';
import { deadline, untilAborted } from '../../../lib/deadline.ts';
import type { Cidr } from '../../../lib/net/cidr.ts';
import { printable } from '../../../lib/printable.ts';
import {
  boolean,
  cidr,
  ip,
  list,
  nullable,
  oneOf,
  openObject,
  optional,
  type Parsed,
  type Parser,
  string,
  unlessMalformed,
} from '../../../lib/strict-json.ts';
import { DOCKER_TIMEOUT_MS } from '../../docker-networks.ts';
import { RANGES_MAX, type RangeInUse, rangesInUseHere } from '../networks/network-ranges.ts';
import { nodeRef, type Operation, type RunningAgent } from '../operation.ts';
import { askOverOpenSessions } from './ask-member.ts';

export type NetworkQuery = RequestOf<'ranges-in-use' | 'network-state'>;

const QUERY_TIMEOUT_MS = DOCKER_TIMEOUT_MS + 1_000;
/** The most containers in one response, running ones first. A Linux bridge has at most 1,024 ports. */
const CONTAINERS_MAX = 1_024;
const TEXT_LENGTH_MAX = 1_024;

const shownText = (value: unknown): string => printable(string(value).slice(0, TEXT_LENGTH_MAX));
const rangesResponse = openObject({ ranges: list(openObject({ range: cidr, by: shownText }), RANGES_MAX) });
const stateResponse = openObject({
  state: oneOf(...LOCAL_NETWORK_STATES, 'unknown'),
  reason: nullable(shownText),
  rulesRefused: optional(boolean),
  containers: nullable(
    list(openObject({ name: shownText, address: nullable(ip), running: boolean }), CONTAINERS_MAX),
  ),
});

export async function respondToNetworkQuery(agent: RunningAgent, query: NetworkQuery): Promise<object> {
  if (query.method === 'ranges-in-use') return { ranges: await rangesInUseHere(agent, query.within) };
  return await localState(agent, query.id);
}

async function localState(agent: RunningAgent, id: string): Promise<Parsed<typeof stateResponse>> {
  const { dataPlane } = agent;
  const placed = (): HostNetwork | undefined =>
    dataPlane.networks.list.find(({ network }) => network.id === id);
  // Without Docker nothing else waits for the firewall, which may refuse the network.
  if (agent.networks.states.get(id) === 'no-docker' && (placed()?.state ?? 'pending') === 'pending')
    await untilAborted(dataPlane.flush(), deadline(DOCKER_TIMEOUT_MS));
  const local = await agent.networks.inspect(id);
  if (local === undefined) return { state: 'unknown', reason: null, containers: [] };
  const containers = local.containers?.toSorted((a, b) => Number(b.running) - Number(a.running));
  const here = local.state === 'failed' ? placed() : undefined;
  return {
    state: local.state,
    reason: here?.failure?.text ?? local.reason ?? placementReason(here?.state),
    ...(here?.failure && { rulesRefused: true }),
    containers: containers?.slice(0, CONTAINERS_MAX) ?? null,
  };
}

function placementReason(state: HostNetwork['state'] | undefined): string | null {
  if (state === 'no-slice') return 'The range has no room for this host.';
  return state === 'conflict' ? 'The range overlaps a route or an address of this host.' : null;
}

/** The named networks for this host's status, ordered by name. */
export function networkStatuses({ dataPlane, networks, nodeId }: RunningAgent): readonly NetworkStatus[] {
  const { list = [], slots = [] } = dataPlane.snapshot?.networks ?? {};
  const slot = slots.find((one) => one.nodeId === nodeId)?.slot;
  const { states } = networks;
  return list
    .map(({ id, name, range, internal }) => ({
      id,
      name,
      subnet: range,
      internal,
      ...addressesOf(range, slot),
      state: states.get(id) ?? 'pending',
    }))
    .sort((a, b) => (a.name < b.name ? -1 : 1));
}

function addressesOf(range: Cidr, slot: number | undefined): Pick<NetworkHost, 'slice' | 'gateway'> {
  const slice = slot === undefined ? null : sliceOf(range, slot);
  return { slice, gateway: slice === null ? null : gatewayOf(slice) };
}

/** The ranges within `within` that the responding hosts use, each with a phrase that names its user and host. */
export async function queryRangesInUse(
  operation: Operation,
  state: ClusterState,
  within: Cidr,
): Promise<readonly RangeInUse[]> {
  const responses = [...state.members.values()].map(async ({ nodeId, name }) => {
    const response = await query(operation, nodeId, { method: 'ranges-in-use', within }, rangesResponse);
    return (response?.ranges ?? []).map(({ range, by }) => ({ range, by: `${by} on host ${name}` }));
  });
  return (await Promise.all(responses)).flat();
}

/** The state of a network on one host. A learner can query only itself. */
export async function queryNetworkHost(
  operation: Operation,
  state: ClusterState,
  network: NamedNetwork,
  nodeId: NodeId,
): Promise<NetworkHost> {
  const { agent, replica } = operation;
  const host = { node: nodeRef(replica, nodeId), ...addressesOf(network.range, state.slots.get(nodeId)) };
  if (nodeId !== agent.nodeId && !replica.raft.configuration.voters.includes(replica.id))
    return { ...host, state: 'unknown', reason: null, containers: null };
  const response = await query(operation, nodeId, { method: 'network-state', id: network.id }, stateResponse);
  if (response === undefined) return { ...host, state: 'unreachable', reason: null, containers: null };
  // A host does not know a network before the command that creates it arrives, or after the last confirmation of its removal.
  if (response.state === 'unknown')
    return { ...host, ...response, state: isRemoved(network) ? 'removed' : 'pending' };
  return { ...host, ...response };
}

/** Undefined if the host is not responding. */
async function query<T>(
  { agent, replica, signal }: Operation,
  nodeId: NodeId,
  request: NetworkQuery,
  parse: Parser<T>,
): Promise<T | undefined> {
  if (nodeId === agent.nodeId) return parse(await respondToNetworkQuery(agent, request));
  const member = replica.state?.members.get(nodeId);
  if (member === undefined) return undefined;
  const response = await askOverOpenSessions(
    replica,
    member.replicaId,
    request,
    deadline(QUERY_TIMEOUT_MS, signal),
  );
  return response?.kind === 'host-view' ? unlessMalformed(() => parse(response.view)) : undefined;
}
