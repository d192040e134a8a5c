/** The error of a command that was given a name which containers of several Compose projects have. */
import { EXIT, shortList, type UserError, userError } from '../../lib/errors.ts';

export function ambiguousName(name: string, projects: readonly (string | null)[]): UserError {
  const list = shortList(projects.map((project) => project ?? 'no project').sort(), 5);
  const text = `Containers of several Compose projects are called ${name}: ${list}.`;
  return userError(
    'name-ambiguous',
    EXIT.usage,
    text,
    `Use the container's own name; "tsflannel names ${name}" lists them.`,
  );
}
