/**
 * Reports this host's containers from the agent's cached view of Docker or Podman, without a request to the runtime.
 */
import { hash } from 'node:crypto';
import {
  CONTAINER_BYTES_MAX,
  CONTAINERS_MAX,
  type ContainerReport,
  type HostContainer,
  withinBytes,
} from '../../../cluster/rpc/queries/reports.ts';
import { subnetsOf } from '../../../cluster/state/leases/lease.ts';
import { reuse } from '../../../lib/collections/immutable.ts';
import { containerNetworks } from '../../../services/catalog/container-networks.ts';
import { reusingDescriber } from '../../../services/catalog/local/reusing-describer.ts';
import type { AgentParts } from '../agent-parts.ts';
import { describeContainers, forLearners, type HostRuntime, withHistory } from './container-list.ts';

/** How long a member may send nothing before this host reports it as lost. */
const LOST_MS = 1_000;

interface Listing {
  readonly version: string;
  readonly containers: readonly HostContainer[];
  readonly truncated: boolean;
}

export class ContainerReader {
  readonly #agent: AgentParts;
  readonly #describe = reusingDescriber();
  /** The values that the listings were built from. They are immutable, so comparing references detects a change. */
  #inputs: readonly unknown[] = [];
  #ranges: Pick<HostRuntime, 'subnets' | 'named'> | undefined;
  #all: readonly HostContainer[] = [];
  #listings: Partial<Record<'voter' | 'learner', Listing>> = {};

  constructor(agent: AgentParts) {
    this.#agent = agent;
  }

  /** The report for a member in this role, who already has the version `known`. */
  report(role: 'voter' | 'learner', known: string | null): ContainerReport {
    const { engine } = this.#agent.extras;
    const { connectedReplica: replica } = this.#agent.cluster;
    this.update();
    this.#listings[role] ??= listing(role === 'voter' ? this.#all : forLearners(this.#all));
    const { version, containers, truncated } = this.#listings[role];
    const lost = (replica?.peers() ?? []).flatMap(({ replica: peer, lastHeardMs }) =>
      lastHeardMs !== null && lastHeardMs > LOST_MS ? { replica: peer, agoMs: Math.round(lastHeardMs) } : [],
    );
    // Only voters get the runtime's error, because it may name containers or networks that learners must not see.
    const reason = role === 'voter' ? `: ${engine.failure}` : '';
    return {
      version,
      containers: version === known ? null : containers.filter(({ removed }) => !removed),
      removed: version === known ? [] : containers.filter(({ removed }) => removed),
      isKnown: engine.state !== null,
      truncated,
      warnings: engine.failure === null ? [] : [`Cannot read ${engine.runtime.name}${reason}.`],
      lost,
    };
  }

  /** This host's containers, running or stopped. */
  present(): readonly HostContainer[] {
    this.update();
    return this.#all.filter(({ removed }) => !removed);
  }

  /**
   * Reads the containers again if an input has changed. Call it at every change of the containers, so that their
   * history is complete.
   */
  update(): void {
    const { engine, services, data } = this.#agent.extras;
    const { dataPlane } = this.#agent.network;
    const { snapshot } = dataPlane;
    const hasDns = services?.catalog.settings.hasDns === true;
    // Each entry of the log gives a new snapshot, but few change this part of it.
    const ranges = reuse(this.#ranges, {
      subnets: [snapshot?.own ?? [], snapshot?.draining ?? []].flat().flatMap(subnetsOf),
      named: containerNetworks(snapshot).named,
    });
    this.#ranges = ranges;
    const inputs = [engine.containers, engine.state, ranges, hasDns, data?.secondCopies, data?.projects];
    if (inputs.every((input, at) => input === this.#inputs[at])) return;
    this.#inputs = inputs;
    const host = {
      containers: engine.containers,
      networks: engine.state?.networks ?? [],
      ...ranges,
      hasDns,
      secondCopies: data?.secondCopies,
      spreadProjects: data?.projects,
      firewallBackend: engine.state?.firewallBackend,
    };
    const all = describeContainers(host, this.#describe);
    this.#all = withHistory(all, this.#all);
    this.#listings = {};
  }
}

function listing(all: readonly HostContainer[]): Listing {
  const containers = withinBytes(all.slice(0, CONTAINERS_MAX), CONTAINER_BYTES_MAX);
  const version = hash('sha256', JSON.stringify(containers), 'base64url').slice(0, 22);
  return {
    version,
    containers,
    truncated: all[containers.length]?.removed !== true && containers.length < all.length,
  };
}
