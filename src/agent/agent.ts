/**
 * One running agent: starts its parts in order and stops them in reverse. The data plane starts first, from the leases on
 * disk, so that routes are right before the cluster has answered; later it gets newer leases from the replica.
 */

import { inTermsOf, problem, problemFromError } from '../api/problems/catalogue.ts';
import type { Problem } from '../api/status.ts';
import type { WireguardKeys } from '../cluster/certificates/wireguard-keys.ts';
import { type Membership, removeOtherEpochs } from '../cluster/cluster-file.ts';
import { startLeaderDuties } from '../cluster/leader/leader.ts';
import { LeaseHolder } from '../cluster/lease-holder.ts';
import { ListExchange } from '../cluster/lists/list-exchange.ts';
import { keepVoterAddresses } from '../cluster/peers/member-addresses.ts';
import { EpochWatch } from '../cluster/recovery/epoch-watch.ts';
import { restoreFormerMembers } from '../cluster/recovery/former-members.ts';
import { startCaRotation } from '../cluster/renewal/ca-rotation.ts';
import { startCertificateRenewal } from '../cluster/renewal/certificate-renewal.ts';
import { Replica } from '../cluster/replica/replica.ts';
import type { LeaseSnapshot } from '../cluster/state/leases/lease.ts';
import type { NodeId } from '../cluster/state/members/node-id.ts';
import { sharesLabels } from '../cluster/state/networks/named-network.ts';
import { view } from '../cluster/state/state.ts';
import type { AgentOptions } from '../config/agent-options.ts';
import { type NetworkConfig, networkFamilies } from '../config/network-config.ts';
import { DataPlane } from '../dataplane/data-plane.ts';
import { BootFilter, updateBootFilters } from '../dataplane/firewall/drivers/boot-filter.ts';
import type { InterfaceWatcher } from '../dataplane/interface/interface-watcher.ts';
import { peerAddresses } from '../dataplane/interface/last-interface.ts';
import { agentProbeSockets } from '../dataplane/paths/agent-probes.ts';
import { EXIT, type ExitCode } from '../lib/errors.ts';
import { type ProcessLog, reportTo } from '../lib/log.ts';
import { OnDemand } from '../lib/on-demand.ts';
import type { HostKernel, System } from '../linux/system.ts';
import { defaultRouteProblems } from '../runtime/containers/default-route.ts';
import { engineSocket, isStartedBySystemd, serviceRuntime } from '../runtime/engine/engine-socket.ts';
import { EngineWatcher } from '../runtime/engine/engine-watcher.ts';
import { containerNetwork, engineFailure, engineProblems } from '../runtime/networks/problems.ts';
import { DockerUnit } from '../runtime/startup/docker-unit.ts';
import type { NameService } from '../services/dns/name-service.ts';
import type { EgressKeeper } from '../services/policy/egress/egress-keeper.ts';
import { Backups } from './cluster/backups.ts';
import { BondAnnouncer } from './cluster/bonds/bond-announcer.ts';
import { BondRecords } from './cluster/bonds/bond-records.ts';
import { CacheWriter } from './cluster/cache-writer.ts';
import { keepClock } from './cluster/clock-keeper.ts';
import { DiskFault } from './cluster/disk-fault.ts';
import { DiskRecovery } from './cluster/disk-recovery.ts';
import { startInterfaceRecovery } from './cluster/interface-recovery.ts';
import { serveControl } from './control/server.ts';
import { ContainerReader } from './extras/applications/container-reader.ts';
import { projectAdvice } from './extras/applications/project-advice.ts';
import { ContainerServices } from './extras/container-services.ts';
import { DockerNetworks, wantedNetworks } from './extras/docker-networks.ts';
import { hostBridgeProblems, isLeaseTaken } from './extras/host-bridges.ts';
import { startEgressKeeper } from './extras/host-egress.ts';
import { ManagedNetworkKeeper, managedNetworkSpec } from './extras/managed-network-keeper.ts';
import { CopyCheck } from './membership/copy-check.ts';
import { DamagedDatabase } from './membership/damaged-database.ts';
import { dataFiles, forgetMembership } from './membership/data-directory.ts';
import type { HostResources } from './membership/host-resources.ts';
import { type LifeState, runningState } from './membership/life.ts';
import { leaseHolderOptions, loadKeys } from './membership/own-lease.ts';
import { type StartedMember, startHalted } from './membership/replica-start.ts';
import { Sightings } from './membership/sightings.ts';
import { storeOptions } from './membership/store-options.ts';
import { serveHealth } from './monitoring/health-server.ts';
import { HostChecks } from './network/host-checks.ts';
import { RangeWatch } from './network/range-watch.ts';
import { RouteWatch } from './network/route-watch.ts';
import { agentApi } from './operations/agent-api.ts';
import type { RunningAgent } from './operations/operation.ts';
import { nodeRef } from './operations/operation.ts';
import { queryResponder } from './operations/queries/responders.ts';
import { Outages } from './operations/reports/outages.ts';
import { Parts } from './parts.ts';
import { Readiness } from './readiness.ts';

/** How long after the last request the agent keeps what it needs to list containers and connections. */
const VIEWER_IDLE_MS = 10_000;

export class Agent implements RunningAgent {
  /** Resolves as soon as Docker may start: `--detach` and systemd wait for it. */
  readonly ready: Promise<void>;
  readonly stopped: Promise<ExitCode>;
  readonly options: AgentOptions;
  readonly nodeId: NodeId;
  readonly system: System;
  readonly kernel: HostKernel;
  readonly watcher: InterfaceWatcher;
  readonly keys: WireguardKeys;
  readonly log: ProcessLog;
  readonly dataPlane: DataPlane;
  readonly networks: DockerNetworks;
  readonly outages: Outages = new Outages(this);
  readonly bondRecords: BondRecords;
  readonly bondAnnouncer: BondAnnouncer;
  readonly engine: EngineWatcher;
  readonly egress: EgressKeeper;
  readonly resolvers: HostResources['resolvers'];
  readonly containers: ContainerReader = new ContainerReader(this);
  readonly flows: RunningAgent['flows'];
  readonly survey: RunningAgent['survey'];
  readonly respond: RunningAgent['respond'];
  membership: Membership;
  connectedReplica: Replica | null = null;
  backups: Backups | null = null;
  services: ContainerServices | null = null;
  hasLeft = false;
  readonly #resources: HostResources;
  readonly #parts = new Parts();
  /** The parts that end with the replica. */
  readonly #replicaParts = new Parts();
  readonly #readiness = new Readiness();
  readonly #hostChecks: HostChecks;
  readonly #managedNetwork: ManagedNetworkKeeper;
  readonly #cache: CacheWriter;
  readonly #copyCheck: CopyCheck;
  readonly #diskRecovery: DiskRecovery;
  #damagedDatabase: DamagedDatabase | null = null;
  readonly #lists: ListExchange;
  #holder: LeaseHolder | null = null;
  #hasNames = false;
  #markStopped: (code: ExitCode) => void = () => undefined;
  #stopping: Promise<void> | null = null;

  /**
   * Starts an agent, which takes over the resources and the replica. Resolves when all parts run; `ready` comes later.
   * Throws TsflannelError, with everything closed again.
   */
  static async start(resources: HostResources, member: StartedMember): Promise<Agent> {
    const { dataDir, log } = resources.start;
    await storeOptions(resources);
    // The CA key of an epoch that this host has left must not stay on its disk. A failure need not stop the agent.
    await removeOtherEpochs(dataDir, member.membership.epoch).catch((error: unknown) => {
      log.error(
        'old-epoch-not-removed',
        'Cannot remove the files left from before the cluster was recovered.',
        { err: error },
      );
    });
    if (serviceRuntime(resources.system.environment) !== null)
      await updateBootFilters().catch((err: unknown) => {
        log.warn('boot-filter-outdated', 'Cannot update the boot filter in /etc/systemd/system.', { err });
      });
    const agent = new Agent(resources, member, await loadKeys(dataDir, member.identity));
    try {
      await agent.#start(member);
    } catch (error) {
      await agent.stop();
      throw error;
    }
    return agent;
  }

  private constructor(resources: HostResources, member: StartedMember, keys: WireguardKeys) {
    const { system, options, kernel, watcher, firewall, start } = resources;
    const { dataDir, log } = start;
    const { nodeId } = member.identity;
    this.#resources = this.#parts.add(resources);
    this.options = options;
    this.nodeId = nodeId;
    this.system = system;
    this.kernel = kernel;
    this.watcher = watcher;
    this.resolvers = resources.resolvers;
    this.keys = keys;
    this.log = log;
    this.membership = member.membership;
    this.ready = this.#readiness.reached;
    this.stopped = new Promise((resolve, reject) => {
      this.#markStopped = resolve;
      const { signal } = resources.disqualification;
      if (signal.aborted) reject(signal.reason);
      else signal.addEventListener('abort', () => reject(signal.reason), { once: true });
    });
    this.stopped.catch(() => undefined); // a rejection before the caller waits would end the process

    // The membership is deleted late in the stop, when no part uses its files any more.
    this.#parts.add({ close: () => (this.#state === 'left' ? forgetMembership(dataDir) : undefined) });
    // The reasons for a missing replica come first, because commands that need one show the first problem.
    this.#parts.report(() => this.#diskRecovery.problem);
    this.#parts.report(() => this.#membershipProblem());
    this.#parts.report(() => this.#holder?.refusal && problemFromError(this.#holder.refusal));
    const files = dataFiles(dataDir);
    const dataPlane = new DataPlane({
      nodeId,
      keys,
      kernel,
      firewall,
      fastPath: resources.fastPath,
      macStore: resources.macStore,
      tables: this.#resources.tables,
      agent: options,
      awaitOtherTables: () => this.egress.flush(),
      subnetFileCopy: files.subnetFileCopy,
      openProbeSocket: system.openProbeSocket,
      agentProbeSockets: agentProbeSockets(system),
      log,
      onChange: () => {
        this.services?.refresh();
        this.egress.wake();
        this.#checkReady();
      },
    });
    this.dataPlane = dataPlane;
    // `status` reads its problems together with its state.
    this.#parts.add({ close: () => dataPlane[Symbol.asyncDispose]() });
    this.#hostChecks = this.#parts.add(new HostChecks({ system, dataPlane, port: options.port, log }));
    this.#parts.add(new RangeWatch(system, kernel, dataPlane, log));
    const nameOf = (peer: NodeId): string => nodeRef(this.replica, peer).name;
    this.#parts.add(new RouteWatch({ kernel, sysctls: system.sysctls, dataPlane, nameOf, log }));
    const engine = new EngineWatcher({
      socket: () => engineSocket(system.environment, system.root),
      log,
      onChange: () => {
        dataPlane.setEngine(engine.state);
        this.containers.update();
        this.services?.followEngine();
        this.resolvers.wake();
        this.egress.wake();
        this.networks.wake();
        this.#managedNetwork.wake();
      },
      onEvent: (event) => {
        void this.egress.noteEvent(event);
        this.#managedNetwork.noteEvent(event);
      },
      keepsLabels: () => dataPlane.snapshot?.networks?.list.some(sharesLabels) === true,
      inspectsPublishers: () => dataPlane.snapshot?.ports !== undefined,
    });
    resources.sockets.includeContainersOf(engine);
    this.engine = this.#parts.add(engine);
    this.egress = this.#parts.add(startEgressKeeper(this, resources));
    this.resolvers.follow({
      engine,
      networks: () => dataPlane.snapshot?.networks?.list ?? [],
      catalog: () => this.services?.catalog,
      onChange: () => dataPlane.setEngine(engine.state),
    });
    this.#parts.report(() => hostBridgeProblems(this));
    this.#parts.report(() => this.#engineProblems());
    this.networks = this.#parts.add(
      new DockerNetworks({
        nodeId,
        clusterId: member.membership.clusterId,
        engine,
        wanted: () => wantedNetworks(dataPlane),
        replica: () => this.connectedReplica,
        markerPath: files.dockerNetworks,
        log,
      }),
    );
    this.#parts.add({ close: dataPlane.networks.onChange(() => this.#followNetworks()) });
    this.#managedNetwork = this.#parts.add(
      new ManagedNetworkKeeper({
        engine,
        spec: () => managedNetworkSpec(dataPlane, options.ipMasq),
        unit: () => new DockerUnit(system.root),
        markerPath: files.managedNetwork,
        log,
      }),
    );
    const flows = async () => new (await import('./extras/applications/flow-reader.ts')).FlowReader(this);
    const survey = async () => new (await import('./extras/applications/survey.ts')).ApplicationSurvey(this);
    this.flows = this.#parts.add(new OnDemand(flows, VIEWER_IDLE_MS));
    this.survey = this.#parts.add(new OnDemand(survey, VIEWER_IDLE_MS));
    this.respond = queryResponder(this, start);
    this.#cache = this.#parts.add(new CacheWriter(files.leaseCache, member.membership, nodeId, log));
    this.#parts.add({ close: () => this.connectedReplica?.close() });
    if (member.replica instanceof Replica) this.connectedReplica = member.replica;
    this.#lists = this.#parts.add(
      new ListExchange({
        nodeId,
        onChange: () => this.services?.refresh(),
        onError: reportTo(log, 'names-not-shared', 'Cannot exchange lists of containers with other hosts.'),
      }),
    );
    this.bondRecords = new BondRecords(this, dataDir);
    this.bondAnnouncer = this.#parts.add(new BondAnnouncer(this, this.bondRecords));
    this.#parts.add(this.#replicaParts);
    this.#parts.add({ close: () => this.#damagedDatabase?.close() });
    this.#diskRecovery = new DiskRecovery({
      resources,
      contacts: member.contacts,
      replica: () => this.connectedReplica,
      detach: () => this.#detach(),
      attach: (restarted) => this.#adopt(restarted),
    });
    this.#parts.add({ close: () => this.#diskRecovery.close() });
    this.#copyCheck = this.#parts.add(
      new CopyCheck({
        resources,
        member,
        replica: () => this.connectedReplica,
        leases: () => dataPlane.snapshot,
        onChange: () => this.#followInterface(),
      }),
    );
  }

  get replica(): Replica | null {
    return this.connectedReplica?.diskFault === null ? this.connectedReplica : null;
  }

  get names(): NameService | null {
    return this.services?.names ?? null;
  }

  get problems(): readonly Problem[] {
    const { runtime } = this.engine;
    return this.#parts.problems.map((each) => inTermsOf(runtime, each));
  }

  /** Stops the agent within 5 s. Routes and firewall rules stay in the kernel. Idempotent. */
  async stop(): Promise<void> {
    this.#stopping ??= this.#parts.close().finally(() => {
      this.#readiness.stop();
      this.#markStopped(EXIT.ok);
    });
    await this.#stopping;
  }

  get #state(): LifeState {
    return runningState(this.connectedReplica, this.hasLeft);
  }

  async #start(member: StartedMember): Promise<void> {
    const { options, watcher, dataPlane } = this;
    this.#parts.add(await serveControl(this.#resources.start.runDir, agentApi(this), this.log));
    if (options.healthzPort !== 0) {
      const health = await serveHealth({
        ip: options.healthzIp,
        port: options.healthzPort,
        isReady: () => dataPlane.ready,
        metrics: async () => (await import('./operations/reports/metrics.ts')).scrape(this),
      });
      this.#parts.add(health);
    }
    if (member.replica instanceof DiskFault) {
      const halted = await startHalted(this.#resources, member, member.replica);
      if (halted !== null) this.#connect(halted);
    }
    const cached = await this.#cache.read();
    if (cached !== null) this.#setLeases(cached);
    this.#resources.onDiskFault = (fault) => this.#diskRecovery.begin(fault);
    this.#adopt(member);
    watcher.onChange(() => {
      this.connectedReplica?.sessions.readdress(watcher.addresses);
      this.#followInterface();
    });
  }

  /** Continues with the result of starting the replica. */
  #adopt({ replica, ...member }: StartedMember): void {
    if (replica instanceof Replica) this.#attach(replica, member.membership);
    else if (replica instanceof DiskFault) this.#diskRecovery.begin(replica);
    else {
      this.connectedReplica = null;
      this.#damagedDatabase = new DamagedDatabase(this.#resources, member, replica);
    }
    if (this.replica === null && this.#stopping === null) this.#followInterface();
  }

  /** Closes the parts that need a running replica. */
  async #detach(): Promise<void> {
    this.backups = this.#holder = null;
    this.#damagedDatabase = null;
    await this.#replicaParts.close();
  }

  /** Passes the interface on to the parts that use it, as far as the copy check allows. */
  #followInterface(): void {
    this.#copyCheck.update();
    const { state } = this.#copyCheck;
    // The tunnels of a copy would draw packets away from the original.
    this.dataPlane.setHost(state === 'checking' ? null : (this.watcher.selection?.host ?? null));
    if (state === 'unconfirmed' && this.watcher.isGone) this.#readiness.stopWaiting();
    if (state !== 'passed') return;
    this.#holder?.wake();
    this.bondAnnouncer.wake();
    if (this.connectedReplica === null)
      this.#damagedDatabase?.start((replica, membership) => this.#attach(replica, membership));
  }

  /** Serves other members through this replica, which may be halted. Called once for each replica. */
  #connect(replica: Replica): void {
    this.connectedReplica = replica;
    replica.hostViewer = this.respond;
    this.#lists.attach(replica);
  }

  /** Starts the parts that need a replica. */
  #attach(replica: Replica, membership: Membership): void {
    this.connectedReplica = replica;
    this.membership = membership;
    if (this.#stopping !== null) return; // the stop closes the replica as well
    const { nodeId, log } = this;
    const { dataDir } = this.#resources.start;
    this.#connect(replica);
    replica.onChange(() => this.#followLog(replica));
    this.#followLog(replica);
    this.networks.wake();
    const parts = this.#replicaParts;
    parts.add(startCaRotation(replica, dataDir, membership.epoch, log));
    parts.add(new EpochWatch(replica, membership, log));
    this.backups = parts.add(new Backups({ directory: dataFiles(dataDir).backups, replica, nodeId, log }));
    parts.add(keepVoterAddresses(replica, dataDir, log));
    parts.add(replica.levels.keep(dataDir, log));
    parts.add(startCertificateRenewal(replica, dataDir, log));
    parts.add(keepClock(replica, dataDir, membership.clusterId, log));
    parts.add(restoreFormerMembers(replica, dataDir, log));
    parts.add(startLeaderDuties(replica, log));
    const { watcher, dataPlane } = this;
    if (watcher.isDetected) parts.add(startInterfaceRecovery({ replica, watcher, dataPlane, log }));
    const seen = new Sightings(replica, this.#resources, () => this.#holder?.wake());
    const sightings = seen.update.bind(seen);
    parts.report(() => seen.problem);
    parts.report(() => replica.presence.problems);
    this.#holder = parts.add(
      new LeaseHolder(leaseHolderOptions(this.#resources, nodeId, replica, this.keys, { sightings })),
    );
    this.#followInterface();
  }

  /** Passes the leases of the replicated state on to the data plane, and to the disk for a start without a quorum. */
  #followLog({ state }: Replica): void {
    this.services?.followLog();
    this.bondAnnouncer.wake();
    // After a start without a quorum, the cache may be newer than the part of the log that is known to be committed.
    if (state === null || state.index <= (this.dataPlane.snapshot?.index ?? -1)) return;
    const snapshot = view(state, this.nodeId);
    const hasChanged = this.#setLeases(snapshot);
    // The cache keeps the last lease of a host that has lost it, because containers may still use that subnet.
    if (hasChanged && snapshot.own !== null) this.#cache.write(snapshot);
  }

  /** Gives the data plane these leases. Returns true if they differ from the ones before. */
  #setLeases(snapshot: LeaseSnapshot<NetworkConfig>): boolean {
    this.watcher.setFamilies(networkFamilies(snapshot.config));
    this.watcher.setPeers(peerAddresses(snapshot.peers));
    const hasChanged = this.dataPlane.setSnapshot(snapshot);
    if (hasChanged) this.#followNetworks();
    return hasChanged;
  }

  #followNetworks(): void {
    this.egress.wake();
    this.services?.refresh();
    this.networks.wake();
  }

  #checkReady(): void {
    if (this.#stopping !== null) return;
    // DNS comes after routes and rules, and before Docker, whose containers look up names as soon as they start.
    if (this.dataPlane.ready) this.services ??= this.#startServices();
    const ready = this.dataPlane.ready && this.#hasNames;
    if (!this.#readiness.check({ ready }, this.#holder?.refusal ?? null)) return;
    this.names?.recordSenders();
    this.#hostChecks.check();
  }

  #startServices(): ContainerServices {
    const services = new ContainerServices(this, this.#lists, this.#resources);
    void services.started.then(() => {
      this.#hasNames = true;
      this.#checkReady();
    });
    return this.#parts.add(services);
  }

  /** The problem of a damaged database, or of a host that was removed from the cluster; null for a working member. */
  #membershipProblem(): Problem | null {
    if (this.#state === 'damaged') return this.#damagedDatabase?.problem ?? null;
    const removedBy = this.connectedReplica?.removedBy ?? null;
    return removedBy === null ? null : problem('removed', { by: removedBy });
  }

  #engineProblems(): readonly Problem[] {
    const { state, failure } = this.engine;
    if (failure !== null) return [engineFailure(failure)];
    const network = containerNetwork(this.dataPlane.snapshot);
    if (state === null || network === null) return [];
    const { environment, root } = this.system;
    const isFilteredAtBoot = !isStartedBySystemd(environment) || new BootFilter(root).exists();
    const docker = { networks: state.networks, containers: this.engine.containers };
    const { services } = this;
    const wanted = {
      ...network,
      isLeaseTaken: isLeaseTaken(this, network.leases),
      projects: services
        ? projectAdvice(services.catalog, this.containers.present(), services.lastLists)
        : undefined,
    };
    return [
      ...engineProblems(state, wanted, isFilteredAtBoot),
      ...defaultRouteProblems(docker, network.leases),
    ];
  }
}
