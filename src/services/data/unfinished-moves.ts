/** Reports the moves of `spread --data-from` that still need a command on this host, as the new or as the old host. */
import { readdir } from 'node:fs/promises';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { COMPOSE_PROJECT, type EngineContainer } from '../../runtime/containers/containers.ts';
import { type PendingMove, readPendingMove } from './move-record.ts';
import { placeholdersIn } from './placeholder.ts';
import { placementsDirectory } from './placement-record.ts';

/** The pending moves to this host, by project. Leaves out an unreadable record, which the next `spread` reports. */
export async function readPendingMoves(root: string): Promise<ReadonlyMap<string, PendingMove>> {
  const directory = placementsDirectory(root);
  const moves = new Map<string, PendingMove>();
  for (const project of await readdir(directory).catch(() => [])) {
    const move = await readPendingMove(directory, project).catch(() => null);
    if (move !== null) moves.set(project, move);
  }
  return moves;
}

export function moveProblems(
  moves: ReadonlyMap<string, PendingMove>,
  containers: readonly Pick<EngineContainer, 'name' | 'labels'>[],
): readonly Problem[] {
  return [
    ...[...moves].map(([project, { containers: old, host, command, isCancelled = false }]) =>
      problem('move-unfinished', {
        project,
        services: old.map(({ service }) => service),
        host,
        command,
        isCancelled,
      }),
    ),
    ...[...groupBy(placeholdersIn(containers), ({ project }) => project)].map(([project, own]) =>
      problem('service-moved-away', {
        project,
        services: [...new Set(own.map(({ service }) => service))],
        hosts: [...new Set(own.map(({ host }) => host))],
        containers: containers
          .filter(({ labels }) => labels[COMPOSE_PROJECT] === project)
          .map(({ name }) => name),
      }),
    ),
  ];
}
