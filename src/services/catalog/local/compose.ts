/** What the labels and names from Docker Compose say about a container. Pure. */
import { hash } from 'node:crypto';
import { isShortId, LABEL, type NamedContainer } from '../../../cluster/state/containers/names.ts';
import { COMPOSE_PROJECT, type EngineContainer } from '../../../runtime/containers/containers.ts';
import {
  COMPOSE_ONE_OFF,
  hasLabelsOfBuild,
  isInitContainer,
} from '../../../runtime/containers/init-containers.ts';

const COMPOSE = 'com.docker.compose';
export const COMPOSE_SERVICE: string = `${COMPOSE}.service`;

/**
 * Whether a name stays reserved for its project after the container is gone. Generated names need not, because no other
 * project will get them.
 */
export function isOwnable(project: string | null, name: string): boolean {
  return (
    project !== null &&
    !isShortId(name) &&
    !(name.startsWith(project) && /[-_](\d+|[0-9a-f]{12})$/.test(name))
  );
}

export interface Compose {
  readonly project: string | null;
  /**
   * The Compose service. Null for a container of `compose run` or `pre_start`, which does not stand in for
   * its service.
   */
  readonly service: string | null;
  readonly dependencies: readonly string[];
}

export function composeOf(labels: EngineContainer['labels']): Compose {
  if (hasLabelsOfBuild(labels)) return { project: null, service: null, dependencies: [] };
  const project = labels[COMPOSE_PROJECT];
  return {
    project: project ? projectLabel(project) : null,
    service: isOneOff(labels) ? null : (labels[COMPOSE_SERVICE] ?? null),
    // The label reads "db:service_started:false,cache:service_healthy:true".
    dependencies: (labels[`${COMPOSE}.depends_on`] ?? '').split(',').map((each) => each.replace(/:.*/, '')),
  };
}

/** A container's project, service and number as one key; null if it lacks one of them. */
export function composePlaceOf(labels: EngineContainer['labels']): string | null {
  const { project, service } = composeOf(labels);
  const number = labels[`${COMPOSE}.container-number`];
  return project && service && number ? [project, service, number].join('/') : null;
}

export function isOneOff(labels: EngineContainer['labels']): boolean {
  return labels[COMPOSE_ONE_OFF]?.toLowerCase() === 'true' || isInitContainer(labels);
}

/**
 * A project's name as a DNS label. A name that is not a valid label is sanitised and truncated, and gets a hash
 * suffix that keeps it unique.
 */
export function projectLabel(project: string): string {
  const name = project.toLowerCase();
  if (LABEL.test(name)) return name;
  const digest = hash('sha256', project).slice(0, 8);
  return `${name.replace(/[^a-z0-9]/g, '_').slice(0, 54)}-${digest}`;
}

/**
 * A container's Compose project; null if it has none, and undefined if that is unknown. Hosts announce their
 * containers' projects only from feature level 7 on. Until then the project is guessed from the name that Compose
 * gives a container, PROJECT-SERVICE-NUMBER. The guess is good enough to resolve a project's names to its own
 * containers, but not to report a name as ambiguous.
 */
export function projectOfContainer(container: NamedContainer): string | null | undefined {
  if (container.project !== undefined) return container.project;
  const [own = '', ...others] = container.names;
  const [, stem = ''] = /^(.+)[-_]\d+$/.exec(own) ?? [];
  const service = others.find((name) => stem.endsWith(`-${name}`) || stem.endsWith(`_${name}`));
  return service === undefined ? undefined : stem.slice(0, -service.length - 1);
}
