/**
 * Reads the nftables sets that record dropped packets and refused connections; see drop-record.ts and
 * refusal-record.ts.
 */

import { type Ip, ipFromBytes } from '../../../lib/net/ip.ts';
import { IP_PROTOCOL } from '../../../linux/netlink/conntrack/conntrack.ts';
import type { ExpiringElement, SetName } from '../../../linux/netlink/firewall/nftables.ts';
import type { System } from '../../../linux/system.ts';
import { DROP_MINUTES, DROP_SETS, DROPS_MAX, HELD_SET, UNSERVED_SET } from '../rules/common/drop-record.ts';
import { ISOLATION_TABLE } from '../rules/networks/bridge-filter.ts';
import { REFUSAL_SET } from '../rules/networks/refusal-record.ts';
import { EGRESS_TABLE } from '../rules/restricted/egress.ts';
import { RESTRICTION_TABLE } from '../rules/restricted/restriction-tables.ts';

export type SetReader = Pick<System, 'readExpiringElements'>;

export interface Drop {
  readonly src: Ip;
  readonly dst: Ip;
  readonly protocol: number;
  /** The destination port; 0 for ICMP. */
  readonly port: number;
  /** The destination before NAT; left out if NAT did not change it. */
  readonly published?: { readonly address: Ip; readonly port: number };
  readonly packets: number;
  /** The time since the last packet. */
  readonly ageSeconds: number;
}

/** The offsets within the key of a record. Each part is padded to four bytes. */
const KEY_AT = { src: 0, dst: 4, protocol: 8, port: 12 } as const;
const REFUSAL_KEY_AT = { client: 0, server: 4, port: 8, originalAddress: 12, originalPort: 16 } as const;

/** Reads the recorded drops; none on a host without named networks. Throws a NetlinkError. */
export function readDrops(system: SetReader): {
  readonly drops: readonly Drop[];
  readonly isComplete: boolean;
} {
  const sets = [ISOLATION_TABLE, RESTRICTION_TABLE, EGRESS_TABLE].flatMap((table) => {
    // A table has both sets or neither.
    const withPort = system.readExpiringElements({ family: 'ip', table, set: DROP_SETS.withPort });
    if (withPort === null) return [];
    return [dropsOf(withPort), readRecord(system, { family: 'ip', table, set: DROP_SETS.icmp })];
  });
  return { drops: sets.flat(), isComplete: sets.every((set) => set.length < DROPS_MAX) };
}

/** The packets that were refused because their service has no replica. Throws a NetlinkError. */
export function readUnserved(system: SetReader): readonly Drop[] {
  return readRecord(system, { family: 'ip', table: 'tsflannel-services', set: UNSERVED_SET });
}

/**
 * The packets that were dropped because their service has replicas only on unreachable hosts. Throws a
 * NetlinkError.
 */
export function readHeld(system: SetReader): readonly Drop[] {
  return readRecord(system, { family: 'ip', table: 'tsflannel-services', set: HELD_SET });
}

/** The TCP connections that servers have refused in the last minute. Throws a NetlinkError. */
export function readRefusals(system: SetReader): readonly Drop[] {
  const elements =
    system.readExpiringElements({ family: 'ip', table: ISOLATION_TABLE, set: REFUSAL_SET }) ?? [];
  return elements.map(({ key, packets, expiresMs }) => {
    const addressAt = (at: number): Ip => ipFromBytes(key, at, at + 4);
    const dst = addressAt(REFUSAL_KEY_AT.server);
    const published = {
      address: addressAt(REFUSAL_KEY_AT.originalAddress),
      port: key.readUInt16BE(REFUSAL_KEY_AT.originalPort),
    };
    return {
      src: addressAt(REFUSAL_KEY_AT.client),
      dst,
      protocol: IP_PROTOCOL.tcp,
      port: key.readUInt16BE(REFUSAL_KEY_AT.port),
      ...(published.address !== dst && { published }),
      packets,
      ageSeconds: ageOf(expiresMs, DROP_MINUTES * 60_000),
    };
  });
}

function ageOf(expiresMs: number, timeoutMs: number): number {
  return Math.max(0, Math.floor((timeoutMs - expiresMs) / 1_000));
}

/** Reads the drops that one set has recorded. `timeoutMs` is the set's timeout. Throws a NetlinkError. */
export function readRecord(system: SetReader, name: SetName, timeoutMs?: number): readonly Drop[] {
  return dropsOf(system.readExpiringElements(name) ?? [], timeoutMs);
}

function dropsOf(
  elements: readonly ExpiringElement[],
  timeoutMs: number = DROP_MINUTES * 60_000,
): readonly Drop[] {
  return elements.map(({ key, packets, expiresMs }) => ({
    src: ipFromBytes(key, KEY_AT.src, KEY_AT.dst),
    dst: ipFromBytes(key, KEY_AT.dst, KEY_AT.protocol),
    protocol: key[KEY_AT.protocol] ?? IP_PROTOCOL.icmp,
    port: key.length > KEY_AT.port ? key.readUInt16BE(KEY_AT.port) : 0,
    packets,
    ageSeconds: ageOf(expiresMs, timeoutMs),
  }));
}
