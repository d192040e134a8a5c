/**
 * Works out the cluster time after agents were stopped. Within one boot the kernel's uptime measures the downtime. Across
 * a reboot only the wall clock can tell, and it may be wrong, so its estimate is used only if no voter has a measured
 * time. Pure.
 */
import { DOWNTIME_MS_MAX } from '../../config/limits.ts';
import { integer, nullable, type ObjectOf, openObject, text } from '../../lib/text/strict-json.ts';
import type { CLOCK_READING } from '../rpc/rpc.ts';
import { addTime, type ClusterTime, toClusterTime } from '../state/leases/lease.ts';
import type { SnapshotFile } from '../state/snapshot-file.ts';
import type { ClusterState } from '../state/state.ts';

/** A host's knowledge of the present cluster time. */
export type ClockReading = ObjectOf<typeof CLOCK_READING>;

/** The reading of a host that knows nothing but the timestamps in its log. */
export const NO_READING: ClockReading = { time: toClusterTime(0), basis: 'minimum' };

export const HOST_CLOCKS = {
  /** Unix time. */
  wallMs: integer(Number.MIN_SAFE_INTEGER),
  /** The kernel's boot id and uptime; null if they are not known. */
  boot: nullable(openObject({ id: text(/^.{1,64}$/), uptimeMs: integer(0) })),
};
export type HostClocks = ObjectOf<typeof HOST_CLOCKS>;

/** A past cluster time, and what the clocks of a host showed at that moment. */
export interface Checkpoint extends HostClocks {
  readonly time: ClusterTime;
}

/** The present cluster time according to a checkpoint and the clocks of this host. */
export function readingSince(then: Checkpoint, now: HostClocks): ClockReading {
  if (then.boot !== null && then.boot.id === now.boot?.id && now.boot.uptimeMs >= then.boot.uptimeMs)
    return { time: addTime(then.time, now.boot.uptimeMs - then.boot.uptimeMs), basis: 'measured' };
  const downtimeMs = now.wallMs - then.wallMs;
  return downtimeMs >= 0 && downtimeMs <= DOWNTIME_MS_MAX
    ? { time: addTime(then.time, downtimeMs), basis: 'estimated' }
    : { time: then.time, basis: 'minimum' };
}

export function checkpointOf({ state, savedAt }: SnapshotFile): Checkpoint {
  return { time: state.time, wallMs: Date.parse(savedAt), boot: null };
}

/**
 * The most trustworthy of the voters' readings. Among estimates that is the earliest, so that one wall clock that is
 * ahead cannot shorten the lifetime of a token.
 */
export function bestReading(readings: readonly ClockReading[]): ClockReading {
  const sorted = readings.toSorted((a, b) => a.time - b.time);
  return (
    sorted.findLast(({ basis }) => basis === 'measured') ??
    sorted.find(({ basis }) => basis === 'estimated') ??
    sorted.at(-1) ??
    NO_READING
  );
}

/** Advances a recovered state to the present. Leases keep their remaining lifetime, because nobody could renew them. */
export function afterDowntime(state: ClusterState, now: ClusterTime): ClusterState {
  const downtimeMs = Math.max(0, now - state.time);
  const leases = [...state.leases].map(
    ([key, lease]) => [key, { ...lease, expiresAt: addTime(lease.expiresAt, downtimeMs) }] as const,
  );
  return { ...state, time: addTime(state.time, downtimeMs), leases: new Map(leases) };
}
