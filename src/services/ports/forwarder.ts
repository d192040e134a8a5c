/**
 * Keeps the nftables table and the conntrack entries of forwarded ports up to date on an entry host, where outside
 * clients connect. Both stay in the kernel when the agent stops. The transit tunnel from entry hosts to target hosts
 * depends on no container, and is part of the data plane.
 */

import { isDeepStrictEqual } from 'node:util';
import type { PortStatus } from '../../api/ports.ts';
import { problem } from '../../api/problems/catalogue.ts';
import type { RuntimeTerms } from '../../api/problems/runtime-terms.ts';
import type { Problem } from '../../api/status.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { isEntry } from '../../cluster/state/ports/forwarded-ports.ts';
import { mappingText } from '../../config/ports.ts';
import type { DataPlane } from '../../dataplane/data-plane.ts';
import { allRejectedPorts, type StrictForwarding } from '../../dataplane/firewall/strict-forwarding.ts';
import { transitVxlan } from '../../dataplane/transit/addressing.ts';
import { transitLayout } from '../../dataplane/transit/layout.ts';
import { CpuBudget } from '../../lib/async/cpu-budget.ts';
import { isBug } from '../../lib/async/supervisor.ts';
import { Worker } from '../../lib/async/worker.ts';
import { messageOf } from '../../lib/errors.ts';
import type { Log } from '../../lib/logging/log.ts';
import { cidrBase } from '../../lib/net/cidr.ts';
import { type Ip, ipFamily, isLoopback } from '../../lib/net/ip.ts';
import type { NftTables, TableClaim } from '../../linux/firewall/nft/nft-tables.ts';
import type { HostKernel, System } from '../../linux/system.ts';
import type { Catalog, Feature } from '../catalog/catalog.ts';
import { localFaults } from '../catalog/local/published-ports.ts';
import { entryTables, PORTS_TABLE } from './entry-table.ts';
import { EntryWatch, type WatchedSystem } from './entry-watch.ts';
import { FaultPoll, type QueryFaults } from './fault-poll.ts';
import type { NatWatch } from './nat-watch.ts';
import { type PortPlan, planPorts } from './plan.ts';
import { clusterPorts, containerPorts, portUses } from './port-uses.ts';
import { type FlowRules, flowRules, isStale } from './stale-flows.ts';
import { type TargetFault, type TargetFaults, targetsOf } from './targets.ts';
import {
  entryProblems,
  entryStatus,
  planProblems,
  targetStatus,
  unknownVerdict,
  withRejected,
} from './verdicts.ts';

export interface ForwarderOptions {
  readonly nodeId: NodeId;
  readonly agentPort: number;
  readonly dataPlane: Pick<DataPlane, 'snapshot' | 'hasTransit'>;
  readonly kernel: Pick<HostKernel, 'interfaces'>;
  readonly system: WatchedSystem & Pick<System, 'deleteConntrackEntries'>;
  readonly tables: Pick<NftTables, 'claim'>;
  readonly nat: Pick<NatWatch, 'current' | 'awaitFirstRead'>;
  readonly firewalld: { readonly current: StrictForwarding };
  readonly engine: { readonly runtime: Pick<RuntimeTerms, 'name'>; readonly state: object | null };
  readonly queryFaults: QueryFaults;
  readonly log: Log;
}

export class Forwarder implements Feature {
  readonly #options: ForwarderOptions;
  readonly #claim: TableClaim;
  readonly #watch: EntryWatch;
  readonly #faultPoll: FaultPoll;
  readonly #writer: Worker;
  readonly #cleaner: Worker;
  /**
   * The CPU budget for deleting conntrack entries. A read of the conntrack table takes long on a busy host.
   */
  readonly #cleaning = new CpuBudget({ share: 0.1, burstMs: 200 });
  #catalog: Catalog | null = null;
  #plans: readonly PortPlan[] = [];
  /** The ports that an earlier table may still forward, because nft has refused every write since. */
  #earlierPorts: ReadonlySet<string> = new Set();
  #flowRules: FlowRules = flowRules([], []);
  #tunnelPort = 0;

  constructor(options: ForwarderOptions) {
    const onError = (error: unknown): void => options.log.warn('ports-not-forwarded', messageOf(error));
    this.#options = options;
    // Flows that began while the table was missing have conntrack entries without NAT.
    this.#claim = options.tables.claim(PORTS_TABLE, ['ip'], () => this.#clean());
    this.#writer = new Worker({ run: () => this.#write(), onError });
    this.#cleaner = new Worker({
      run: (signal) => this.#cleaning.charge(() => this.#deleteStale(signal)),
      onError,
    });
    this.#watch = new EntryWatch(options.system, () => this.#writer.wake(), onError);
    this.#faultPoll = new FaultPoll(options.queryFaults, () => this.#writer.wake(), onError);
  }

  /** The status of each port for which this host is an entry host, then of each for which it is only a target. */
  get statuses(): readonly PortStatus[] {
    const { current: strict } = this.#options.firewalld;
    const ofEntry =
      this.#claim.error === null
        ? this.#plans.map((plan) => withRejected(entryStatus(plan, this.#tunnelPort), plan.forwards, strict))
        : this.#refusedStatuses;
    const ownHost = this.#catalog?.hosts.filter(({ isOwn }) => isOwn) ?? [];
    const others =
      this.#catalog?.settings.ports?.list.filter((port) => !isEntry(port, this.#options.nodeId)) ?? [];
    const faults = this.#allFaults();
    const ofTarget = others.flatMap((port) =>
      targetsOf(port, ownHost, new Set(), faults).map((own) => targetStatus(port, own, this.#tunnelPort)),
    );
    return [...ofEntry, ...ofTarget];
  }

  /** Why the containers of this host do not serve the ports that are forwarded to it. */
  get faults(): readonly TargetFault[] {
    const { nodeId, nat, firewalld, engine } = this.#options;
    const facts = {
      nodeId,
      ports: this.#catalog?.settings.ports?.list ?? [],
      local: this.#catalog?.local ?? [],
      undelivered: nat.current.undelivered,
      unattended: engine.state === null ? nat.current.ports.filter(({ isPublished }) => isPublished) : [],
    };
    const ofRuntime = localFaults(facts);
    const rejected = allRejectedPorts(firewalld.current.forward);
    const ofFirewalld = localFaults({ ...facts, undelivered: [...facts.undelivered, ...rejected] })
      .filter(({ port }) => !ofRuntime.some((fault) => fault.port === port))
      .map((fault) => ({ ...fault, byFirewalld: true as const }));
    return [...ofRuntime, ...ofFirewalld].map((fault) => ({ ...fault, runtime: engine.runtime.name }));
  }

  /** What this host does with each port of which it is an entry host. */
  get plans(): readonly PortPlan[] {
    return this.#plans;
  }

  get problems(): readonly Problem[] {
    const error = this.#claim.error ?? this.#writer.error ?? this.#cleaner.error;
    if (error !== null) return [problem('ports-not-forwarded', { reason: messageOf(error) })];
    return [
      ...entryProblems(this.#catalog?.settings.ports?.list ?? [], this.#catalog?.hosts ?? []),
      ...this.#plans.flatMap((plan) => planProblems(plan, this.#tunnelPort)),
    ];
  }

  update(catalog: Catalog): void {
    // Leave the previous agent's table in place until this agent has caught up: the table is more recent than the
    // catalog.
    if (!catalog.knowsCluster || !catalog.isCaughtUp) return;
    const wasIdle = this.#catalog !== null && this.#catalog.settings.ports === undefined;
    this.#catalog = catalog;
    if (!wasIdle || catalog.settings.ports !== undefined) this.#writer.wake();
  }

  /**
   * Updates the table after a change of the transit tunnel or of other programs' NAT, which the catalog does not
   * show.
   */
  followHost(): void {
    if (this.#catalog?.settings.ports !== undefined) this.#writer.wake();
  }

  /** Resolves with whether the kernel has the table for the last catalog. */
  async flush(): Promise<boolean> {
    await this.#writer.finish();
    return this.#writer.error === null;
  }

  /** Probes the targets now, so that `statuses` are current. If a bug has stopped the last write, throws its error. */
  async verify(): Promise<void> {
    for (const source of [this.#watch, this.#faultPoll]) {
      await this.flush();
      await source.refresh();
    }
    await this.flush();
    if (isBug(this.#writer.error)) throw this.#writer.error;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const parts = [this.#watch, this.#faultPoll, this.#writer, this.#cleaner];
    await Promise.all(parts.map((part) => part[Symbol.asyncDispose]()));
  }

  /** The ports that this host should forward, and those that it may still forward. */
  get #possiblePorts(): ReadonlySet<string> {
    return new Set([...this.#plans.map(({ port }) => mappingText(port)), ...this.#earlierPorts]);
  }

  /**
   * The statuses while nft refuses the table. A removed port is among them for as long as its rule stays, so
   * that `port rm` does not count this host as confirmed.
   */
  get #refusedStatuses(): readonly PortStatus[] {
    const verdict = unknownVerdict('The entry host cannot update its rules.');
    return [...this.#possiblePorts].map((port) => ({ port, ...verdict }));
  }

  get #bases(): readonly Ip[] {
    return this.#catalog?.settings.subnets.map(cidrBase).filter((ip) => ipFamily(ip) === 4) ?? [];
  }

  #allFaults(): TargetFaults {
    return new Map(this.#faultPoll.faults).set(this.#options.nodeId, this.faults);
  }

  async #write(): Promise<void> {
    const { nodeId, agentPort, dataPlane, nat } = this.#options;
    // Wait for the NAT rules. Otherwise a joining host would briefly forward ports that it uses itself.
    await nat.awaitFirstRead();
    const { snapshot, hasTransit } = dataPlane;
    const catalog = this.#catalog;
    if (catalog === null || snapshot === null) return;
    const peers = transitLayout(snapshot)?.peers ?? [];
    const targets = hasTransit ? peers.filter(({ isTarget }) => isTarget) : [];
    const addresses = new Map(targets.map(({ lease, far }) => [lease.nodeId, far]));
    const ports = catalog.settings.ports?.list.filter((port) => isEntry(port, nodeId)) ?? [];
    const published = containerPorts(catalog.local);
    this.#watch.watch({ ports, published, addresses: [...addresses.values()] });

    const { sockets, unresponsive } = this.#watch;
    const cluster = clusterPorts(snapshot.config, agentPort);
    const uses = portUses({ cluster, containers: published, nat: nat.current.ports, sockets });
    const plans = planPorts({ nodeId, catalog, uses, addresses, unresponsive, faults: this.#allFaults() });
    const entryCounts = plans.map(({ port }) => (port.on === 'all' ? catalog.hosts : port.on).length);
    const watched = plans.flatMap((plan) => plan.targets);
    this.#faultPoll.watch(watched, Math.max(0, ...entryCounts));
    const before = this.#flowRules;
    this.#flowRules = flowRules(plans, peers);
    this.#tunnelPort = transitVxlan(snapshot.config).port;
    await this.#claim.set(entryTables(this.#flowRules.forwards, this.#bases));
    const { error } = this.#claim;
    const hasEarlierTable = error !== null && (await this.#claim.inspect()).state !== 'missing';
    this.#earlierPorts = hasEarlierTable ? this.#possiblePorts : new Set();
    this.#plans = plans;
    if (error !== null) throw error;
    if (!isDeepStrictEqual(before, this.#flowRules)) this.#clean();
  }

  #clean(): void {
    this.#cleaner.wake(this.#cleaning.waitMs);
  }

  async #deleteStale(signal: AbortSignal): Promise<void> {
    const { kernel, system } = this.#options;
    const { addresses } = await kernel.interfaces();
    const forwardsAt = (ip: Ip): boolean =>
      ipFamily(ip) === 4 && !isLoopback(ip) && !this.#bases.includes(ip);
    const entryAddresses = new Set(addresses.map(({ ip }) => ip).filter(forwardsAt));
    await system.deleteConntrackEntries((flow) => isStale(flow, this.#flowRules, entryAddresses), signal);
  }
}
