/**
 * The steps that `init`, `join` and `agent` share: loading the membership, starting the replica, getting the first lease,
 * starting the agent. With a damaged database the agent starts without a replica, and takes the leases from its cache.
 */

import { rm } from 'node:fs/promises';
import type { Endpoint } from '../../raft/index.ts';
import { LevelStorage, StorageDamagedError } from '../../raft/index.ts';
import { Agent } from '../agent/agent.ts';
import { loadCaKey, loadClusterFile, removeClusterFile, removeOtherEpochs } from '../cluster/cluster-file.ts';
import { type Identity, loadIdentity } from '../cluster/identity.ts';
import { acquireFirstLease, type LeaseHolderOptions, type LeaseWish } from '../cluster/lease-holder.ts';
import type { Replica } from '../cluster/replica.ts';
import { readKeyFile, WireguardKeys } from '../cluster/wireguard-keys.ts';
import { writeFileAtomic } from '../config/atomic-file.ts';
import { networkFamilies } from '../config/network-config.ts';
import type { Ready, Running } from '../control/local-api.ts';
import { TsflannelError } from '../errors.ts';
import { type Cidr, cidrFamily } from '../net/cidr.ts';
import { FAMILIES } from '../net/ip.ts';
import { leaseFacts, nodeFacts } from '../operations/gather-facts.ts';
import type { NodeId } from '../state/lease.ts';
import type { ClusterState } from '../state/state.ts';
import { DamagedDatabase } from './damaged-database.ts';
import { dataFiles, raftFiles } from './data-directory.ts';
import { flannelKey } from './flannel-takeover.ts';
import type { HostResources } from './host-resources.ts';
import type { StoredLife, StoredMember } from './life.ts';
import { startReplica } from './replica-start.ts';
import { describeSelf, type TakenDevices } from './self-description.ts';

export async function loadLife(dataDir: string): Promise<StoredLife> {
  return { dataDir, file: await loadClusterFile(dataDir), identity: await loadIdentity(dataDir) };
}

/** Starts the agent of a host that is a member already. Throws TsflannelError. */
export async function startMember(
  resources: HostResources,
  member: StoredMember,
  contacts: readonly Endpoint[] = [],
): Promise<Agent> {
  const { dataDir, log } = resources.start;
  const { membership } = member;
  const caKey = await loadCaKey(dataDir, membership.epoch);
  try {
    const storage = await LevelStorage.open(raftFiles(dataDir, membership.epoch).database, {
      cluster: membership.clusterId,
      replica: membership.replicaId,
    });
    const replica = await startReplica({ resources, ...member, caKey, storage, contacts, founding: null });
    return await startAgent(resources, member, replica);
  } catch (error) {
    if (!(error instanceof StorageDamagedError)) throw error;
    log.error('database-damaged', "The database of this host's replica cannot be used.", { err: error });
    const damaged = new DamagedDatabase(resources, member, contacts, error);
    return await startAgent(resources, member, damaged);
  }
}

/**
 * Gets the lease that `init` or `join` asks for, once the log has arrived and nothing on this host is in the way of the
 * cluster's network. Throws TsflannelError: what is in the way (2, 7), the cluster's refusal, or no quorum (4).
 */
export async function takeFirstLease(
  resources: HostResources,
  identity: Identity,
  replica: Replica,
  wish: LeaseWish,
  signal: AbortSignal,
): Promise<void> {
  const { nodeId } = identity;
  const state = await stateWhere(replica, ({ members }) => members.has(nodeId), signal);
  const { watcher } = resources;
  watcher.setFamilies(networkFamilies(state.config));
  watcher.requireAll();
  const leases = [...state.leases.values()];
  const taken = await resources.checkConflicts(state.config, nodeId, leases);
  const { dataDir } = resources.start;
  // Copies flannel's key to the data directory: flannel keeps it below /run, which a reboot empties.
  const key = await flannelKey(leases, watcher.require());
  if (key !== null) await writeFileAtomic(dataFiles(dataDir).flannelKey, `${key}\n`, { mode: 0o600 });
  const keys = await loadKeys(dataDir, identity);
  const index = await acquireFirstLease(leaseHost(resources, nodeId, replica, keys, taken), wish, signal);
  // The agent must not start from a state without the lease: this host would look like one that has lost it.
  await stateWhere(replica, (state) => state.index >= index, signal);
}

async function loadKeys(dataDir: string, identity: Identity): Promise<WireguardKeys> {
  return new WireguardKeys(identity, await readKeyFile(dataFiles(dataDir).flannelKey));
}

/** Waits until the log has brought the state of this host to a certain point. Throws TsflannelError (exit 4). */
async function stateWhere(
  replica: Replica,
  isThere: (state: ClusterState) => boolean,
  signal: AbortSignal,
): Promise<ClusterState> {
  const state = await replica.until(() => {
    const { state } = replica;
    return state !== null && isThere(state) ? state : undefined;
  }, signal);
  if (state === undefined) throw new TsflannelError(replica.noQuorum());
  return state;
}

/** The parts of this host that its lease depends on. `taken` are the devices that are taken over from flannel. */
function leaseHost(
  { options, watcher, previous, start }: HostResources,
  nodeId: NodeId,
  replica: Replica,
  keys: WireguardKeys,
  taken?: TakenDevices,
): LeaseHolderOptions {
  return {
    replica,
    nodeId,
    describe: () => describeSelf(options, nodeId, watcher.selection, replica.state, keys, taken),
    previous: () => (replica.state === null ? [] : previous.of(replica.state.config)),
    bridgesOn: (subnets) => watcher.bridgesOn(subnets),
    renewMarginMs: options.subnetLeaseRenewMarginMs,
    log: start.log,
  };
}

/** Stores the options once they have led to an interface, so that a mistyped `--iface` does not spoil later starts. */
async function storeOptions({ watcher, saveOptions, start }: HostResources): Promise<void> {
  let isTried = false;
  const store = async (): Promise<void> => {
    if (isTried || watcher.selection === null) return;
    isTried = true;
    // A full disk must not keep the data plane down: this agent uses the given options, stored or not.
    await saveOptions().catch((error: unknown) => {
      start.log.error('options-not-saved', 'The options of this agent cannot be stored.', { err: error });
    });
  };
  watcher.onChange(() => void store());
  await store();
}

export async function startAgent(
  resources: HostResources,
  { identity, membership }: StoredMember,
  replica: Replica | DamagedDatabase,
): Promise<Agent> {
  const { start, options, kernel, watcher, firewall, lock } = resources;
  const { dataDir, runDir, log } = start;
  const { nodeId } = identity;
  await storeOptions(resources);
  // The CA key of an epoch that this host has left must not stay on its disk. Nothing here depends on it.
  await removeOtherEpochs(dataDir, membership.epoch).catch((error: unknown) => {
    log.error('old-epoch-not-removed', 'The files of an earlier epoch cannot be removed.', { err: error });
  });
  const keys = await loadKeys(dataDir, identity);
  return await Agent.start({
    dataDir,
    runDir,
    options,
    nodeId,
    membership,
    replica,
    leaseHost: (current) => leaseHost(resources, nodeId, current, keys),
    keys,
    kernel,
    watcher,
    firewall,
    log,
    disqualified: resources.disqualified,
    release: () => lock.release(),
    forget: () => forgetMembership(dataDir),
  });
}

/** Removes what ties this host to its cluster. The host keeps its key, so a cluster that it joins again knows it. */
export async function forgetMembership(dataDir: string): Promise<void> {
  await removeClusterFile(dataDir);
  const files = dataFiles(dataDir);
  for (const path of [files.leaseCache, files.iface, files.flannelKey]) await rm(path, { force: true });
  await removeOtherEpochs(dataDir, null);
}

/** The facts that the user is shown when the agent is ready. */
export function readyFacts(agent: Agent, resources: HostResources): Ready {
  const { sources } = agent;
  const lease = leaseFacts(sources);
  const network = sources.dataPlane.snapshot?.config;
  if (network === undefined) throw new TypeError('ready without a network');
  return {
    clusterId: sources.membership.clusterId,
    node: nodeFacts(sources),
    lease,
    network,
    previousSubnets: firstOfEachFamily(resources.previous.of(network)),
    subnetFile: resources.options.subnetFile,
  };
}

function firstOfEachFamily(subnets: readonly Cidr[]): readonly Cidr[] {
  return FAMILIES.flatMap((family) => subnets.find((subnet) => cidrFamily(subnet) === family) ?? []);
}

/** An agent as the command line sees it. `whenReady` returns what the user is shown when the agent is ready. */
export function running<R extends Ready>(agent: Agent, whenReady: () => Promise<R> | R): Running<R> {
  return {
    ready: agent.ready.then(whenReady),
    stopped: agent.stopped,
    stop: () => agent.stop(),
  };
}
