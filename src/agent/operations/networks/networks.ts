/**
 * `network create`, `update`, `ls`, `inspect` and `rm`. A change is checked against every responding host first, and returns when those
 * hosts have carried it out. The others do so when they are back.
 */

import { randomBytes } from 'node:crypto';
import { setTimeout } from 'node:timers/promises';
import type { Changed } from '../../../api/changed.ts';
import {
  internalDnsNotice,
  type NetworkDetails,
  type NetworkEntry,
  type NetworkHost,
} from '../../../api/networks.ts';
import type { Params } from '../../../api/protocol.ts';
import type { Replica } from '../../../cluster/replica/replica.ts';
import { memberToChange } from '../../../cluster/state/members/member-match.ts';
import { type NodeId, toNodeId } from '../../../cluster/state/members/node-id.ts';
import {
  hasOptions,
  isNetworkRange,
  isRemoved,
  type NamedNetwork,
  type NamedNetworkOptions,
  networkNameError,
} from '../../../cluster/state/networks/named-network.ts';
import {
  creationError,
  noSuchNetwork,
  rangeError,
  rangeInUse,
} from '../../../cluster/state/networks/network-commands.ts';
import { freeRange, poolOf } from '../../../cluster/state/networks/network-pool.ts';
import type { ClusterState } from '../../../cluster/state/state.ts';
import { HOST_ACCESS_HOSTS_MAX } from '../../../config/limits.ts';
import { hasRestrictions, NO_RESTRICTIONS, restrictionsOf } from '../../../config/restrictions.ts';
import { untilAborted } from '../../../lib/async/deadline.ts';
import { EXIT, orThrow, shortList, TsflannelError, type UserError, userError } from '../../../lib/errors.ts';
import { type Cidr, cidrLength, cidrsOverlap } from '../../../lib/net/cidr.ts';
import { localState, nodeRef } from '../../cluster/local-state.ts';
import { queryAll } from '../../cluster/queries/query-host.ts';
import { listServices } from '../../extras/service-list.ts';
import { checkNetworkRules } from '../cluster/refused-rules.ts';
import { change, newestState, type Operation, stateAfterChange } from '../operation.ts';
import { queryNetworkHost, queryRangesInUse } from '../queries/network-queries.ts';
import { differenceError, isSameValue } from './differences.ts';
import { exceptionError, reopeningNotices } from './egress.ts';
import type { RangeInUse } from './network-ranges.ts';
import {
  changedRestrictions,
  enforcementError,
  needsAuditStep,
  permissionsOn,
  restrictionNotices,
  unappliedError,
} from './restrictions.ts';

const POLL_MS = 100;
/**
 * The shortest id prefix that selects a network. A shorter one is more likely a name, such as `db`, and must not remove
 * a network by chance.
 */
const ID_PREFIX_MIN = 6;

const isPending = ({ state }: NetworkHost): boolean => state === 'pending';

export function listNetworks(replica: Replica, state: ClusterState): readonly NetworkEntry[] {
  return state.networks
    .map((network) => ({
      ...summaryOf(network),
      removingOn: network.removingOn.map((nodeId) => nodeRef(replica, nodeId).name).sort(),
    }))
    .sort((a, b) => (a.name < b.name ? -1 : 1));
}

/** The details of a network, with its state on each host. Works without a quorum, from this host's copy of the state. */
export async function inspectNetwork(
  operation: Operation<'network' | 'extras'>,
  reference: string,
): Promise<NetworkDetails> {
  const state = localState(operation.replica);
  const network = findNetwork(state, reference);
  return detailsOf(operation, state, network, await stateOnHosts(operation, state, network));
}

/**
 * Creates a network, and waits until the responding hosts have it. Throws TsflannelError: a name or range that is taken
 * (exit 7) or that this cluster cannot have (exit 2), or a host that refuses the network's rules (exit 1).
 */
export async function createNetwork(
  operation: Operation<'network' | 'extras'>,
  params: Params<'networkCreate'>,
): Promise<Changed<NetworkDetails>> {
  try {
    return { ...(await createNewNetwork(operation, params)), changed: true };
  } catch (error) {
    const isConflict = error instanceof TsflannelError && error.refusal.exitCode === EXIT.conflict;
    if (!params.ifNeeded || !isConflict) throw error;
    // Look for an existing network only after the conflict. This order also finds a network that another host has
    // created concurrently.
    const state = await newestState(operation);
    const existing = state.networks.find((network) => network.name === params.name && !isRemoved(network));
    if (existing === undefined) throw error;
    requireEqual(operation, state, existing, params);
    return { ...(await awaitNetwork(operation, state, existing)), changed: false };
  }
}

/** Throws TsflannelError unless the existing network has the requested settings. Without `subnet`, any range will do. */
function requireEqual(
  { replica }: Operation,
  state: ClusterState,
  existing: NamedNetwork,
  params: Params<'networkCreate'>,
): void {
  // Leave removed members out of the comparison. A reinstalled host has its former name, but does not inherit the
  // removed member's host access.
  const { hostAccess } = existing;
  const ofMembers =
    typeof hostAccess === 'object'
      ? { hostAccess: hostAccess.filter((id) => state.members.has(id)) }
      : existing;
  const present = { ...existing, hostAccess: hostAccessNames(replica, ofMembers) };
  const requested = {
    ...params,
    range: params.subnet ?? existing.range,
    hostAccess: hostAccessNames(replica, optionsOf(state, params)),
  };
  refuse(differenceError(present, requested));
}

async function createNewNetwork(
  operation: Operation<'network' | 'extras'>,
  { name, subnet, internal, ...wanted }: Params<'networkCreate'>,
): Promise<NetworkDetails> {
  refuse(networkNameError(name));
  if (subnet !== null && !isNetworkRange(subnet))
    refuse(
      userError(
        'usage',
        EXIT.usage,
        `A network cannot have the range ${subnet}.`,
        'See "tsflannel network create --help".',
      ),
    );
  let state = await newestState(operation);
  refuse(creationError(state, name));
  const options = { ...optionsOf(state, wanted), ...changedRestrictions(wanted) };
  refuse(exceptionError(name, options));
  const occupied = await queryRangesInUse(operation, state, subnet ?? poolOf(state.config));
  const id = randomBytes(5).toString('hex');
  for (;;) {
    const range = subnet === null ? chooseRange(state, occupied) : checkRange(state, occupied, subnet);
    const created = await change(
      operation,
      { kind: 'network-create', id, name, range, internal, ...options },
      'network-created',
    ).catch((error: unknown) => {
      // Retry if a concurrent command has taken the range. The next attempt reads the newer state, so it does not
      // propose the same range.
      if (!(error instanceof TsflannelError) || error.refusal.code !== 'network-range-in-use') throw error;
    });
    if (created !== undefined)
      return await awaitNetwork(operation, await stateAfterChange(operation), created.network);
    state = await newestState(operation);
  }
}

/** Waits until the responding hosts have set up a network. Throws TsflannelError if one refuses its rules. */
async function awaitNetwork(
  operation: Operation<'network' | 'extras'>,
  state: ClusterState,
  network: NamedNetwork,
): Promise<NetworkDetails> {
  const applied = hasRestrictions(network) ? state.index : undefined;
  const hosts = await stateOnHosts(operation, state, network, isPending, applied);
  checkNetworkRules(network.name, hosts);
  return detailsOf(operation, state, network, hosts);
}

/**
 * Changes a network's options, and waits until the responding hosts apply them. Throws TsflannelError (exit 1) for an
 * unknown network or host, or restrictions that a host cannot apply.
 */
export async function updateNetwork(
  operation: Operation<'network' | 'extras'>,
  params: Params<'networkUpdate'>,
): Promise<Changed<NetworkDetails>> {
  const before = await newestState(operation);
  const found = findNetwork(before, params.network);
  if (isRemoved(found)) throw new TsflannelError(noSuchNetwork(params.network));
  const options = { ...optionsOf(before, params, found), ...changedRestrictions(params, found) };
  refuse(exceptionError(found.name, options, found));
  if (needsAuditStep(found, options)) {
    const needsAll = options.policy === 'enforce' && params.yes !== true;
    const isBusy = (host: NetworkHost): boolean => isPending(host) || (needsAll && isSlow(operation, host));
    const { hosts } = await applyOptions(operation, found, { ...options, policy: 'audit' }, isBusy);
    if (options.policy === 'enforce') refuse(enforcementError(found.name, hosts, params.yes === true));
  }
  const updated = await applyOptions(operation, found, options, isPending, { isLastStep: true });
  if (hasRestrictions(params))
    refuse(unappliedError(`Network ${found.name} was updated, but`, updated.hosts));
  return {
    ...updated,
    notices: [...reopeningNotices(found, options), ...updated.notices],
    changed: hasOptions(options),
  };
}

/** Whether a host has failed to respond to a query although its agent is connected. */
function isSlow({ replica }: Operation, { node, state }: NetworkHost): boolean {
  const member = replica.state?.members.get(toNodeId(node.id));
  return state === 'unreachable' && member !== undefined && replica.reachesAgent(member.replicaId);
}

async function applyOptions(
  operation: Operation<'network' | 'extras'>,
  found: NamedNetwork,
  options: NamedNetworkOptions,
  isBusy: (host: NetworkHost) => boolean,
  { isLastStep = false } = {},
): Promise<NetworkDetails> {
  const update = { kind: 'network-update', id: found.id, ...options } as const;
  const network = hasOptions(options) ? (await change(operation, update, 'network-updated')).network : found;
  const state = await (isLastStep ? stateAfterChange(operation) : newestState(operation));
  const hosts = await stateOnHosts(operation, state, network, isBusy, state.index);
  return detailsOf(operation, state, network, hosts);
}

/** The options for the Raft command. Unchanged options are left out, so that an update can tell whether it changes anything. */
function optionsOf(
  state: ClusterState,
  { hostAccess, shareLabels }: Omit<Params<'networkUpdate'>, 'network'>,
  before: NamedNetworkOptions = {},
): NamedNetworkOptions {
  const hosts = hostAccess && hostAccessIds(state, hostAccess);
  const hasNewHosts = hosts !== undefined && !isSameValue(hosts, before.hostAccess ?? []);
  const hasNewLabels = shareLabels !== undefined && !isSameValue(shareLabels, before.shareLabels ?? []);
  return { ...(hasNewLabels && { shareLabels }), ...(hasNewHosts && { hostAccess: hosts }) };
}

function hostAccessIds(
  state: ClusterState,
  hostAccess: 'all' | readonly string[],
): 'all' | readonly NodeId[] {
  if (hostAccess === 'all') return hostAccess;
  if (hostAccess.length > HOST_ACCESS_HOSTS_MAX) {
    const text = `Host access can be limited to at most ${HOST_ACCESS_HOSTS_MAX} hosts.`;
    refuse(userError('usage', EXIT.usage, text, 'Use --host-access without a list for all hosts.'));
  }
  const hosts = hostAccess.map((host) => orThrow(memberToChange(state, host)).member.nodeId);
  return [...new Set(hosts)].sort();
}

function hostAccessNames(
  replica: Replica,
  { hostAccess = [] }: NamedNetworkOptions,
): 'all' | readonly string[] {
  return hostAccess === 'all' ? 'all' : hostAccess.map((host) => nodeRef(replica, host).name).sort();
}

function chooseRange(state: ClusterState, occupied: readonly RangeInUse[]): Cidr {
  const range = freeRange(
    state,
    occupied.map((one) => one.range),
  );
  if (range !== null) return range;
  const [widest] = occupied.toSorted((a, b) => cidrLength(a.range) - cidrLength(b.range));
  throw TsflannelError.of(
    'network-pool-exhausted',
    EXIT.conflict,
    `The pool ${poolOf(state.config)} has no free range${widest === undefined ? '' : `; the largest in use is ${widest.range}, ${widest.by}`}.`,
    'Choose a free range with --subnet, or set another "NetworkPool" with "tsflannel config set".',
  );
}

function checkRange(state: ClusterState, occupied: readonly RangeInUse[], range: Cidr): Cidr {
  refuse(rangeError(state, range));
  const used = occupied.find((one) => cidrsOverlap(one.range, range));
  refuse(used === undefined ? null : rangeInUse(range, used));
  return range;
}

/**
 * Removes a network, and waits for the responding hosts. Throws TsflannelError: running containers (exit 7); without `yes` also
 * stopped containers, and hosts whose containers are not known (exit 9). A container that is connected after this check keeps the
 * Docker network on its host, which the result shows.
 */
export async function removeNetwork(
  operation: Operation<'network' | 'extras'>,
  { network: reference, yes }: Params<'networkRemove'>,
): Promise<Changed<NetworkDetails>> {
  const state = await newestState(operation);
  const network = findNetwork(state, reference);
  if (!isRemoved(network)) {
    refuse(removalError(network, await stateOnHosts(operation, state, network), yes));
    await change(operation, { kind: 'network-remove', id: network.id }, 'network-removed');
  }
  const removed = { ...network, removingOn: [...state.slots.keys()] };
  const isBusy = (host: NetworkHost): boolean =>
    host.state === 'removing'
      ? host.reason === null
      : host.state !== 'removed' && host.state !== 'unreachable' && !host.featureFailed;
  const hosts = await stateOnHosts(operation, state, removed, isBusy);
  // Wait until the replicated state records these hosts' removals. Only then can the next command reuse the range.
  const confirming = hosts.filter((host) => host.state === 'removed').map(({ node }) => node.id);
  const { replica, signal } = operation;
  await replica.until(() => {
    const awaited = replica.state?.networks.find(({ id }) => id === network.id);
    const isDone =
      awaited === undefined ||
      (isRemoved(awaited) && !awaited.removingOn.some((one) => confirming.includes(one)));
    return isDone ? true : undefined;
  }, signal);
  return { ...detailsOf(operation, state, removed, hosts), changed: !isRemoved(network) };
}

function removalError({ name }: NamedNetwork, hosts: readonly NetworkHost[], yes: boolean): UserError | null {
  const users = (isRunning: boolean): readonly string[] =>
    hosts.flatMap(({ node, containers }) =>
      (containers ?? [])
        .filter(({ running }) => running === isRunning)
        .map((one) => `${one.name} on ${node.name}`),
    );
  if (users(true).length > 0)
    return userError(
      'network-has-containers',
      EXIT.conflict,
      `Network ${name} is in use by ${shortList(users(true))}.`,
      `Remove these containers, or run "docker network disconnect ${name} CONTAINER" on their hosts.`,
    );
  const unknown = hosts
    .filter(({ containers }) => containers === null)
    .map((host) => `${host.node.name} (${whyUnknown(host)})`);
  const risks = [
    users(false).length > 0 &&
      `These stopped containers use network ${name} and cannot start without it: ${shortList(users(false))}.`,
    unknown.length > 0 &&
      `Containers on ${shortList(unknown)} may still use network ${name}. Each of these hosts removes it when it is back and no running container uses it; until then the range stays reserved.`,
  ].filter((text) => text !== false);
  if (yes || risks.length === 0) return null;
  return userError('needs-yes', EXIT.unsafe, risks.join(' '), 'Add --yes to remove the network anyway.');
}

function whyUnknown({ state, featureFailed }: NetworkHost): string {
  if (state === 'unreachable') return 'not responding';
  return featureFailed ? 'its feature "named networks" has failed' : 'Docker is not responding';
}

/** The state of a network on each host. Queries a host again while `isBusy` holds, until the command's deadline. */
async function stateOnHosts(
  operation: Operation,
  state: ClusterState,
  network: NamedNetwork,
  isBusy: (host: NetworkHost) => boolean = () => false,
  applied?: number,
): Promise<readonly NetworkHost[]> {
  const { agent, signal } = operation;
  // Query the hosts that have a slot (a share of each network's range). A removed host keeps its slot while its subnet
  // is reserved.
  const hosts = await queryAll(agent.cluster, [...state.slots.keys()], async (nodeId) => {
    let host = await queryNetworkHost(operation, state, network, nodeId, applied);
    while (isBusy(host) && !signal.aborted) {
      const next = setTimeout(POLL_MS).then(() =>
        queryNetworkHost(operation, state, network, nodeId, applied),
      );
      host = (await untilAborted(next, signal)) ?? host;
    }
    return host;
  });
  return hosts.sort((a, b) => (a.node.name < b.node.name ? -1 : 1));
}

/**
 * Finds a network by its name, or else by its id or a unique id prefix. If several networks have the name, an
 * existing network is preferred to a removed one.
 */
function findNetwork({ networks }: ClusterState, reference: string): NamedNetwork {
  const named = networks.filter(({ name }) => name === reference);
  const byId = networks.filter(({ id }) => reference.length >= ID_PREFIX_MIN && id.startsWith(reference));
  const found =
    named.find((one) => !isRemoved(one)) ?? named.at(-1) ?? (byId.length === 1 ? byId[0] : undefined);
  if (found !== undefined) return found;
  throw new TsflannelError(noSuchNetwork(reference));
}

function summaryOf(network: NamedNetwork): Omit<NetworkEntry, 'removingOn'> {
  const { id, name, range, internal } = network;
  return { id, name, subnet: range, internal, ...NO_RESTRICTIONS, ...restrictionsOf(network) };
}

function detailsOf(
  { agent, replica }: Operation<'network' | 'extras'>,
  { config }: ClusterState,
  network: NamedNetwork,
  hosts: readonly NetworkHost[],
): NetworkDetails {
  const catalogHosts = agent.extras.services?.catalog.hosts ?? [];
  const notices = [
    ...restrictionNotices(network, catalogHosts),
    network.internal && internalDnsNotice(network.name, network.range),
    config.EnableIPv6 &&
      `Network ${network.name} has IPv4 only. Containers get IPv6 addresses on the shared network.`,
  ];
  return {
    ...summaryOf(network),
    hostAccess: hostAccessNames(replica, network),
    shareLabels: network.shareLabels ?? [],
    permissions: permissionsOn(network, catalogHosts),
    hosts,
    services: listServices(agent).filter((service) => service.network === network.name),
    notices: isRemoved(network) ? [] : notices.filter((text) => text !== false),
  };
}

function refuse(error: UserError | null): void {
  if (error !== null) throw new TsflannelError(error);
}
