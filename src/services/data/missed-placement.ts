/** Finds the containers that Compose has created while ignoring the placement that `spread` has set for this host. Pure. */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { RESERVATION_LABEL } from '../../config/domain.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import {
  COMPOSE_NETWORK,
  COMPOSE_PROJECT,
  type EngineContainer,
} from '../../runtime/containers/containers.ts';
import type { EngineNetwork } from '../../runtime/engine/engine.ts';
import { composeOf } from '../catalog/local/compose.ts';
import type { SpreadProject } from './misplaced.ts';
import { isPlacedHere } from './placement-record.ts';

export interface UnplacedContainer {
  readonly name: string;
  readonly project: string;
  /** The network that keeps the container from starting. `spread` has reserved that network's name for this purpose. */
  readonly blockedBy: string | undefined;
}

/**
 * The containers that were created without their placement. One on a reserved network counts even if its project has no
 * placement record, because that network blocks the project until it is removed.
 */
export function unplacedContainers(
  containers: readonly EngineContainer[],
  networks: readonly EngineNetwork[],
  projects: readonly SpreadProject[],
): readonly UnplacedContainer[] {
  const reserved = networks.filter(({ labels }) => RESERVATION_LABEL in labels);
  if (projects.length === 0 && reserved.length === 0) return [];
  const replaced = replacedNetworks(networks);
  return containers.flatMap((container) => {
    const { project, service } = composeOf(container.labels);
    if (project === null || service === null) return [];
    const isOwnAndUsed = (network: EngineNetwork, ownerLabel: string): boolean =>
      network.labels[ownerLabel] === container.labels[COMPOSE_PROJECT] && isAttached(container, network);
    const blockedBy = reserved.find((network) => isOwnAndUsed(network, RESERVATION_LABEL))?.name;
    const unplaced = { name: container.name, project, blockedBy };
    if (blockedBy !== undefined) return unplaced;

    const record = projects.find((each) => each.project === project)?.record;
    const recorded = record?.services.find(({ key, hasLeft }) => key === service && !hasLeft);
    if (record === undefined || recorded === undefined) return [];
    if (!isPlacedHere(record, recorded)) return unplaced;
    // A stopped container does not count, because `spread` leaves those of inactive profiles on the old network.
    if (container.state === 'stopped') return [];
    return replaced.some((network) => isOwnAndUsed(network, COMPOSE_PROJECT)) ? unplaced : [];
  });
}

export function missedPlacementProblems(unplaced: readonly UnplacedContainer[]): readonly Problem[] {
  return [...groupBy(unplaced, ({ project }) => project)].map(([project, containers]) =>
    problem('placement-missed', {
      project,
      containers: containers.map(({ name }) => name).toSorted(),
      reserved: [...new Set(containers.flatMap(({ blockedBy }) => blockedBy ?? []))],
    }),
  );
}

/** The networks of Compose projects for which the named network `PROJECT-NETWORK` exists. */
function replacedNetworks(networks: readonly EngineNetwork[]): readonly EngineNetwork[] {
  const names = new Set(
    networks.filter(({ labels }) => !(COMPOSE_PROJECT in labels)).map(({ name }) => name),
  );
  return networks.filter(({ labels }) => names.has(`${labels[COMPOSE_PROJECT]}-${labels[COMPOSE_NETWORK]}`));
}

function isAttached({ endpoints }: EngineContainer, { id, name }: EngineNetwork): boolean {
  return endpoints.some(({ network }) => network === id || network === name);
}
