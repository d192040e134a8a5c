/**
 * The container that a move leaves on the old host under the name of the one that it has removed. It has none of
 * Compose's labels, so `docker compose up` fails on the name instead of starting the old data. `spread` removes it. Pure.
 */
import { MOVED_LABEL } from '../../config/domain.ts';

/** The placeholders' image, which has no files. */
export const PLACEHOLDER_IMAGE = 'tsflannel-moved';

export interface Placeholder {
  readonly name: string;
  readonly project: string;
  readonly service: string;
  /** The host to which the service has moved. */
  readonly host: string;
}

/** A placeholder's label, as `KEY=VALUE`. */
export function placeholderLabel({ project, service, host }: Omit<Placeholder, 'name'>): string {
  return `${MOVED_LABEL}=${project}/${service}/${host}`;
}

/** The placeholders among a host's containers. */
export function placeholdersIn(
  containers: readonly { readonly name: string; readonly labels: Readonly<Record<string, string>> }[],
): readonly Placeholder[] {
  return containers.flatMap(({ name, labels }) => parsePlaceholder(name, labels[MOVED_LABEL]) ?? []);
}

/** Parses the value of a container's MOVED_LABEL; null if the container is no placeholder. */
export function parsePlaceholder(name: string, value = ''): Placeholder | null {
  const [, project, service, host] = /^([\w-]+)\/([\w.-]+)\/(\S+)$/.exec(value) ?? [];
  return project && service && host ? { name, project, service, host } : null;
}
