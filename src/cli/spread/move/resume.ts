/** Decides whether the copy of an earlier attempt still has the newest data. Pure. */
import type { Conflict } from '../placement.ts';
import { MOVING_GUIDE } from '../storage.ts';
import type { RemoteContainer } from './old-host.ts';
import type { OldContainer, Part, PendingMove } from './record.ts';

export function isUntouched({ id, startedAt }: OldContainer, now: RemoteContainer): boolean {
  return now.id === id && now.startedAt === startedAt && now.state === 'stopped';
}

/**
 * Whether nothing has run on a service's old data since it was copied. `containers` are the containers now on the old
 * host. `starts` has the ids of the service's containers that have started there since, including removed ones.
 */
export function isStillCurrent(
  { parts }: PendingMove,
  old: OldContainer,
  containers: readonly RemoteContainer[],
  starts: readonly string[],
): boolean {
  const present = containers.filter(({ service }) => service === old.service);
  if (present.length > 0) return present.every((each) => isUntouched(old, each));
  // A later container gets new anonymous volumes, so only the old container itself can have changed data in those.
  const own = parts.filter(({ service }) => service === old.service);
  const isOutOfReach = own.length > 0 && own.every(({ kind }) => kind === 'anonymous');
  return isOutOfReach ? !starts.includes(old.id) : starts.length === 0;
}

/** Refuses to copy the new, empty anonymous volume of a recreated container in place of the one that has the data. */
export function replacedVolumeConflicts(earlier: PendingMove, parts: readonly Part[]): readonly Conflict[] {
  return earlier.parts.flatMap(({ kind, service, target, origin, bytes }) => {
    const now = parts.find((part) => part.service === service && part.target === target);
    if (kind !== 'anonymous' || bytes === 0 || now === undefined || now.origin === origin) return [];
    const step =
      earlier.phase === 'copying'
        ? 'Give'
        : 'To go on with the copy of that data, remove the new container there. Otherwise give';
    return {
      text: `Service ${service} has a new container on ${earlier.host}, which lacks the data in the anonymous volume ${origin}.`,
      fix: `${step} up the move; see "If a move fails" in ${MOVING_GUIDE}.`,
    };
  });
}
