/** The fast path's part of `status --json`. */
import { array, looseObject, number, string } from '../lib/text/strict-json.ts';

export const fastPathStatus = looseObject({
  /** The packets between containers of this and other hosts since the fast path was turned on, by the path they took. */
  fastPackets: number,
  ordinaryPackets: number,
  /** The uplinks and the containers' veths that the fast path serves. */
  interfaces: array(string),
  /**
   * The interfaces that the fast path skips, such as those that shape traffic. If a bridge is listed, all its
   * containers are skipped.
   */
  skipped: array(looseObject({ name: string, reason: string })),
});
export type FastPathStatus = ReturnType<typeof fastPathStatus>;
