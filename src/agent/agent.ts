/**
 * One running agent: starts its parts in order and stops them in reverse. The data plane starts first, from the leases on
 * disk, so that routes are right before the cluster has answered; later it gets newer leases from the replica. The caller
 * hands over the directory lock and everything else that it has opened, and the agent closes all of that.
 */

import { keepCaKey } from '../cluster/ca-key-keeper.ts';
import { keepCertificate } from '../cluster/certificate-keeper.ts';
import type { Membership } from '../cluster/cluster-file.ts';
import { EpochWatch } from '../cluster/epoch-watch.ts';
import { attendToCluster } from '../cluster/leader-duties.ts';
import { LeaseHolder, type LeaseHolderOptions } from '../cluster/lease-holder.ts';
import { keepVoterAddresses } from '../cluster/member-addresses.ts';
import type { Replica } from '../cluster/replica.ts';
import type { WireguardKeys } from '../cluster/wireguard-keys.ts';
import type { AgentOptions } from '../config/agent-options.ts';
import { type NetworkConfig, networkFamilies } from '../config/network-config.ts';
import { serveControl } from '../control/server.ts';
import { DataPlane } from '../dataplane/data-plane.ts';
import { BootGuard } from '../docker/boot-guard.ts';
import { engineSocket, isStartedBySystemd } from '../docker/engine-socket.ts';
import { EngineWatcher } from '../docker/engine-watcher.ts';
import { engineFailure, engineProblems } from '../docker/problems.ts';
import { EXIT, type ExitCode, type Refusal, refuse, TsflannelError } from '../errors.ts';
import type { Firewall } from '../firewall/firewall.ts';
import type { InterfaceWatcher } from '../host/interface-watcher.ts';
import { DamagedDatabase } from '../membership/damaged-database.ts';
import { dataFiles } from '../membership/data-directory.ts';
import { type LifeState, runningState } from '../membership/life.ts';
import { NameService } from '../names/name-service.ts';
import { asksAsHost } from '../names/resolvers.ts';
import type { NetlinkKernel } from '../netlink/kernel.ts';
import { serveHealth } from '../observe/health-server.ts';
import type { ProcessLog } from '../observe/log.ts';
import type { Problem } from '../observe/status.ts';
import { agentApi } from '../operations/agent-api.ts';
import { checkWireguard } from '../operations/encryption.ts';
import type { FactSources } from '../operations/gather-facts.ts';
import { answerStatus } from '../operations/host-status.ts';
import { packetViewer } from '../operations/why.ts';
import { DISPLACED } from '../state/displacement.ts';
import { type LeaseSnapshot, type NodeId, subnetsOf } from '../state/lease.ts';
import { view } from '../state/lease-view.ts';
import { Backups } from './backups.ts';
import { CacheWriter } from './cache-writer.ts';
import { HostChecks } from './host-checks.ts';

export interface AgentParts {
  readonly dataDir: string;
  readonly runDir: string;
  readonly options: AgentOptions;
  readonly nodeId: NodeId;
  readonly membership: Membership;
  /**
   * This host's replica, or its damaged database. In that case the data plane runs from the cache until there is a new
   * replica.
   */
  readonly replica: Replica | DamagedDatabase;
  readonly leaseHost: (replica: Replica) => LeaseHolderOptions;
  readonly keys: WireguardKeys;
  readonly kernel: NetlinkKernel;
  readonly watcher: InterfaceWatcher;
  readonly firewall: Firewall;
  readonly log: ProcessLog;
  /** Aborted with the reason why no agent may run from this directory any more. */
  readonly disqualified: AbortSignal;
  /** Releases the directory lock, after everything else has ended. */
  readonly release: () => Promise<void>;
  /** Deletes the membership on disk. Called at the end if the host has left the cluster. */
  readonly forget: () => Promise<void>;
}

export class Agent {
  /** Resolves as soon as Docker may start: `--detach` and systemd wait for it. */
  readonly ready: Promise<void>;
  readonly stopped: Promise<ExitCode>;
  readonly #parts: AgentParts;
  readonly #stack = new AsyncStack();
  readonly #dataPlane: DataPlane;
  readonly #hostChecks: HostChecks;
  /** This host's replica; null while its database is damaged. */
  #replica: Replica | null;
  #membership: Membership;
  #holder: LeaseHolder | null = null;
  #epochWatch: EpochWatch | null = null;
  #engine: EngineWatcher | null = null;
  #backups: Backups | null = null;
  #names: NameService | null = null;
  #markReady: () => void = () => undefined;
  #failReady: (error: Error) => void = () => undefined;
  #end: (code: ExitCode) => void = () => undefined;
  #stopping: Promise<void> | null = null;
  /** The host has left its cluster: the membership is forgotten when the agent ends. */
  #hasLeft = false;

  /**
   * Starts an agent. Resolves when all parts run; `ready` comes later. Throws TsflannelError, with everything closed again.
   */
  static async start(parts: AgentParts): Promise<Agent> {
    const agent = new Agent(parts);
    try {
      await agent.#start();
    } catch (error) {
      await agent.stop();
      throw error;
    }
    return agent;
  }

  private constructor(parts: AgentParts) {
    this.#parts = parts;
    this.ready = new Promise((resolve, reject) => {
      this.#markReady = resolve;
      this.#failReady = reject;
    });
    this.ready.catch(() => undefined); // without a handler, a rejection would end the process
    this.stopped = new Promise((resolve, reject) => {
      this.#end = resolve;
      const { disqualified } = parts;
      const disqualify = (): void => reject(disqualified.reason);
      if (disqualified.aborted) disqualify();
      else disqualified.addEventListener('abort', disqualify, { once: true });
    });
    this.stopped.catch(() => undefined); // as above
    this.#replica = parts.replica instanceof DamagedDatabase ? null : parts.replica;
    this.#membership = parts.membership;
    const { dataDir, nodeId, keys, kernel, firewall, options, log } = parts;
    this.#dataPlane = new DataPlane({
      nodeId,
      keys,
      kernel,
      firewall,
      agent: options,
      subnetFileCopy: dataFiles(dataDir).subnetFileCopy,
      log,
      onChange: () => {
        this.#names?.followPaths();
        this.#checkReady();
      },
    });
    this.#hostChecks = new HostChecks({ dataPlane: this.#dataPlane, port: options.port, log });
  }

  get sources(): FactSources {
    const { options, nodeId, watcher, kernel, keys } = this.#parts;
    const refusal = this.#holder?.refusal ?? null;
    const newerEpoch = this.#epochWatch?.problem ?? null;
    return {
      agent: options,
      nodeId,
      membership: this.#membership,
      replica: this.#replica,
      dataPlane: this.#dataPlane,
      kernel,
      keys,
      watcher,
      names: this.#names,
      problems: [
        ...this.#membershipProblems(),
        ...(refusal === null ? [] : [{ ...refusal, severity: 'error' } as const]),
        ...(newerEpoch === null ? [] : [newerEpoch]),
        ...(this.#backups?.problem == null ? [] : [this.#backups.problem]),
        ...this.#hostChecks.problems,
        ...this.#engineProblems(),
        ...(this.#names?.problems ?? []),
      ],
    };
  }

  get #state(): LifeState {
    return runningState(this.#replica, this.#hasLeft);
  }

  /** Why this host cannot do all that a member does. */
  #membershipProblems(): readonly Problem[] {
    const { replica } = this.#parts;
    if (this.#state === 'damaged' && replica instanceof DamagedDatabase) return [replica.problem];
    const removedBy = this.#replica?.removedBy ?? null;
    return removedBy === null ? [] : [removed(removedBy)];
  }

  /** Ends the agent within 5 s; the kernel keeps everything. Idempotent. */
  async stop(code: ExitCode = EXIT.ok): Promise<void> {
    this.#stopping ??= this.#stack.dispose().finally(() => {
      this.#failReady(new TsflannelError(stoppedEarly()));
      this.#end(code);
    });
    await this.#stopping;
  }

  async #start(): Promise<void> {
    const { release, kernel, watcher, replica, runDir, log, options } = this.#parts;
    this.#stack.push(release);
    // Forgetting the membership runs late in the stop, when no part uses the files any more.
    this.#stack.push(async () => (this.#state === 'left' ? await this.#parts.forget() : undefined));
    this.#stack.push(async () => kernel.close());
    this.#stack.push(async () => watcher[Symbol.dispose]());
    this.#stack.push(() => this.#dataPlane.close());
    this.#stack.push(() => this.#hostChecks.close());
    this.#startEngine();
    this.#stack.push(async () => this.#replica?.close());
    if (replica instanceof DamagedDatabase) this.#stack.push(() => replica.close());
    const control = await serveControl(runDir, this.#api(), log);
    this.#stack.push(() => control.close());
    if (options.healthzPort !== 0) {
      const { healthzIp: ip, healthzPort: port } = options;
      const health = await serveHealth({
        ...{ ip, port, isReady: () => this.#dataPlane.ready },
        metrics: async () =>
          (await import('./metrics.ts')).scrape(this.sources, this.#backups?.ageMs ?? null),
      });
      this.#stack.push(() => health.close());
    }
    const cache = await this.#startDataPlane();
    if (replica instanceof DamagedDatabase)
      replica.start((back, membership) => this.#attach(back, membership, cache));
    else this.#attach(replica, this.#membership, cache);
  }

  /** Follows the Docker engine: when it starts, stops or makes a network, the firewall rules are checked. */
  #startEngine(): void {
    const engine = new EngineWatcher({
      socket: engineSocket(process.env),
      log: this.#parts.log,
      onChange: () => {
        this.#dataPlane.setEngine(engine.facts);
        this.#names?.wake();
      },
    });
    this.#stack.push(() => engine[Symbol.asyncDispose]());
    this.#engine = engine;
  }

  /** Starts the name service. Called after startup, during which containers would have to wait for their answers. */
  #startNames(): void {
    if (this.#names !== null || this.#stopping !== null) return;
    const { nodeId, log, options } = this.#parts;
    const names = new NameService({
      ...{ nodeId, log },
      replica: () => this.#replica,
      containers: () => (this.#engine?.facts == null ? null : this.#engine.containers),
      engineAsksAsHost: () => asksAsHost(this.#engine?.facts ?? null),
      downPeers: () => this.#dataPlane.downPeers,
      subnets: () => (options.names ? this.#dataPlane.namedSubnets : []),
    });
    this.#stack.push(() => names[Symbol.asyncDispose]());
    this.#names = names;
  }

  #attach(replica: Replica, membership: Membership, cache: CacheWriter): void {
    this.#replica = replica;
    this.#membership = membership;
    if (this.#stopping !== null) return; // the stop closes the replica as well
    const viewPackets = packetViewer(() => this.sources);
    replica.hostViewer = (question) => {
      if (question.method === 'wireguard-check') return checkWireguard(this.#parts.kernel, question.port);
      return question.method === 'status' ? answerStatus(this.sources, question) : viewPackets(question);
    };
    this.#followLog(replica, cache);
    this.#startDuties(replica, membership);
  }

  async #startDataPlane(): Promise<CacheWriter> {
    const { watcher, dataDir, nodeId, log, membership } = this.#parts;
    const cache = new CacheWriter(dataFiles(dataDir).leaseCache, membership, nodeId, log);
    this.#stack.push(() => cache.close());
    const cached = await cache.read();
    if (cached !== null) this.#take(cached);
    const followHost = (): void => {
      this.#dataPlane.setHost(watcher.selection?.host ?? null);
      this.#holder?.wake();
    };
    watcher.onChange(() => {
      this.#replica?.readdress(watcher.addresses);
      followHost();
    });
    followHost();
    return cache;
  }

  /** Gives the data plane these leases. Returns true if they differ from the ones before. */
  #take(snapshot: LeaseSnapshot<NetworkConfig>): boolean {
    this.#parts.watcher.setFamilies(networkFamilies(snapshot.config));
    const isNews = this.#dataPlane.setSnapshot(snapshot);
    if (isNews) this.#names?.wake();
    return isNews;
  }

  #followLog(replica: Replica, cache: CacheWriter): void {
    const { nodeId } = this.#parts;
    const followLog = (): void => {
      this.#names?.follow();
      const { state } = replica;
      // After a start without a quorum, the cache may be newer than the part of the log that is known to be committed.
      if (state === null || state.index < (this.#dataPlane.snapshot?.index ?? 0)) return;
      if (state.index === this.#dataPlane.snapshot?.index) return;
      const snapshot = view(state, nodeId);
      const isNews = this.#take(snapshot);
      // The cache keeps the last lease of a host that has lost it, because containers may still use that subnet.
      if (isNews && snapshot.own !== null) cache.write(snapshot);
    };
    replica.onChange(followLog);
    followLog();
  }

  #startDuties(replica: Replica, membership: Membership): void {
    const { dataDir, log, nodeId, leaseHost } = this.#parts;
    const holder = new LeaseHolder(leaseHost(replica));
    this.#holder = holder;
    const caKey = keepCaKey(replica, dataDir, membership.epoch, log);
    this.#stack.push(() => caKey.close());
    const epochWatch = new EpochWatch(replica, membership, log);
    this.#epochWatch = epochWatch;
    this.#stack.push(() => epochWatch[Symbol.asyncDispose]());
    const backups = new Backups({ directory: dataFiles(dataDir).backups, replica, nodeId, log });
    this.#backups = backups;
    this.#stack.push(() => backups[Symbol.asyncDispose]());
    const voters = keepVoterAddresses(replica, dataDir, log);
    this.#stack.push(() => voters.close());
    const certificate = keepCertificate(replica, dataDir, log);
    this.#stack.push(() => certificate.close());
    const leading = attendToCluster(replica, log);
    this.#stack.push(() => leading.close());
    this.#stack.push(() => holder[Symbol.asyncDispose]());
  }

  #api(): ReturnType<typeof agentApi> {
    return agentApi({
      sources: () => this.sources,
      log: this.#parts.log,
      backUp: async () => await this.#backups?.take(),
      // Deferred, so that the caller gets its answer first.
      stop: () => void setImmediate(() => this.#stopAndLog()),
      left: () => {
        this.#hasLeft = true;
      },
    });
  }

  #stopAndLog(): void {
    this.stop().catch((error: unknown) => {
      this.#parts.log.error('stop-failed', 'The agent did not stop cleanly.', { err: error });
    });
  }

  #checkReady(): void {
    // A displaced host waits for a person. It counts as ready, or systemd would end the agent that tells what to do.
    const isDisplaced = this.#holder?.refusal?.code === DISPLACED;
    if (!this.#dataPlane.ready && !isDisplaced) return;
    this.#markReady();
    this.#startNames();
    this.#hostChecks.look();
  }

  #engineProblems(): readonly Problem[] {
    const { facts = null, failure = null } = this.#engine ?? {};
    if (failure !== null) return [engineFailure(failure)];
    const { snapshot } = this.#dataPlane;
    if (facts === null || snapshot === null || snapshot.own === null) return [];
    const { config, own, draining = [] } = snapshot;
    const networks = [config.Network, config.IPv6Network].filter((network) => network !== undefined);
    const isGuardedAtBoot = !isStartedBySystemd(process.env) || new BootGuard().exists();
    return engineProblems(
      facts,
      { networks, leases: subnetsOf(own), draining: draining.flatMap(subnetsOf) },
      isGuardedAtBoot,
    );
  }
}

function removed(by: string): Problem {
  return {
    code: 'removed',
    severity: 'error',
    text: `This host is no member of the cluster any more: ${by} says that it was removed.`,
    fix: 'Run "tsflannel leave" here to clean this host up; after that it can join again with a token.',
  };
}

function stoppedEarly(): Refusal {
  return refuse(
    'stopped-early',
    EXIT.failed,
    'The agent was stopped before it was ready.',
    'Start it again with "tsflannel agent".',
  );
}

/** The cleanup functions of all parts that were started. Runs them in reverse order, and all of them even if some fail. */
class AsyncStack {
  #ends: (() => Promise<void>)[] = [];

  push(end: () => Promise<void>): void {
    this.#ends.push(end);
  }

  async dispose(): Promise<void> {
    const errors: unknown[] = [];
    for (const end of this.#ends.splice(0).reverse()) {
      await end().catch((error: unknown) => errors.push(error));
    }
    if (errors.length > 0) throw new AggregateError(errors, 'the agent did not stop cleanly');
  }
}
