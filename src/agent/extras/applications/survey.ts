/** Asks all hosts for their containers and flows, and remembers their reports between the polls of viewers. */
import type { ReplicaId } from '../../../../raft/index.ts';
import type { ApplicationHost, Applications } from '../../../api/applications.ts';
import type { Replica } from '../../../cluster/replica/replica.ts';
import {
  CONTAINER_BYTES_MAX,
  type ContainerReport,
  FLOWS_MAX,
  type FlowReport,
  type HostContainer,
  withinBytes,
} from '../../../cluster/rpc/queries/reports.ts';
import type { Member } from '../../../cluster/state/members/member.ts';
import type { NodeId } from '../../../cluster/state/members/node-id.ts';
import { AddressBook } from '../../../diagnose/connections/address-book.ts';
import type { Catalog } from '../../../services/catalog/catalog.ts';
import { localState, nodeRef } from '../../cluster/local-state.ts';
import { queryAll, queryHost } from '../../cluster/queries/query-host.ts';
import type { AgentParts } from '../agent-parts.ts';
import { listServices } from '../service-list.ts';
import { announcedContainers } from './container-list.ts';
import { applicationsDocument, type SurveyedHost } from './document.ts';
import { HostPoll } from './host-poll.ts';
import { lastKnownContainers, namesWithoutContainer } from './last-list.ts';

/** The maximum number of flows that all hosts together may report. It bounds the time to merge them. */
const CLUSTER_FLOWS_MAX = 25_000;
/** How long a host's last containers are still shown while its runtime is stopped. The runtime may have been uninstalled. */
const WITHOUT_RUNTIME_MS = 24 * 3_600_000;

/** What is known of one host. */
class Host {
  readonly containers = new HostPoll<ContainerReport>();
  readonly flows = new HostPoll<FlowReport>();
  /** The last list from the host's runtime; null if there was none yet. */
  list: readonly HostContainer[] | null = null;
  /** Whether the host's list exceeded the size limit and was truncated. */
  isCut = false;
  /** When the host was last seen, as Unix time in ms. */
  lastSeenMs: number | null = null;
}

/** The tables that a survey builds once, so that its time grows only linearly with the hosts. */
interface Lookups {
  readonly catalog: ReadonlyMap<NodeId, Catalog['hosts'][number]>;
  readonly heardAtMs: ReadonlyMap<ReplicaId, number>;
}

export class ApplicationSurvey implements Disposable {
  readonly #agent: AgentParts;
  readonly #hosts = new Map<NodeId, Host>();
  /** The surveys under way, by whether they include connections. */
  readonly #running = new Map<boolean, Promise<Applications>>();
  #wasVoter = false;

  constructor(agent: AgentParts) {
    this.#agent = agent;
  }

  /** Surveys all hosts; concurrent callers share one survey. Throws TsflannelError before this host has received the log. */
  applications(replica: Replica, withConnections: boolean): Promise<Applications> {
    return this.#running.getOrInsertComputed(withConnections, () =>
      this.#survey(replica, withConnections).finally(() => this.#running.delete(withConnections)),
    );
  }

  [Symbol.dispose](): void {
    this.#hosts.clear();
  }

  async #survey(replica: Replica, withConnections: boolean): Promise<Applications> {
    const state = localState(replica);
    const members = [...state.members.values()];
    const isVoter = replica.isVoter();
    // A learner must not show the lists that it got as a voter.
    if (this.#wasVoter && !isVoter) this.#hosts.clear();
    this.#wasVoter = isVoter;
    for (const nodeId of this.#hosts.keys()) if (!state.members.has(nodeId)) this.#hosts.delete(nodeId);
    const flowsMax = Math.min(FLOWS_MAX, Math.ceil(CLUSTER_FLOWS_MAX / (isVoter ? members.length : 1)));
    const isTrusted = ({ replicaId }: Member): boolean => isVoter || replicaId === replica.id;
    await queryAll(this.#agent.cluster, members, (member) =>
      Promise.all([
        this.#pollContainers(member, isTrusted(member) ? 'all-containers' : 'containers'),
        withConnections && isTrusted(member) && this.#pollFlows(member, flowsMax),
      ]),
    );
    const lookups: Lookups = {
      catalog: new Map(this.#agent.extras.services?.catalog.hosts.map((host) => [host.nodeId, host])),
      heardAtMs: this.#lastHeard(replica),
    };
    return applicationsDocument({
      hosts: members.map((member) =>
        this.#surveyed(replica, member, lookups, withConnections && isTrusted(member)),
      ),
      restricted: !isVoter,
      networks: state.networks,
      directory: {
        book: new AddressBook(this.#agent.network.dataPlane.snapshot),
        nodeOf: (nodeId) => nodeRef(replica, nodeId),
        services: new Map(listServices(this.#agent).map((service) => [service.address, service])),
      },
    });
  }

  #host(nodeId: NodeId): Host {
    return this.#hosts.getOrInsertComputed(nodeId, () => new Host());
  }

  #pollContainers(member: Member, method: 'containers' | 'all-containers'): Promise<void> {
    const host = this.#host(member.nodeId);
    return host.containers.refresh(async () => {
      const known = host.list === null ? null : (host.containers.report?.version ?? null);
      const { failure, response: report } = await queryHost(this.#agent.cluster, member.nodeId, {
        method,
        known,
      });
      // Clear the time when the host was last seen: these errors may come from a voter that forwards the query, so
      // they do not prove that the host has responded.
      if (failure === 'old' || failure === 'busy') host.lastSeenMs = null;
      if (failure !== null) return failure === 'refused' ? 'unreachable' : failure;
      host.lastSeenMs = Date.now();
      if (!report.isKnown) return { ...report, containers: null, version: '' };
      if (report.containers !== null) {
        host.list = withinBytes([...report.containers, ...(report.removed ?? [])], CONTAINER_BYTES_MAX);
        host.isCut = host.list.length < report.containers.length;
      }
      if (host.list !== null)
        this.#agent.extras.lastLists?.remember(member.nodeId, {
          version: report.version,
          containers: host.list,
        });
      return { ...report, containers: null, truncated: report.truncated || host.isCut };
    });
  }

  #pollFlows(member: Member, max: number): Promise<void> {
    return this.#host(member.nodeId).flows.refresh(async () => {
      const { failure, response } = await queryHost(this.#agent.cluster, member.nodeId, {
        method: 'flows',
        max,
      });
      return failure ?? { ...response, flows: response.flows.slice(0, max) };
    });
  }

  #surveyed(replica: Replica, member: Member, lookups: Lookups, withFlows: boolean): SurveyedHost {
    const { nodeId, name } = member;
    const host = this.#host(nodeId);
    const { failure, report } = host.containers;
    const state = failure === 'unreachable' || failure === 'old' ? failure : 'ok';
    const current = state === 'ok' ? report : null;
    const networks = this.#agent.network.dataPlane.snapshot?.networks?.list ?? [];
    const stale = current?.isKnown !== true;
    const inCatalog = lookups.catalog.get(nodeId);
    const announced = inCatalog?.containers ?? replica.state?.names.get(nodeId) ?? [];
    const listed = this.#listOf(nodeId, state);
    const containers = stale ? lastKnownContainers(listed, announcedContainers(announced, networks)) : listed;
    const lastNames =
      state === 'unreachable' ? namesWithoutContainer(inCatalog?.ownedNames ?? [], containers, networks) : [];
    if (state === 'unreachable') host.lastSeenMs ??= lookups.heardAtMs.get(member.replicaId) ?? null;
    const asksFlows = withFlows && state === 'ok';
    const flows = asksFlows && host.flows.failure === null ? host.flows.report : null;
    return {
      nodeId,
      host: {
        id: nodeId,
        name,
        state,
        ...(state === 'unreachable' && inCatalog?.liveness === 'lost' && { offline: true }),
        ...(lastNames.length > 0 && { lastNames }),
        ...(member.drained && { drained: true }),
        lastSeen:
          state === 'unreachable' && host.lastSeenMs !== null
            ? new Date(host.lastSeenMs).toISOString()
            : null,
        truncated: current?.truncated === true || flows?.truncated === true,
        warnings: [
          ...(current?.warnings ?? []),
          ...(current?.warnings.length === 0 && stale && containers.length > 0 ? [NO_RUNTIME] : []),
          ...(state === 'ok' && report === null ? [NO_CONTAINERS] : []),
          ...(flows?.warnings ?? (asksFlows ? [NO_FLOWS] : [])),
        ],
        hidesBridgeTraffic: flows?.hidesBridgeTraffic === true,
      },
      containers,
      stale,
      denials: flows?.denials ?? [],
      egressDenials: flows?.egressDenials,
      flows: flows?.flows ?? [],
      lookups: flows?.lookups ?? [],
      refusing: flows?.refusing,
    };
  }

  /**
   * The last list from a host's runtime. Prefers the list of `lastLists`, which also has former addresses and outlasts
   * this survey.
   */
  #listOf(nodeId: NodeId, state: ApplicationHost['state']): readonly HostContainer[] {
    const kept = this.#agent.extras.lastLists?.get(nodeId);
    const isUsable =
      kept !== undefined && (state === 'unreachable' || Date.now() - kept.seenMs < WITHOUT_RUNTIME_MS);
    return isUsable ? kept.containers : (this.#host(nodeId).list ?? []);
  }

  /**
   * When this host or a voter last heard from each member, as Unix time in ms. Learners' reports are ignored, because
   * they could be forged.
   */
  #lastHeard(replica: Replica): ReadonlyMap<ReplicaId, number> {
    const times = new Map<ReplicaId, number>();
    const add = (id: ReplicaId, atMs: number): void =>
      void times.set(id, Math.max(Math.round(atMs), times.get(id) ?? 0));

    for (const { replica: id, lastHeardMs } of replica.peers())
      if (lastHeardMs !== null) add(id, Date.now() - lastHeardMs);

    for (const member of localState(replica).members.values()) {
      if (!replica.isVoter(member.replicaId)) continue;
      const { containers, lastSeenMs: reportedAtMs } = this.#host(member.nodeId);
      if (containers.failure !== null || reportedAtMs === null) continue;
      for (const lost of containers.report?.lost ?? []) add(lost.replica, reportedAtMs - lost.agoMs);
    }
    return times;
  }
}

const NO_RUNTIME = 'The container runtime is not running.';
const NO_CONTAINERS = 'The host is too busy to report its containers. Try again.';
const NO_FLOWS = 'The host did not report its connections in time.';
