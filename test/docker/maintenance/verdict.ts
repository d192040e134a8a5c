/** Decides whether a request reached the wrong application, and whether that breaks a promise. Pure. */
import type { Exemption } from './history.ts';
import type { Attempt, Instance, Request } from './records.ts';

/** A request that starts this long after an address has changed hands must not reach the new holder. */
export const GRACE_MS = 3_000;

/** The other application has responded in the last three: within `GRACE_MS`, under an exemption, or else. */
export type Verdict = 'right' | 'failed' | 'early' | 'exempt' | 'wrong';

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

export function exemptionOf(request: Request, exemptions: readonly Exemption[]): Exemption | undefined {
  return exemptions.find(
    ({ startMs, endMs, covers }) => startMs <= request.startMs && request.startMs <= endMs && covers(request),
  );
}

/** Whether a connection has crossed into another project. No grace period or exemption excuses that. */
export function isLeak({ client, server }: Attempt): boolean {
  return server !== null && server.project !== client.project;
}

export function verdictOf(
  request: Request,
  handovers: readonly Instance[],
  exemptions: readonly Exemption[],
): Verdict {
  if (request.responder === null) return 'failed';
  if (request.responder.application === request.application) return 'right';
  if (exemptionOf(request, exemptions) !== undefined) return 'exempt';
  return stalenessMs(request, handovers) < GRACE_MS ? 'early' : 'wrong';
}
