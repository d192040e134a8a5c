/**
 * Recognises the containers of Compose's `pre_start` steps and `jobs`. Pure.
 *
 * Before Compose 5.5.1 init containers have only the labels that a plain `docker run` inherits from an image that Compose has built.
 * But they also take the volumes of their service's container, by its full id.
 */
import { COMPOSE_PROJECT, type EngineContainer } from './containers.ts';

const HOOK = 'com.docker.compose.hook';
const JOB_ID = 'com.docker.job.id';
const COMPOSE_VERSION = 'com.docker.compose.version';
export const COMPOSE_ONE_OFF = 'com.docker.compose.oneoff';
const SERVICE_KEYS: readonly string[] = [COMPOSE_PROJECT, 'com.docker.compose.service'];

export function isInitContainer(labels: EngineContainer['labels']): boolean {
  return Boolean(labels[HOOK]);
}

/** Whether these are the labels that an image built by Compose passes on to the containers of a plain `docker run`. */
export function hasLabelsOfBuild(labels: EngineContainer['labels']): boolean {
  return COMPOSE_VERSION in labels && !(COMPOSE_ONE_OFF in labels) && !isInitContainer(labels);
}

/** Whether a container does some work and ends. It serves nobody, whatever labels and ports it has inherited. */
export function isTask(labels: EngineContainer['labels']): boolean {
  return isInitContainer(labels) || isJob(labels);
}

/**
 * Whether a container is a job. Docker labels the jobs that it runs. Compose runs a job itself if another depends on
 * it, and labels it like a service, but without the label for Compose's version.
 */
function isJob(labels: EngineContainer['labels']): boolean {
  const isFromCompose = COMPOSE_ONE_OFF in labels && `${COMPOSE_PROJECT}.working_dir` in labels;
  return JOB_ID in labels || (isFromCompose && !(COMPOSE_VERSION in labels));
}

/** Adds the hook label to init containers of Compose before 5.5.1, which lack it. */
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
