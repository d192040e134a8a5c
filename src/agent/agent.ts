/**
 * One running agent, which has three parts: the host's network, the cluster that supplies its leases, and the extras
 * (further features, such as DNS and policies). This file connects the parts, starts them in order and stops them in
 * reverse.
 */

import type { WireguardKeys } from '../cluster/certificates/wireguard-keys.ts';
import { removeOtherEpochs } from '../cluster/cluster-file.ts';
import { readInitPeers } from '../config/setup-record.ts';
import { updateBootFilters } from '../dataplane/firewall/standby/boot-filters.ts';
import { EXIT, type ExitCode } from '../lib/errors.ts';
import type { ProcessLog } from '../lib/logging/log.ts';
import { AppliedCni } from '../runtime/cni/applied.ts';
import { serviceRuntime } from '../runtime/engine/engine-socket.ts';
import { ClusterMember } from './cluster/cluster-member.ts';
import { nodeRef } from './cluster/local-state.ts';
import { serveControl } from './control/server.ts';
import type { RunningExtras } from './extras/agent-parts.ts';
import { ExtraRunner } from './extras/extra-runner.ts';
import { ClearTextConsent } from './membership/clear-text-consent.ts';
import { dataFiles } from './membership/data-directory.ts';
import type { HostResources } from './membership/host-resources.ts';
import { loadKeys } from './membership/own-lease.ts';
import { forgetAllButSubnets } from './membership/previous-subnets.ts';
import type { StartedMember } from './membership/replica-start.ts';
import { storeOptions } from './membership/store-options.ts';
import { HealthPort } from './monitoring/health-port.ts';
import { StatusWatch } from './monitoring/status-watch.ts';
import { HostNetwork } from './network/host-network.ts';
import { agentApi } from './operations/agent-api.ts';
import type { RunningAgent } from './operations/operation.ts';
import { queryResponder } from './operations/queries/responders.ts';
import { Outages } from './operations/reports/outages.ts';
import { currentState } from './operations/reports/status.ts';
import { Parts } from './parts.ts';
import { Readiness } from './readiness.ts';

export class Agent implements RunningAgent {
  /** Resolves as soon as Docker may start: `--detach` and systemd wait for it. */
  readonly ready: Promise<void>;
  readonly #stop = Promise.withResolvers<ExitCode>();
  readonly stopped: Promise<ExitCode> = this.#stop.promise;
  readonly network: HostNetwork;
  readonly cluster: ClusterMember;
  readonly clearTextConsent: ClearTextConsent;
  readonly extras: RunningExtras;
  readonly outages: Outages = new Outages(this);
  readonly log: ProcessLog;
  healthPort: HealthPort | null = null;
  readonly #parts = new Parts();
  readonly #readiness = new Readiness();
  readonly #runner: ExtraRunner;
  #statusWatch: StatusWatch | null = null;
  #services: 'waiting' | 'starting' | 'started' = 'waiting';
  #stopping: Promise<void> | null = null;

  /**
   * Starts an agent, which takes over the resources and the replica. Resolves when all parts run; `ready`
   * comes later. Throws TsflannelError, with everything closed again.
   */
  static async start(resources: HostResources, member: StartedMember): Promise<Agent> {
    const { dataDir, log } = resources.start;
    await storeOptions(resources);

    // A recovery from a lost quorum starts a new epoch (generation) of the cluster, with a new CA. The old CA's key
    // must not stay on this host's disk, but a failure to delete it is no reason to stop the agent.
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
      await agent.#start(resources, member);
    } catch (error) {
      await agent.stop();
      throw error;
    }
    return agent;
  }

  private constructor(resources: HostResources, member: StartedMember, keys: WireguardKeys) {
    const { dataDir, log } = resources.start;
    this.log = log;
    this.ready = this.#readiness.reached;
    const { signal } = resources.disqualification;
    if (signal.aborted) this.#stop.reject(signal.reason);
    else signal.addEventListener('abort', () => this.#stop.reject(signal.reason), { once: true });
    this.stopped.catch(() => undefined); // a rejection before the caller waits would end the process

    this.#runner = new ExtraRunner(this, resources, (error) => {
      // An extra that the agent cannot run without has failed. Stop requesting container lists at once: other hosts
      // take such a request as proof that this host still enforces policies for the listed containers.
      void this.cluster.lists.close();
      this.#readiness.stop(error);
      resources.disqualification.abort(error);
    });
    const { notify, running } = this.#runner;
    const onLeases = (): void => notify((hooks) => hooks.onLeases?.());
    this.extras = running;
    this.clearTextConsent = new ClearTextConsent(dataDir, member.membership.clusterId);

    const appliedCni = new AppliedCni(resources.system.root, resources.start);
    this.network = new HostNetwork(resources, {
      nodeId: member.identity.nodeId,
      keys,
      log,
      subnetFileCopy: dataFiles(dataDir).subnetFileCopy,
      nameOf: (host) => nodeRef(this.cluster.connectedReplica, host).name,
      readCniSettings: () => appliedCni.readSettings(),
      readInitPeers: () => readInitPeers(dataDir),
      awaitOtherTables: () => this.extras.egress.flush(),
      onChange: () => {
        notify((hooks) => hooks.onNetwork?.());
        this.#checkReady();
      },
    });
    this.network.dataPlane.networks.onChange(onLeases);

    this.cluster = new ClusterMember(resources, member, {
      network: this.network,
      keys,
      respond: queryResponder(this, resources.start),
      onLeases,
      onLog: () => {
        notify((hooks) => hooks.onLog?.());
        this.#statusWatch?.noteLeader(this.cluster.replica?.raft.leader ?? null);
      },
      onLists: () => notify((hooks) => hooks.onLists?.()),
    });
  }

  async recheck(): Promise<boolean> {
    return this.#services === 'started' && (await this.#parts.recheck());
  }

  /** Stops the agent within 5 s. Routes and firewall rules stay in the kernel. Idempotent. */
  async stop(): Promise<void> {
    // Close the status watch first, or it would log the problems of each closed part as resolved.
    void this.#statusWatch?.close();
    this.#stopping ??= this.#parts.close().finally(() => {
      this.#readiness.stop();
      this.#stop.resolve(EXIT.ok);
    });
    await this.#stopping;
  }

  async #start(resources: HostResources, member: StartedMember): Promise<void> {
    const { dataDir, runDir } = resources.start;
    const { options, dataPlane } = this.network;

    // Parts are closed in the reverse of this order.
    this.#parts.add(resources);
    // After `leave`, the membership is deleted late in the stop, when no part uses its files any more.
    this.#parts.add({
      close: () => (this.cluster.membershipState === 'left' ? forgetAllButSubnets(dataDir) : undefined),
    });
    this.#parts.add(this.network);
    this.#parts.add(this.#runner.start('before routes'));
    this.#parts.add(this.cluster);
    if (this.#runner.fatalError !== null) throw this.#runner.fatalError;

    this.#parts.add(await serveControl(runDir, agentApi(this), this.log));
    if (options.healthzPort !== 0) {
      this.healthPort = await HealthPort.open({
        ip: options.healthzIp,
        port: options.healthzPort,
        requiresAddress: member.isNew === true,
        host: this.network.watcher,
        log: this.log,
        isReady: () => dataPlane.ready,
        metrics: async () => (await import('./operations/reports/metrics.ts')).scrape(this),
      });
      this.#parts.add(this.healthPort);
    }

    this.#statusWatch = this.#parts.add(new StatusWatch(() => currentState(this), this.log));
    await this.cluster.start(member);
    this.#readiness.limitWaitForInterface(this.network);
  }

  /**
   * Updates the agent's readiness. The agent is ready when the data plane is, and the extras that wait for routes have
   * started.
   */
  #checkReady(): void {
    if (this.#stopping !== null) return;
    const { dataPlane } = this.network;
    if (dataPlane.ready && this.#services === 'waiting') void this.#startServices();

    const isSetUp = dataPlane.ready && this.#services === 'started';
    if (this.#readiness.check(isSetUp, this.cluster.leaseError))
      this.#runner.notify((hooks) => hooks.onReady?.());
  }

  /**
   * Starts the extras that need routes and rules, such as DNS. They must run before the agent is ready,
   * because Docker starts then, and its containers look up names at once.
   */
  async #startServices(): Promise<void> {
    this.#services = 'starting';
    this.#parts.add(this.#runner.start('after routes'));
    await this.#runner.prepare();

    // Nomad starts once the agent is ready, and reads the CNI configuration only then.
    await this.network.cni.flush();

    this.#services = 'started';
    this.#checkReady();
  }
}
