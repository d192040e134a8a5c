/** This host's DNS service: responds to queries from the catalog, and tells the kernel which queries to intercept. */

import { NETWORK_CAUSES } from '../../api/problems/network-conclusions.ts';
import type { SearchFault } from '../../api/problems/search-fault.ts';
import type { Problem } from '../../api/status.ts';
import { LOOKUPS_MAX } from '../../cluster/rpc/queries/reports.ts';
import { LABEL, type NamedContainer } from '../../cluster/state/containers/names.ts';
import { createGuard } from '../../lib/async/supervisor.ts';
import { Worker } from '../../lib/async/worker.ts';
import { NONE } from '../../lib/collections/immutable.ts';
import { messageOf } from '../../lib/errors.ts';
import type { Log } from '../../lib/logging/log.ts';
import { isLoopback } from '../../lib/net/ip.ts';
import type { NftTables } from '../../linux/firewall/nft/nft-tables.ts';
import type { System } from '../../linux/system.ts';
import {
  type ResolverSettings,
  readAllResolvers,
  readBridgeResolvers,
  readResolverSettings,
  usableSearchDomains,
} from '../../runtime/containers/resolver-settings.ts';
import type { EngineWatcher } from '../../runtime/engine/engine-watcher.ts';
import type { Catalog, Feature } from '../catalog/catalog.ts';
import { projectOfContainer } from '../catalog/local/compose.ts';
import type { LocalContainer } from '../catalog/local/local-container.ts';
import { isInDomain } from '../catalog/name-grammar.ts';
import { Interceptor, type Query } from './intercept/interceptor.ts';
import { type NameSelection, selectNames } from './intercept/name-selection.ts';
import type { Interception } from './intercept/ruleset.ts';
import { LocalProjectNames } from './local-project-names.ts';
import { bypassProblems, type DockerFacts, missingDnsServer } from './lost-queries.ts';
import * as problems from './problems.ts';
import { mayReachUpstream } from './resolve/decide.ts';
import { Directory } from './resolve/directory.ts';
import type { Scope } from './resolve/lookup.ts';
import { readQuestion } from './resolve/message.ts';
import { resolveShort } from './resolve/network-lookup.ts';
import { Responder } from './resolve/responder.ts';
import { ResponseCheck, type ResponseHost } from './response-check.ts';
import { Attribution } from './senders/attribution.ts';
import { UnknownNames } from './unknown-names.ts';
import { LanNames } from './upstream/lan-names.ts';
import { type Search, SearchCheck, searchesFirst, searchOf } from './upstream/search-check.ts';
import { type Resolver, Upstream } from './upstream/upstream.ts';
import { type FailedLookup, Usage } from './usage.ts';

export interface NameServiceOptions {
  readonly catalog: Catalog;
  /** The containers that the previous agent has announced for this host. */
  readonly announced: readonly NamedContainer[];
  /** How the runtime forwards queries, and whether it may have a container that the catalog lacks. */
  readonly engine: Pick<
    EngineWatcher,
    'runtime' | 'state' | 'containers' | 'failure' | 'isCurrent' | 'firstRead' | 'markStart'
  >;
  readonly tables: Pick<NftTables, 'claim'>;
  readonly system: Pick<System, 'root' | 'openSocket' | 'openPacketLog' | 'boundSockets'>;
  /** Whether this host has a service of this name whose address is about to be assigned. */
  readonly awaitsAddress: (name: string) => boolean;
  readonly host: ResponseHost;
  readonly log: Log;
}

/**
 * SETTINGS_MS is the interval for rereading the resolver settings. TABLE_MS is the interval for removing expired
 * names, which recent queries had added, from the kernel's interception table.
 */
const SETTINGS_MS = 5_000;
const TABLE_MS = 60_000;
/** From this version on, Docker forwards all queries of user-defined networks from the host's network namespace. */
const DOCKER_FORWARDS_FROM = 28;
/** Before this version, Docker may forward queries of internal networks to a resolver on loopback. */
const DOCKER_SEALS_INTERNAL_FROM = 26;
const DNS_SERVER_PROBLEMS_MAX = 5;

export class NameService implements Feature {
  readonly #options: NameServiceOptions;
  readonly #usage = new Usage();
  readonly #upstream: Upstream;
  readonly #lanNames: LanNames;
  /**
   * Sends the queries of the search domain check. It is separate from `#upstream`, whose send failures are reported as
   * problems: a failure here is harmless, because no container needs the agent to reach these resolvers.
   */
  readonly #searchUpstream: Upstream;
  readonly #searchCheck: SearchCheck;
  readonly #unknownNames: UnknownNames;
  readonly #localProjectNames = new LocalProjectNames();
  readonly #attribution: Attribution;
  readonly #responder: Responder;
  readonly #interceptor: Interceptor;
  readonly #responseCheck: ResponseCheck;
  readonly #recorder: Worker;
  readonly #settingsReader: Worker;
  readonly #usageExpiry: Worker;
  readonly #guard = createGuard();
  #settings: ResolverSettings;
  #catalog: Catalog;
  #containers: readonly LocalContainer[] | null = null;
  #scope: Scope;
  #selection: NameSelection | undefined;
  #namingProblems: readonly Problem[] | null = null;

  constructor(options: NameServiceOptions) {
    const { catalog, announced, engine, tables, system, awaitsAddress, log } = options;
    const onError = (error: unknown): void => log.warn('names-unavailable', messageOf(error));
    const onUsage = (): void => this.#interceptor.wake();
    this.#options = options;
    this.#upstream = new Upstream(system);
    this.#lanNames = new LanNames(this.#upstream);
    this.#searchUpstream = new Upstream(system);
    this.#searchCheck = new SearchCheck(this.#searchUpstream);
    this.#unknownNames = new UnknownNames(this.#upstream);
    this.#settings = readResolverSettings(system.root);
    this.#catalog = catalog;
    this.#scope = this.#scopeOf(catalog);
    // A container that was removed while no agent ran counts as just removed.
    const removed = announced
      .filter(({ network }) => network === undefined)
      .map((container) => ({ names: container.names, project: projectOfContainer(container) ?? null }));
    this.#localProjectNames.update(removed, performance.now());
    this.#attribution = new Attribution({
      system,
      isCurrent: () => engine.isCurrent,
      markDockerStart: () => engine.markStart(),
      hasStuckContainers: () => engine.state?.stuck !== undefined,
      forwardsRemotely: () => this.#forwardsRemotely(),
      networks: () => this.#catalog.settings.networks.named,
      hasDnsOnBridges: () => engine.runtime.hasDnsOnBridges,
      onDnsServer: onUsage,
    });
    this.#responder = new Responder({
      scope: () => this.#scope,
      containers: () => this.containers,
      networks: () => this.#catalog.settings.networks,
      isDockerStuck: () => engine.failure !== null,
      awaitsAddress,
      attribution: this.#attribution,
      upstream: this.#upstream,
      isInSearchDomain: (query, name, domains) => this.#isInSearchDomain(query, name, domains),
      usage: this.#usage,
      respond: (query, response) => this.#interceptor.respond(query, response),
      onUsage,
      onShortName: (query, name) => this.#checkLanName(query, name),
    });
    this.#responseCheck = new ResponseCheck({
      ...options.host,
      root: system.root,
      engine,
      forwardsFromHost: () => this.#dockerFacts()?.forwardsFromHost === true,
    });
    this.#interceptor = new Interceptor({
      tables,
      system,
      wanted: () => this.#interception(),
      onQuery: (query) => this.#responder.handle(query),
      onSample: (query) => this.#noteSample(query),
      informed: engine.firstRead,
      onTakeover: () => this.#record(),
      isIdle: () => this.#upstream.isIdle && engine.isCurrent,
      onError,
    });
    this.#recorder = new Worker({ run: () => this.#record(), onError });
    this.#settingsReader = new Worker({ intervalMs: SETTINGS_MS, run: () => this.#checkSettings(), onError });
    this.#usageExpiry = new Worker({ intervalMs: TABLE_MS, run: async () => onUsage(), onError });
  }

  get scope(): Scope {
    return this.#scope;
  }

  /** The containers that DNS serves; none before Docker has been read, and while DNS is off. */
  get containers(): readonly LocalContainer[] {
    return this.#containers ?? NONE;
  }

  /**
   * The recent lookups that got no address. Each call starts background checks of the names that may not exist, so
   * lookups of such names appear only in a later call.
   */
  pollFailedLookups(): readonly FailedLookup[] {
    const { failures } = this.#usage;
    const unknown = this.#unknownNames
      .poll(readAllResolvers(this.#options.system.root), this.#settings.searchDomains)
      .filter(({ client, name }) => failures.get(`${client.name} ${name}`) === undefined);
    return [...failures.values(), ...unknown].slice(0, LOOKUPS_MAX);
  }

  asClient(container: LocalContainer): LocalContainer {
    return this.#attribution.asClient(container);
  }

  /** What in a container's own set-up keeps it from resolving a name on another host; null if nothing does. */
  obstacleFor(client: LocalContainer, name: string): Pick<Problem, 'text' | 'fix'> | null {
    const dropped = this.#droppedResponse(client, name);
    if (dropped !== null) return dropped;

    const [asServer = null] = problems.dnsServerProblems(this.#scope, this.asClient(client), name);
    const docker = this.#dockerFacts();
    if (docker === null) return asServer;
    const missing = missingDnsServer(client, docker);
    if (missing !== null) return NETWORK_CAUSES.noDnsServer(client.name, missing);
    const ndots = name.includes('.') ? [] : problems.ndotsProblems([client], this.#settings);
    return bypassProblems([client], docker)[0] ?? ndots[0] ?? asServer;
  }

  /** The host's search domains, without those in which `name` is known to have an address. */
  harmlessDomainsFor(name: string): readonly string[] {
    const { wildcards, shadows } = this.#lanNames;
    const hasName = (domain: string): boolean =>
      wildcards.includes(domain) || shadows.some(({ lanName }) => lanName === `${name}.${domain}`);
    return this.#settings.searchDomains.filter((domain) => !hasName(domain));
  }

  /**
   * Checks whether a search domain keeps a container on docker0 from resolving `name`, by sending the queries
   * that it would send first. Null for other containers, and if nothing is wrong.
   */
  async searchFaultFor(id: string, search: Search, name: string): Promise<SearchFault | null> {
    const isOnDocker0 = this.containers.some((each) => each.id === id && searchesFirst(each));
    return isOnDocker0 ? await this.#searchCheck.faultOf(search, name) : null;
  }

  /** How many DNS queries were answered here and how many passed on, since the start. */
  get questions(): Responder['counters'] {
    return this.#responder.counters;
  }

  /** The problem to report if the kernel does not hand over queries; otherwise empty. */
  get interceptionProblems(): readonly Problem[] {
    return this.#interceptor.error === null ? [] : [problems.unavailable(this.#interceptor.error)];
  }

  get problems(): readonly Problem[] {
    const { containers } = this;
    const found = [...this.interceptionProblems];
    if (!this.#catalog.settings.hasDns) return found;
    const dropped = this.#responseCheck.problemOf(containers);
    if (dropped !== null) found.push(dropped);
    if (this.#attribution.error !== null && this.#needsSenders())
      found.push(problems.sendersUnknown(this.#attribution.error));
    this.#namingProblems ??= problems.namingProblems(this.#scope, containers);
    return [
      ...found,
      ...this.#namingProblems,
      ...problems.usageProblems(this.#usage, containers),
      ...this.#clientProblems(),
      ...problems.resolverProblems(containers, this.#settings, this.#lanNames),
      ...problems.searchProblems(this.#searchCheck.faults),
      ...this.#upstream.obstacles.map(problems.resolverUnreached),
    ];
  }

  /** Resolves when the kernel hands over the queries for all names of `scope`, or when that has failed. */
  flush(): Promise<void> {
    return this.#interceptor.flush();
  }

  /** Resolves when Docker may start. If it is not running yet, first starts recording the senders of queries. */
  async prepare(): Promise<void> {
    await this.flush();
    if (this.#options.engine.state === null) await this.#recorder.finish();
  }

  update(catalog: Catalog): void {
    this.#catalog = catalog;
    this.#scope = this.#scopeOf(catalog);
    const containers = catalog.settings.hasDns ? catalog.local : NONE;
    if (containers !== null && containers !== this.#containers) this.#setContainers(containers);
    this.#namingProblems = null;
    this.retryQueries();
    this.#interceptor.wake();
  }

  /** Retries the held queries, such as those whose sending container Docker has not reported yet. */
  retryQueries(): void {
    this.#responder.retry();
  }

  /** Begins to record which container sends a query. That blocks for a moment, so the agent calls it once it is ready. */
  recordSenders(): void {
    this.#recorder.wake();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#interceptor.handOver();
    const parts = [this.#recorder, this.#settingsReader, this.#usageExpiry, this.#interceptor];
    const closed = Promise.all(parts.map((part) => part[Symbol.asyncDispose]()));
    // Abort the search domain checks, because `#settingsReader` may be waiting for them and could not close.
    this.#upstream[Symbol.dispose]();
    this.#searchUpstream[Symbol.dispose]();
    await closed;
    this.#attribution[Symbol.dispose]();
  }

  /**
   * The problem if the agent's response for this name would be dropped on its way to the client. Only the
   * cluster's names count: others get their response from the upstream resolver.
   */
  #droppedResponse(client: LocalContainer, name: string): Problem | null {
    if (this.#responseCheck.problemOf(this.containers) === null) return null;
    const isClusterName = isInDomain(name) || Boolean(resolveShort(this.#scope, client, name)?.length);
    return isClusterName ? this.#responseCheck.problemOf([client]) : null;
  }

  #clientProblems(): readonly Problem[] {
    const docker = this.#dockerFacts();
    const running = new Set(this.containers.filter(({ isRunning }) => isRunning).map(({ id }) => id));
    const ofServers = this.#usage.failures
      .values()
      .filter(({ client }) => running.has(client.id))
      .flatMap(({ client, name }) => problems.dnsServerProblems(this.#scope, client, name));
    return [
      ...ofServers.slice(0, DNS_SERVER_PROBLEMS_MAX),
      ...(docker ? bypassProblems(this.containers, docker) : []),
    ];
  }

  /** What Docker does with queries on this host. Null with Podman, whose containers always query the host. */
  #dockerFacts(): DockerFacts | null {
    const { runtime, state, containers } = this.#options.engine;
    if (runtime.hasDnsOnBridges || state === null) return null;
    const hasLocalResolver = this.#settings.resolvers.some(isLoopback);
    return {
      containers,
      networks: state.networks,
      named: this.#catalog.settings.networks.named,
      forwardsFromHost: hasLocalResolver || this.#forwardsRemotely(),
      forwardsInternal: hasLocalResolver && Number.parseInt(state.version, 10) < DOCKER_SEALS_INTERNAL_FROM,
    };
  }

  #noteSample(query: Query): void {
    const { to, interfaceIndex, payload } = query;
    const name = readQuestion(payload)?.name ?? '';
    const sender = this.#attribution.senderOf(query);
    if (sender.kind !== 'container' || sender.clients.length > 1) return;
    const [client] = sender.clients;
    if (client === undefined || !('id' in client) || !LABEL.test(name)) return;
    if (client.networks.length === 0 || !client.getsShortNames) return;
    if (!mayReachUpstream(query, { sender, scope: this.#scope, networks: this.#catalog.settings.networks }))
      return;
    this.#unknownNames.note(client, name, this.#lanResolver({ to, interfaceIndex }));
  }

  async #record(): Promise<void> {
    if (this.#catalog.settings.hasDns) await this.#attribution.start();
    else this.#attribution.stop();
  }

  #setContainers(containers: readonly LocalContainer[]): void {
    const reported = new Set(invalidNamesOf(this.containers));
    const names = invalidNamesOf(containers).filter((name) => !reported.has(name));
    const text = 'Some container names are not valid DNS labels and cannot be resolved.';
    if (names.length > 0) this.#options.log.warn('names-unusable', text, { names });

    this.#containers = containers;
    this.#attribution.update(containers);
    const seeingShared = containers.filter(
      ({ isOnNetwork, networks }) => isOnNetwork || networks.length === 0,
    );
    this.#localProjectNames.update(seeingShared, performance.now());
    this.#settingsReader.wake();
  }

  #scopeOf({ hosts, services, settings }: Catalog): Scope {
    return {
      directory: new Directory(hosts, settings.networks.named, services),
      isLocal: (key) => this.#localProjectNames.has(key, performance.now()),
      allowsCrossProject: settings.allowsCrossProject,
    };
  }

  /** Whether Docker forwards some container's queries in a way that hides their sender. */
  #needsSenders(): boolean {
    if (this.#options.engine.runtime.hasDnsOnBridges) return false;
    const usesDockerDns = this.containers.some(
      (each) => each.isRunning && each.usesDockerDns && (each.isOnNetwork || each.networks.length > 0),
    );
    return usesDockerDns && (this.#forwardsRemotely() || this.#settings.resolvers.some(isLoopback));
  }

  #interception(): Interception | null {
    const { subnets, hasDns } = this.#catalog.settings;
    if (!hasDns) return null;
    this.#selection = selectNames(
      this.#scope.directory,
      this.containers,
      this.#usage,
      this.#selection,
      this.#settings.searchDomains,
    );
    return {
      subnets: [...subnets, ...this.#attribution.foreignSources],
      networks: this.#catalog.settings.networks.named,
      names: this.#selection.shards,
      heldOn: this.#selection.heldOn,
      addressesOn: (network) => this.#attribution.addressesOn(network),
      takesAll: !this.#selection.coverage.isComplete,
      dnsServers: this.#attribution.dnsServers,
      nonMembers: this.#attribution.nonMembers,
    };
  }

  #checkLanName(asked: Resolver, name: string): void {
    this.#guard(() => this.#lanNames.checkName(this.#lanResolver(asked), name, this.#settings.searchDomains));
  }

  #isInSearchDomain(asked: Resolver, name: string, ofClient: readonly string[]): Promise<boolean> {
    const domains = ofClient.length > 0 ? usableSearchDomains(ofClient) : this.#settings.searchDomains;
    return this.#lanNames.isInAny(this.#lanResolver(asked), name, domains);
  }

  /**
   * The resolver to query about the LAN's names: `asked`, or with Podman the host's first resolver. Podman's DNS
   * server also resolves container names, so it would make containers look like machines of the LAN.
   */
  #lanResolver(asked: Resolver): Resolver {
    const [to] = this.#options.engine.runtime.hasDnsOnBridges ? this.#settings.resolvers : [];
    return to === undefined ? asked : { to, interfaceIndex: 0 };
  }

  #forwardsRemotely(): boolean {
    const version = Number.parseInt(this.#options.engine.state?.version ?? `${DOCKER_FORWARDS_FROM}`, 10);
    return version >= DOCKER_FORWARDS_FROM && !this.#settings.resolvers.every(isLoopback);
  }

  async #checkSettings(): Promise<void> {
    const { root } = this.#options.system;
    this.#settings = readResolverSettings(root);
    const { resolvers, searchDomains } = this.#settings;
    const searching = this.containers.filter(searchesFirst);
    const defaults = searching.length > 0 ? readBridgeResolvers(root) : [];
    const searches = searching.map((each) => searchOf(each, this.#settings, defaults));
    const [to] = resolvers;
    await Promise.all([
      to && this.#lanNames.checkDomains({ to, interfaceIndex: 0 }, searching.length > 0 ? searchDomains : []),
      this.#searchCheck.update(searches.filter(({ domains }) => domains.length > 0)),
    ]);
  }
}

function invalidNamesOf(containers: readonly LocalContainer[]): readonly string[] {
  return containers.flatMap(({ addresses, invalidNames }) => (addresses.length > 0 ? invalidNames : []));
}
