/** Builds the topology of this host's containers when a report needs it. */
import type { Problem } from '../../api/status.ts';
import { subnetsOf } from '../../cluster/state/leases/lease.ts';
import { topologyProblems } from '../../diagnose/topology/problems.ts';
import { Topology } from '../../diagnose/topology/topology.ts';
import { cached } from '../../lib/collections/immutable.ts';
import type { Catalog } from '../../services/catalog/catalog.ts';
import { containerNetworks } from '../../services/catalog/container-networks.ts';
import type { LocalParts } from './agent-parts.ts';

const latest = new WeakMap<object, { readonly inputs: readonly unknown[]; readonly topology: Topology }>();

/**
 * The topology of this host's containers; null while the runtime cannot be read. It stays the same object until the
 * containers or networks change.
 */
export function hostTopology(agent: LocalParts): Topology | null {
  const { runtime, state, containers } = agent.extras.engine;
  const { snapshot } = agent.network.dataPlane;
  if (state === null || !snapshot?.own) return null;
  const inputs = [state, containers, snapshot];
  const known = latest.get(agent.extras);
  if (known?.inputs.every((input, at) => input === inputs[at])) return known.topology;

  const subnets = [snapshot.own, ...(snapshot.draining ?? [])].flatMap(subnetsOf);
  const { named } = containerNetworks(snapshot);
  const listing = snapshot.networks?.list ?? [];
  const topology = new Topology({ runtime, containers, networks: state.networks, named, listing, subnets });
  latest.set(agent.extras, { inputs, topology });
  return topology;
}

export function hostTopologyProblems(agent: LocalParts, catalog: Catalog): readonly Problem[] {
  const topology = catalog.settings.networks.named.length > 0 ? hostTopology(agent) : null;
  return topology === null ? [] : problemsOf(topology)(catalog);
}

const problemsOf = cached((topology: Topology) =>
  cached(({ settings, hosts }: Catalog) => topologyProblems(topology, settings.networks.named, hosts)),
);
