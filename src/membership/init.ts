/**
 * `init`: founds a cluster on this host. Stores the identity of the host and an unfinished membership, listens, makes sure
 * that none of the named hosts has a cluster or founds one, then writes the first entry of the log. A refusal puts the
 * data directory back as it was; after an interruption the same command goes on.
 */
import { randomBytes, randomUUID } from 'node:crypto';
import { existsSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { toReplicaId } from '../../raft/core/types.ts';
import { bootstrapState, LevelStorage } from '../../raft/index.ts';
import type { Agent } from '../agent/agent.ts';
import { issue, makeCa } from '../cluster/certificate-authority.ts';
import {
  changeMembership,
  FIRST_EPOCH,
  type Membership,
  saveCaKey,
  saveClusterFile,
} from '../cluster/cluster-file.ts';
import { askNamedPeers } from '../cluster/founding.ts';
import { createIdentity, type Identity, removeIdentity, saveIdentity } from '../cluster/identity.ts';
import type { Replica } from '../cluster/replica.ts';
import { type NewToken, newToken } from '../cluster/token.ts';
import { DEFAULT_PORT } from '../config/limits.ts';
import { type NetworkConfig, networkFamilies } from '../config/network-config.ts';
import type { Address } from '../config/user-input.ts';
import type { InitCheck, InitOptions, InitReady, Running } from '../control/local-api.ts';
import { TsflannelError } from '../errors.ts';
import type { Cidr } from '../net/cidr.ts';
import { type Ip, ipFamily } from '../net/ip.ts';
import { joinCommand } from '../operations/agent-api.ts';
import { change } from '../operations/cluster-change.ts';
import { controlAddress, type InterfaceSelection } from '../path/interface-selection.ts';
import { levelFor } from '../state/command.ts';
import { leasesOf } from '../state/flannel-host.ts';
import { toClusterTime } from '../state/lease.ts';
import type { TokenGrant } from '../state/token.ts';
import { raftFiles } from './data-directory.ts';
import { type HostResources, openHostResources } from './host-resources.ts';
import { alreadyMember, initStep, type StoredMember } from './life.ts';
import {
  forgetMembership,
  loadLife,
  readyFacts,
  running,
  startAgent,
  startMember,
  takeFirstLease,
} from './member-start.ts';
import { startReplica } from './replica-start.ts';

const FIRST_REPLICA = toReplicaId(1);

/** Time for a command to be applied. The only voter needs no answer from others, but its disk may be slow. */
const FOUNDING_MS = 30_000;

/** Says whether this host could be the first of a cluster. Leaves no data directory where there was none. */
export async function checkInit(options: InitOptions): Promise<InitCheck> {
  const isNew = !existsSync(options.dataDir);
  let addresses: readonly Ip[] = [];
  let previousSubnets: readonly Cidr[] = [];
  try {
    const resources = await openInitResources(options);
    try {
      const { publicIp, publicIpv6 } = resources.watcher.require();
      addresses = [publicIp, publicIpv6].filter((ip) => ip !== null);
      previousSubnets = resources.previous.of(options.network);
      const stored = await loadLife(options.dataDir);
      initStep(stored);
      await requireFreeHost(resources, options, stored.identity ?? createIdentity());
    } finally {
      await resources.close();
    }
    return { addresses, previousSubnets, refusal: null };
  } catch (error) {
    if (!(error instanceof TsflannelError)) throw error;
    return { addresses, previousSubnets, refusal: error.refusal };
  } finally {
    if (isNew) await rm(options.dataDir, { recursive: true, force: true });
  }
}

async function openInitResources(options: InitOptions): Promise<HostResources> {
  return await openHostResources(options, {
    joins: null,
    peers: options.peers.map(({ ip }) => ip),
    families: networkFamilies(options.network),
  });
}

/** Throws TsflannelError where something on this host stands in the way of the network. */
async function requireFreeHost(
  resources: HostResources,
  { network, flannelHosts }: InitOptions,
  { nodeId }: Identity,
): Promise<void> {
  resources.watcher.requireAll();
  await resources.firewall.check();
  const known = leasesOf(network, flannelHosts, toClusterTime(0));
  await resources.checkConflicts(network, nodeId, [...known.values()]);
}

export async function initCluster(options: InitOptions): Promise<Running<InitReady>> {
  const resources = await openInitResources(options);
  try {
    const stored = await loadLife(options.dataDir);
    const step = initStep(stored);
    if (step.kind === 'show-token') return await showToken(resources, step);
    return await found(resources, options, stored.identity);
  } catch (error) {
    await resources.close();
    throw error;
  }
}

/** Starts the agent of a cluster that was founded by an interrupted `init`, and makes the token that nobody has seen. */
async function showToken(resources: HostResources, member: StoredMember): Promise<Running<InitReady>> {
  const { membership } = member;
  const agent = await startMember(resources, member);
  return running(agent, async () => {
    const { replica } = agent.sources;
    if (replica === null) throw new TsflannelError(alreadyMember(membership.clusterId));
    const token = newToken();
    const signal = AbortSignal.timeout(FOUNDING_MS);
    await change(replica, { kind: 'token-create', token: token.grant }, 'token-created', { signal });
    return announce(resources, agent, membership, token);
  });
}

async function found(
  resources: HostResources,
  options: InitOptions,
  stored: Identity | null,
): Promise<Running<InitReady>> {
  const { dataDir } = options;
  const identity = stored ?? createIdentity();
  await requireFreeHost(resources, options, identity);
  const clusterId = randomBytes(16).toString('hex');
  const names = { clusterId, epoch: FIRST_EPOCH, nodeId: identity.nodeId, replicaId: FIRST_REPLICA };
  const authority = makeCa(clusterId, FIRST_EPOCH);
  const nodeCert = issue({ ...authority, publicKey: identity.publicKey.toString('base64'), names });
  await saveIdentity(dataDir, identity);
  await saveClusterFile(dataDir, {
    state: 'unfinished',
    command: 'init',
    clusterId,
    requestId: randomUUID(),
  });
  const membership: Membership = {
    state: 'member',
    clusterId,
    epoch: FIRST_EPOCH,
    replicaId: FIRST_REPLICA,
    caCert: authority.caCert,
    nodeCert,
    known: [],
    announced: false,
  };
  try {
    const replica = await startFirstReplica(resources, options, identity, membership, authority.caKey);
    const token = newToken();
    try {
      await bootstrap(resources, options, identity, membership, replica, token.grant);
      await saveCaKey(dataDir, FIRST_EPOCH, authority.caKey);
      await saveClusterFile(dataDir, membership);
    } catch (error) {
      await replica.close();
      throw error;
    }
    const agent = await startAgent(resources, { identity, membership }, replica);
    return running(agent, () => announce(resources, agent, membership, token));
  } catch (error) {
    // The membership can be dropped: no other host depends on this cluster or has seen more of it than its name.
    await forgetMembership(dataDir);
    if (stored === null) await removeIdentity(dataDir);
    throw error;
  }
}

async function startFirstReplica(
  resources: HostResources,
  { dataDir, peers, network }: InitOptions,
  identity: Identity,
  membership: Membership,
  caKey: string,
): Promise<Replica> {
  const { database } = raftFiles(dataDir, FIRST_EPOCH);
  // An `init` that was interrupted before anybody could join may have left a database.
  await rm(database, { recursive: true, force: true });
  const storage = await LevelStorage.create(
    database,
    { cluster: membership.clusterId, replica: FIRST_REPLICA },
    bootstrapState(FIRST_REPLICA),
  );
  const founding = peers.map(({ ip }) => ip);
  const address = foundingAddress(resources.watcher.require(), network, peers);
  return await startReplica({ resources, identity, membership, caKey, founding, address, storage });
}

async function bootstrap(
  resources: HostResources,
  { network, peers, flannelHosts }: InitOptions,
  identity: Identity,
  membership: Membership,
  replica: Replica,
  token: TokenGrant,
): Promise<void> {
  const selection = resources.watcher.require();
  const address = foundingAddress(selection, network, peers);
  const others = peers.filter(({ ip }) => ip !== selection.publicIp && ip !== selection.publicIpv6);
  const endpoints = others.map(({ ip, port }) => ({ host: ip, port: port ?? DEFAULT_PORT }));
  for (const round of ['initialising', 'founding'] as const) {
    if (round === 'founding') replica.decideFounding();
    const refusal = await askNamedPeers(address, membership.clusterId, endpoints, round);
    if (refusal !== null) throw new TsflannelError(refusal);
  }
  const signal = AbortSignal.timeout(FOUNDING_MS);
  const { name, port } = resources.options;
  const { result } = await replica.propose(
    {
      kind: 'bootstrap',
      clusterId: membership.clusterId,
      epoch: membership.epoch,
      featureLevel: levelFor(network),
      flannelHosts,
      caCertificates: membership.caCert,
      config: network,
      peers: peers.map(({ ip }) => ip),
      member: {
        nodeId: identity.nodeId,
        publicKey: identity.publicKey.toString('base64'),
        name,
        address,
        port,
        wantsVoter: true,
      },
      token,
    },
    signal,
  );
  if (result.kind === 'refused') throw new TsflannelError(result.refusal);
  const wish = { requestId: randomUUID(), wanted: [] };
  await takeFirstLease(resources, identity, replica, wish, signal);
}

/**
 * The address by which other hosts reach this one: the one that `--peers` names, else one of the family that the named
 * hosts have, else one of the network's family.
 */
function foundingAddress(
  selection: InterfaceSelection,
  network: NetworkConfig,
  peers: readonly Address[],
): Ip {
  const { publicIp, publicIpv6 } = selection;
  const named = peers.find(({ ip }) => ip === publicIp || ip === publicIpv6);
  if (named !== undefined) return named.ip;
  const [first] = peers;
  const family = first === undefined ? networkFamilies(network)[0] : ipFamily(first.ip);
  return controlAddress(selection, family ?? 4);
}

/**
 * Tells the user how to join, then records that, so that another `init` is refused from now on. In this order, because an
 * `init` that is killed in between only shows another token when it is repeated.
 */
function announce(
  resources: HostResources,
  agent: Agent,
  membership: Membership,
  { text }: NewToken,
): InitReady {
  const { dataDir, log } = resources.start;
  setImmediate(() => {
    changeMembership(dataDir, (stored) => ({ ...stored, announced: true })).catch((error: unknown) =>
      log.debug('init-not-recorded', 'A repeated init will show another token.', { err: error }),
    );
  });
  const token = text(membership.caCert);
  return { ...readyFacts(agent, resources), token, joinCommand: joinCommand(agent.sources, token) };
}
