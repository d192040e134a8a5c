/**
 * Supplies the host's network with leases from the Nodes, and announces this node. It takes the place of the Raft cluster.
 * Without the API server, or without a usable own Node, the last leases stay in force.
 */

import { isDeepStrictEqual } from 'node:util';
import { problem } from '../../api/problems/catalogue.ts';
import { ProblemLog } from '../../api/problems/problem-log.ts';
import type { KubernetesStatus, Problem } from '../../api/status.ts';
import { type NodeLease, type NodeLeases, snapshotOf } from '../../cluster/state/leases/node-record.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { CpuBudget } from '../../lib/async/cpu-budget.ts';
import { Worker } from '../../lib/async/worker.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { TsflannelError } from '../../lib/errors.ts';
import { DecodeError } from '../../lib/text/strict-json.ts';
import type { HostNetwork } from '../network/host-network.ts';
import { announcesSameTunnel, isAnnotatedByFlannel } from './annotations.ts';
import { backendMismatch, encryptionLoss } from './backend-switch.ts';
import { prepareCachedListCheck } from './cached-list.ts';
import { wireguardPortProblems } from './ignored-settings.ts';
import { withPodRange } from './net-conf.ts';
import { keptOfFlannel } from './node-cache.ts';
import type { Annotations, KubeNode } from './node-object.ts';
import { NodePatcher } from './node-patcher.ts';
import type { NodeResources } from './node-resources.ts';
import { NodeWatch } from './node-watch.ts';
import { annotatedPublicIps, describeOwnNode } from './own-node.ts';
import { announcedLinks, PeerSelector, type SkippedNode, withVisibleSources } from './peer-selection.ts';
import { flannelFound, hasFlanneldReturned } from './takeover.ts';

/** How long a start waits for the first list before it uses the cached leases, which may be outdated. */
const CACHE_DELAY_MS = 2_000;
const CACHE_RETRY_MS = 30_000;
/**
 * How often a node behind NAT checks its addresses. It has to poll, because a floating IP that moves to this node
 * changes neither the Node nor the selected interface.
 */
const ADDRESS_CHECK_MS = 30_000;
/** The CPU limit for updates, so that the changes of many Nodes are handled together. */
const CPU_LIMIT = { share: 0.1, burstMs: 500 };
/** The maximum number of `node-skipped` problems, one per reason. The status still counts all skipped Nodes. */
const SKIP_REASONS_MAX = 50;

type OwnLease = Pick<NodeLeases, 'own' | 'publicIps'>;

export class LeaseSource {
  readonly #resources: NodeResources;
  readonly #network: HostNetwork;
  readonly #watch: NodeWatch;
  readonly #patcher: NodePatcher;
  readonly #selector: PeerSelector;
  readonly #worker: Worker;
  readonly #problemLog: ProblemLog;
  readonly #cacheDueAtMs = performance.now() + CACHE_DELAY_MS;
  /** The leases last applied to the host's network; null if there are none yet. */
  #applied: NodeLeases | null = null;
  #byId: ReadonlyMap<NodeId, NodeLease> = new Map();
  #skipped: readonly SkippedNode[] = [];
  #portProblems: readonly Problem[] = [];
  #ownProblem: Problem | null = null;
  #backendProblem: Problem | null = null;
  #isNetworkUp = false;

  /** Calls `onFatal`, before any change of the kernel, if the agent must not run on this node. */
  constructor(resources: NodeResources, network: HostNetwork, onFatal: (error: TsflannelError) => void) {
    const { client, settings, config, log } = resources;
    const cpu = new CpuBudget(CPU_LIMIT);
    const wake = (): void => this.#worker.wake(cpu.waitMs);
    this.#resources = resources;
    this.#network = network;
    this.#selector = new PeerSelector(config);
    this.#problemLog = new ProblemLog(log);
    this.#worker = new Worker({
      run: () => cpu.charge(() => this.#update()),
      onError: (error) => {
        if (!(error instanceof TsflannelError)) throw error;
        onFatal(error);
      },
    });
    this.#patcher = new NodePatcher(client, settings.annotationPrefix, wake);
    this.#watch = new NodeWatch(client, settings.annotationPrefix, wake);
  }

  /**
   * Writes node.json, which marks the host as a node for `doctor` and `down`, and starts the watch. Nothing is changed
   * before this call.
   */
  async start(): Promise<void> {
    const { cache, watcher, kernel } = this.#resources;
    // Discard the cached leases if flanneld has run since they were written: it may have routes to newer Nodes.
    const isOutdated = cache.leases !== null && (await hasFlanneldReturned(kernel, cache.leases));
    await cache.store(isOutdated ? null : cache.leases);
    watcher.onChange(() => this.#worker.wake());
    this.#watch.start(await prepareCachedListCheck(this.#resources));
    this.#worker.wake();
  }

  get status(): KubernetesStatus {
    const { nodes, error } = this.#watch;
    return {
      server: this.#resources.client.server,
      connected: nodes !== null && error === null,
      nodes: nodes?.size ?? this.#byId.size,
      skipped: this.#skipped.length,
    };
  }

  get problems(): readonly Problem[] {
    const byReason = [...groupBy(this.#skipped, ({ reason }) => reason)].slice(0, SKIP_REASONS_MAX);
    const skipped = byReason.map(([reason, nodes]) =>
      problem('node-skipped', { names: nodes.map(({ name }) => name), reason }),
    );
    const all = [
      this.#apiProblem(),
      this.#ownProblem,
      this.#backendProblem,
      this.#resources.cache.problem,
      ...skipped,
      ...this.#portProblems,
    ];
    return all.filter((each) => each !== null);
  }

  /** The lease of this node or of a peer. */
  nodeOf(id: NodeId): NodeLease | undefined {
    return this.#byId.get(id);
  }

  /**
   * Whether a peer's Node is Ready and announces the same tunnel settings as this node. True for every peer until
   * the Nodes have been listed.
   */
  isExpectedUp(id: NodeId): boolean {
    const { nodes } = this.#watch;
    if (nodes === null) return true;
    const node = nodes.get(this.nodeOf(id)?.name ?? '');
    return node?.isReady === true && announcesSameTunnel(node.annotations, this.#resources.config);
  }

  /** Lets the scheduler place pods on this node, by setting NetworkUnavailable to false. */
  announceNetworkUp(): void {
    this.#isNetworkUp = true;
    this.#worker.wake();
  }

  async close(): Promise<void> {
    await this.#worker.close();
    await this.#watch.close();
    await this.#patcher.close();
  }

  #apiProblem(): Problem | null {
    const { client, options } = this.#resources;
    if (this.#watch.error !== null) return client.problemOf('read the Nodes', this.#watch.error);
    return this.#patcher.error && client.problemOf(`update Node ${options.name}`, this.#patcher.error);
  }

  async #update(): Promise<void> {
    const { nodes } = this.#watch;
    if (nodes === null) this.#startFromCache();
    else await this.#follow(nodes);
    this.#problemLog.update(this.problems);
    if (this.#resources.cache.problem !== null) this.#worker.wake(CACHE_RETRY_MS);
  }

  #startFromCache(): void {
    const { leases } = this.#resources.cache;
    if (leases === null) return;
    const waitMs = this.#watch.error === null ? this.#cacheDueAtMs - performance.now() : 0;
    if (waitMs > 0) this.#worker.wake(waitMs);
    else this.#apply(leases);
  }

  async #follow(nodes: ReadonlyMap<string, KubeNode>): Promise<void> {
    const { cache, config, options, settings, watcher } = this.#resources;
    const current = this.#followOwnNode(nodes.get(options.name)) ?? cache.leases;
    if (current === null) return;
    const { own, publicIps } = current;
    const { peers: selected, skipped } = this.#selector.select(own, nodes.values());
    const links = announcedLinks(own, watcher.interfaces.addresses);
    const peers = selected.map((peer) => withVisibleSources(peer, links));
    if (own.isBehindNat) this.#worker.wake(ADDRESS_CHECK_MS);
    const leases = {
      config: withPodRange(config, own.lease),
      own,
      publicIps,
      peers,
      ...keptOfFlannel(settings),
    };
    // The cache is written first. A cache that is older than the kernel would make the next agent remove routes.
    await cache.store(leases);
    this.#skipped = skipped;
    this.#portProblems = wireguardPortProblems(nodes.values(), config);
    this.#backendProblem = backendMismatch(options.name, [...nodes.values()], config);
    this.#apply(leases);
  }

  /** Returns this node's lease once other nodes can see it in the annotations; null until then. */
  #followOwnNode(node: KubeNode | undefined): OwnLease | null {
    const { name } = this.#resources.options;
    this.#patcher.setGoal(null);
    this.#ownProblem = node === undefined ? problem('own-node-missing', { name }) : null;
    try {
      return node === undefined ? null : this.#announce(node);
    } catch (error) {
      if (!(error instanceof DecodeError)) throw error;
      this.#ownProblem = problem('own-node-unusable', { name, reason: error.message });
      return null;
    }
  }

  #announce(node: KubeNode): OwnLease | null {
    const { watcher, options, config, cache, keyPair, flannelDevices } = this.#resources;
    const isStarting = this.#applied === null;
    if (isStarting && !options.adoptFlannel && isAnnotatedByFlannel(node.annotations))
      throw flannelFound(`Node ${node.name} has flannel's annotations`);
    const publicIps = annotatedPublicIps(node);
    watcher.setPublicIps(publicIps);
    // Like flanneld, an agent that starts without an interface ends, and the kubelet starts it again.
    const selection = isStarting ? watcher.require() : watcher.selection;
    if (selection === null) return null;
    const publicKey = keyPair?.publicKey ?? null;
    const lastLease = cache.leases?.own.lease ?? null;
    const { annotations, own } = describeOwnNode({
      node,
      config,
      selection,
      localIps: watcher.interfaces.addresses.map(({ ip }) => ip),
      publicKey,
      flannelDevices,
      lastLease,
    });
    if (isStarting) this.#requireKeptEncryption(node, annotations);
    if (this.#watch.error === null)
      this.#patcher.setGoal({ node, annotations, isNetworkUp: this.#isNetworkUp });
    return isDeepStrictEqual(annotations, node.annotations) ? { own, publicIps } : null;
  }

  #requireKeptEncryption(node: KubeNode, announced: Annotations): void {
    const { config, cache, nodeCni, watcher } = this.#resources;
    const refusal = encryptionLoss({
      config,
      node,
      nodes: [...(this.#watch.nodes?.values() ?? [])],
      wasServed: cache.leases !== null || nodeCni.hasOwnFile,
      announced,
      interfaces: watcher.interfaces,
    });
    if (refusal !== null) throw new TsflannelError(refusal);
  }

  #apply(leases: NodeLeases): void {
    const network = this.#network;
    const before = this.#applied;
    if (isDeepStrictEqual(leases, before)) return;
    if (before === null) network.watcher.require();
    this.#applied = leases;
    this.#byId = new Map([leases.own, ...leases.peers].map((node) => [node.lease.nodeId, node]));
    const bondMacs = bondMacsOf(leases.peers);
    if (!isDeepStrictEqual(bondMacs, bondMacsOf(before?.peers ?? [])))
      network.dataPlane.setBondMacs(bondMacs);
    network.setLeases(snapshotOf(leases));
    if (before === null) network.setEnabled(true);
  }
}

function bondMacsOf(peers: readonly NodeLease[]): ReadonlyMap<NodeId, NodeLease['bondMacs']> {
  const bonded = peers.filter(({ bondMacs }) => bondMacs.length > 0);
  return new Map(bonded.map(({ lease, bondMacs }) => [lease.nodeId, bondMacs]));
}
