/** Decides whether a request reached the wrong application, and whether that breaks a promise. Pure. */
import type { Attempt, Instance, Request } from './records.ts';

/** A request from the same host that starts this long after an address has changed hands must not reach the new holder. */
export const GRACE_MS = 3_000;

/** The other application has responded in the last two: to its own host within `GRACE_MS`, or else. */
export type Verdict = 'right' | 'failed' | 'early' | 'wrong';

/** The instances that got an address from the other application. */
export function handoversOf(instances: readonly Instance[]): readonly Instance[] {
  const holders = new Map<string, Instance>();
  const handovers: Instance[] = [];
  for (const instance of instances) {
    const before = holders.get(instance.address);
    if (before !== undefined && before.application !== instance.application) handovers.push(instance);
    holders.set(instance.address, instance);
  }
  return handovers;
}

/** For how long the responder's application had held the address when the request started. */
export function stalenessMs({ startMs, responder }: Request, handovers: readonly Instance[]): number {
  const handover = handovers.findLast(
    (each) => each.address === responder?.address && each.startMs <= responder.startMs,
  );
  return startMs - (handover?.startMs ?? 0);
}

/** Whether a connection has crossed into another project. No grace period excuses that. */
export function isLeak({ client, server }: Attempt): boolean {
  return server !== null && server.project !== client.project;
}

export function verdictOf(request: Request, handovers: readonly Instance[]): Verdict {
  if (request.responder === null) return 'failed';
  if (request.responder.application === request.application) return 'right';
  const isNeighbour = request.host === request.responder.host;
  return isNeighbour && stalenessMs(request, handovers) < GRACE_MS ? 'early' : 'wrong';
}
