/**
 * Recognises the containers of Compose's `pre_start` steps. Pure.
 *
 * Before Compose 5.5.1 they have only the labels that a plain `docker run` inherits from an image that Compose has built.
 * But they also take the volumes of their service's container, by its full id.
 */
import { COMPOSE_PROJECT, type EngineContainer } from './containers.ts';

const HOOK = 'com.docker.compose.hook';
export const COMPOSE_ONE_OFF = 'com.docker.compose.oneoff';
const SERVICE_KEYS: readonly string[] = [COMPOSE_PROJECT, 'com.docker.compose.service'];

export function isInitContainer(labels: EngineContainer['labels']): boolean {
  return Boolean(labels[HOOK]);
}

/** Gives the init containers of earlier versions the label of later ones. */
export function markInitContainers(containers: readonly EngineContainer[]): readonly EngineContainer[] {
  const byId = new Map(containers.map((each) => [each.id, each]));
  return containers.map((container) => {
    const { labels, details } = container;
    const lender = byId.get(details?.volumesFrom ?? '');
    if (lender === undefined || COMPOSE_ONE_OFF in labels || !(COMPOSE_ONE_OFF in lender.labels))
      return container;
    const isSameService = SERVICE_KEYS.every((key) => key in labels && labels[key] === lender.labels[key]);
    return isSameService ? { ...container, labels: { [HOOK]: 'pre_start', ...labels } } : container;
  });
}
