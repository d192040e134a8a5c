/**
 * Connects the catalog of containers to its inputs, and to the features that follow it: DNS, service
 * addresses, policies, discovery for proxies, and the announcers. They start once the data plane is ready.
 */

import { setTimeout as delay } from 'node:timers/promises';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { ListExchange } from '../../cluster/lists/list-exchange.ts';
import type { ListVersion } from '../../cluster/rpc/list-protocol.ts';
import { isEmpty } from '../../cluster/state/containers/host-list.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import type { PortRange } from '../../config/ports.ts';
import { allRejectedPorts } from '../../dataplane/firewall/strict-forwarding.ts';
import { deadline, untilAborted } from '../../lib/deadline.ts';
import { messageOf } from '../../lib/errors.ts';
import { reuse } from '../../lib/immutable.ts';
import { pollUntil } from '../../lib/poll.ts';
import { Worker } from '../../lib/worker.ts';
import type { Kernel } from '../../linux/kernel.ts';
import { Balancer } from '../../services/addresses/balancer.ts';
import { type Announcement, Announcer } from '../../services/announce/announcer.ts';
import { IDENTITY_ANNOUNCEMENT } from '../../services/announce/identity-announcement.ts';
import { LABEL_ANNOUNCEMENT } from '../../services/announce/label-announcement.ts';
import { listAtLevel } from '../../services/announce/levels.ts';
import { lacksAddress, NAME_ANNOUNCEMENT } from '../../services/announce/name-announcement.ts';
import { PORT_ANNOUNCEMENT } from '../../services/announce/port-announcement.ts';
import type { Catalog, Feature } from '../../services/catalog/catalog.ts';
import { CatalogKeeper } from '../../services/catalog/catalog-keeper.ts';
import { Discovery } from '../../services/discovery/discovery.ts';
import { NameService } from '../../services/dns/name-service.ts';
import { Enforcer } from '../../services/policy/enforcer.ts';
import { Forwarder } from '../../services/ports/forwarder.ts';
import { NatWatch } from '../../services/ports/nat-watch.ts';
import type { TargetFault } from '../../services/ports/targets.ts';
import { dataFiles } from '../membership/data-directory.ts';
import type { HostResources } from '../membership/host-resources.ts';
import type { RunningAgent } from '../operations/operation.ts';
import { queryAll, queryHost } from '../operations/queries/query-host.ts';
import { Parts } from '../parts.ts';
import { LastListKeeper } from './applications/last-list-keeper.ts';
import { FirewalldWatch } from './firewalld-watch.ts';
import { hostTopologyProblems } from './host-topology.ts';

/** How long the last list of a host that shuts down gets to reach the other hosts and the log. */
const LAST_LIST_MS = 1_000;
/** How long the events of a new bridge port gather. */
const PORTS_MS = 200;
/** How long a command waits for the runtime of one host, and for the lists of all. */
const RUNTIME_MS = 2_000;
const LISTS_MS = 3_000;

export class ContainerServices {
  readonly names: NameService;
  readonly enforcer: Enforcer;
  readonly forwarder: Forwarder;
  readonly nat: NatWatch;
  readonly firewalld: FirewalldWatch;
  readonly lastLists: LastListKeeper;
  /** Resolves when containers can look up names, and the sockets for proxies exist. */
  readonly started: Promise<unknown>;
  readonly #agent: RunningAgent;
  readonly #lists: ListExchange;
  readonly #parts = new Parts();
  readonly #keeper: CatalogKeeper;
  readonly #balancer: Balancer;
  readonly #discovery: Discovery;
  readonly #features: readonly Feature[];
  /** Each part of the list has one, so that a failure of one does not block the others. */
  readonly #announcers: readonly Announcer[];
  readonly #nameAnnouncer: Announcer;
  #undelivered: readonly PortRange[] = [];

  constructor(agent: RunningAgent, lists: ListExchange, resources: HostResources) {
    const { system, kernel, tables, urgentTables, start } = resources;
    const { nodeId, log, options, dataPlane, engine } = agent;
    this.#agent = agent;
    this.#lists = lists;
    this.nat = new NatWatch({
      nodeId,
      exec: system.exec,
      rules: resources.ruleChanges,
      kernel,
      onChange: () => this.refresh(),
      onError: (error) => log.warn('ports-not-forwarded', messageOf(error)),
    });
    this.firewalld = new FirewalldWatch({
      nodeId,
      exec: system.exec,
      rules: resources.ruleChanges,
      onChange: () => this.refresh(),
      onError: (error) => log.warn('firewalld-unreadable', messageOf(error)),
    });
    this.#keeper = new CatalogKeeper({
      nodeId,
      replica: () => agent.connectedReplica,
      lists,
      engine,
      system,
      dataPlane,
      wantsDns: options.names,
      undelivered: () => this.#undeliveredPorts(),
      responds: (host, signal) => this.#responds(host, signal),
      onReachability: (host) => agent.connectedReplica?.sessions.check(host),
      onCatalog: (catalog) => this.#distribute(catalog),
      onError: (error) => log.warn('names-unavailable', messageOf(error)),
    });
    const announcer = (announcement: Announcement, onError: (error: unknown) => void): Announcer =>
      new Announcer({ nodeId, replica: () => agent.replica, announcement, onError });
    const onDiscoveryError = (error: unknown): void => log.warn('discovery-failed', messageOf(error));
    this.#nameAnnouncer = announcer(NAME_ANNOUNCEMENT, (error) =>
      log.warn('names-not-shared', messageOf(error)),
    );
    this.#announcers = [
      this.#nameAnnouncer,
      announcer(LABEL_ANNOUNCEMENT, onDiscoveryError),
      announcer(IDENTITY_ANNOUNCEMENT, (error) => log.warn('identities-not-stored', messageOf(error))),
      announcer(PORT_ANNOUNCEMENT, (error) => log.warn('ports-not-stored', messageOf(error))),
    ];
    this.names = new NameService({
      catalog: this.catalog,
      announced: agent.connectedReplica?.state?.names.get(nodeId) ?? [],
      engine,
      tables,
      system,
      awaitsAddress: (name) => this.#awaitsAddress(name),
      log,
    });
    this.#discovery = new Discovery({ runDir: start.runDir, onError: onDiscoveryError });
    this.forwarder = new Forwarder({
      nodeId,
      agentPort: options.port,
      dataPlane,
      kernel,
      system,
      tables: urgentTables,
      nat: this.nat,
      firewalld: this.firewalld,
      engine,
      queryFaults: (host, signal) => this.#queryFaults(host, signal),
      log,
    });
    this.#balancer = new Balancer({ tables: urgentTables, system, log });
    this.enforcer = new Enforcer({
      tables: urgentTables,
      system,
      denialFile: dataFiles(start.dataDir).denials,
      log,
    });
    this.lastLists = new LastListKeeper({
      nodeId,
      directory: dataFiles(start.dataDir).lastLists,
      isVoter: () => agent.connectedReplica?.isVoter(),
      query: async (host, query, signal) => (await queryHost(agent, host, query, signal)).response,
      onError: (error) =>
        log.warn('containers-not-kept', `Cannot keep the hosts' last containers: ${messageOf(error)}`),
    });
    // Permissions come first, so that the others rarely lead a client to a container that still drops it.
    this.#features = [
      this.enforcer,
      this.#balancer,
      this.nat,
      this.firewalld,
      this.forwarder,
      this.names,
      this.#discovery,
      this.lastLists,
    ];

    const parts = [this.#keeper, ...this.#announcers, ...this.#features];
    for (const part of parts) this.#parts.add(part);
    this.#watchPorts(kernel);
    this.#parts.report(() => this.#staleProblem());
    this.#parts.report(() => hostTopologyProblems(agent, this.catalog));
    this.#distribute(this.catalog);
    this.started = Promise.all([this.names.flush(), this.#discovery.flush()]);
  }

  get catalog(): Catalog {
    return this.#keeper.catalog;
  }

  get problems(): readonly Problem[] {
    return this.#parts.problems;
  }

  /** Follows a change of the leases, the paths, or the lists that other hosts have sent. */
  refresh(): void {
    this.#keeper.refreshSoon();
    this.forwarder.followHost();
  }

  followEngine(): void {
    this.#keeper.refresh();
    this.names.retryQueries();
  }

  followLog(): void {
    this.#keeper.refreshSoon();
    this.#announce(this.catalog);
  }

  /**
   * Resolves when the catalog has the containers that have started on this host, or the runtime has taken too long. Returns
   * the version of the list that other hosts can wait for; null if that is empty.
   */
  async catchUp(): Promise<ListVersion | null> {
    const signal = deadline(RUNTIME_MS);
    for (const source of [this.#agent.engine, this.nat, this.firewalld]) {
      this.#keeper.refresh();
      await untilAborted(source.catchUp(), signal);
    }
    this.#keeper.refresh();
    const { own } = this.catalog;
    return own === null || isEmpty(own) ? null : this.#lists.ownVersion;
  }

  /** Like `catchUp`, and also for those of the chosen hosts whose agents respond. */
  async catchUpWith(isChosen: (host: NodeId) => boolean, parent: AbortSignal): Promise<void> {
    const signal = deadline(LISTS_MS, parent);
    const running = this.catalog.hosts.filter(
      ({ liveness }) => liveness !== 'lost' && liveness !== 'agent-gone',
    );
    const others = running.filter(({ nodeId, isOwn }) => !isOwn && isChosen(nodeId));
    const lists = queryAll(this.#agent, others, async ({ nodeId }) => {
      const { response } = await queryHost(this.#agent, nodeId, { method: 'catch-up' }, signal);
      if (response) await pollUntil(() => !this.#lists.awaits(nodeId, response.version), signal);
    });
    await untilAborted(Promise.all([this.catchUp(), lists]), signal);
    this.#keeper.refresh();
  }

  /** Brings the kernel and the sockets up to date with the local log. False if that is not possible now. */
  async flush(): Promise<boolean> {
    this.#keeper.refresh();
    if (!this.catalog.isCaughtUp) return false;
    const [isBalanced, isForwarded] = await Promise.all([
      this.#balancer.flush(),
      this.forwarder.flush(),
      this.#discovery.flush(),
    ]);
    return isBalanced && isForwarded;
  }

  /** Resolves with whether the policies of the local log were applied, and the log has this host's identities. */
  async flushPolicies(): Promise<boolean> {
    this.#keeper.refresh();
    if (!(await this.enforcer.flush())) return false;
    const { nodeId, replica } = this.#agent;
    if (!replica?.state) return false;
    return IDENTITY_ANNOUNCEMENT.plan(nodeId, this.catalog, replica.state).proposals.length === 0;
  }

  async close(): Promise<void> {
    await this.#withdrawAtShutdown();
    await this.#parts.close();
  }

  /** With Podman or live-restore, containers outlive the agent in a shutdown, and nobody would report their end. */
  async #withdrawAtShutdown(): Promise<void> {
    const hasContainers = this.catalog.local?.some(
      ({ isRunning, networks }) => isRunning && networks.length > 0,
    );
    const isTarget = Boolean(this.catalog.own?.publications.length);
    if (!(hasContainers || isTarget) || !(await this.#agent.system.isShuttingDown())) return;
    this.#keeper.withdrawLocal();
    await delay(LAST_LIST_MS);
  }

  /** `podman network reload` replaces the ports of running containers, and changes nothing that Podman reports. */
  #watchPorts(kernel: Pick<Kernel, 'onEvent'>): void {
    const { engine, log } = this.#agent;
    const notifier = new Worker({
      run: async () => {
        for (const feature of this.#features) feature.followPorts?.();
      },
      onError: (error) => log.warn('policy-not-applied', messageOf(error)),
    });
    const unsubscribe = kernel.onEvent(({ kind }) => {
      if (engine.runtime.name === 'Podman' && (kind === 'link' || kind === 'overflow'))
        notifier.wake(PORTS_MS);
    });
    this.#parts.add({
      close: async () => {
        unsubscribe();
        await notifier.close();
      },
    });
  }

  #distribute(catalog: Catalog): void {
    this.#announce(catalog);
    for (const feature of this.#features) feature.update(catalog);
  }

  /** Tells the other hosts directly, and through the log. */
  #announce(catalog: Catalog): void {
    const state = this.#agent.connectedReplica?.state;
    const list = state && listAtLevel(catalog, state.featureLevel);
    if (list) this.#lists.publish(list);
    for (const announcer of this.#announcers) announcer.update(catalog);
  }

  #awaitsAddress(name: string): boolean {
    const { replica } = this.#agent;
    if (!replica?.state || this.#nameAnnouncer.isWithholding) return false;
    return lacksAddress(this.catalog, { ...replica.state, time: replica.clusterTime }, name);
  }

  async #responds(host: NodeId, signal: AbortSignal): Promise<boolean> {
    const { failure } = await queryHost(this.#agent, host, { method: 'containers', known: null }, signal);
    return failure !== 'unreachable';
  }

  #undeliveredPorts(): readonly PortRange[] {
    const rejected = allRejectedPorts(this.firewalld.current.forward);
    this.#undelivered = reuse(this.#undelivered, [...this.nat.current.undelivered, ...rejected]);
    return this.#undelivered;
  }

  async #queryFaults(host: NodeId, signal: AbortSignal): Promise<readonly TargetFault[]> {
    const { response } = await queryHost(this.#agent, host, { method: 'port-faults' }, signal);
    return response?.faults.map((fault) => ({ ...fault, runtime: response.runtime })) ?? [];
  }

  /** Names the running hosts whose changes reach this one neither directly nor through the log. */
  #staleProblem(): Problem | null {
    const { replica } = this.#agent;
    const followsLog = replica !== null && replica.raft.leader !== null;
    if (followsLog || !this.catalog.isCaughtUp) return null;
    const hosts = this.#keeper.hostsWithoutList.map(({ memberName }) => memberName);
    return hosts.length === 0 ? null : problem('containers-stale', { hosts });
  }
}
