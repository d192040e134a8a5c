/** Ethernet addresses as lower-case text with colons. Pure. Only this file may cast to `Mac`. */
import type { Brand } from './brand.ts';
import { type Ip, ipFromBytes } from './ip.ts';

export type Mac = Brand<string, 'Mac'>;
export const MAC_BYTES = 6;
/** The two hex digits of each byte. A table, because every pass over the firewall converts the MACs of all peers. */
const HEX = Array.from({ length: 256 }, (_, byte) => byte.toString(16).padStart(2, '0'));

export function parseMac(text: string): Mac | undefined {
  return /^([0-9a-f]{2}:){5}[0-9a-f]{2}$/i.test(text) ? (text.toLowerCase() as Mac) : undefined;
}

/** The MAC in the bytes from `start` to `end`. Throws a RangeError unless that range has 6 bytes. */
export function macFromBytes(bytes: Uint8Array, start = 0, end: number = bytes.length): Mac {
  if (end - start !== MAC_BYTES) throw new RangeError(`not a MAC address: ${end - start} bytes`);
  const hex = (place: number): string | undefined => HEX[bytes[start + place] ?? 0];
  return [hex(0), hex(1), hex(2), hex(3), hex(4), hex(5)].join(':') as Mac;
}

export function macToBytes(mac: Mac): Uint8Array {
  return new Uint8Array(MAC_BYTES).map((_, i) => Number.parseInt(mac.slice(3 * i, 3 * i + 2), 16));
}

/** Whether a device can have this MAC; false for zero, broadcast and multicast addresses. */
export function isUnicastMac(mac: Mac): boolean {
  const bytes = macToBytes(mac);
  return bytes.some((byte) => byte !== 0) && ((bytes[0] ?? 0) & 1) === 0;
}

/**
 * Creates a MAC from the first 6 bytes of `seed`: unicast and locally administered, like those of the kernel's
 * eth_random_addr.
 */
export function localMac(seed: Uint8Array): Mac {
  const bytes = Uint8Array.from(seed.subarray(0, MAC_BYTES));
  bytes[0] = ((bytes[0] ?? 0) & 0xfe) | 0x02;
  return macFromBytes(bytes);
}

/** The link-local IPv6 address that belongs to a MAC (RFC 4291, appendix A). */
export function linkLocalOf(mac: Mac): Ip {
  const [a = 0, b = 0, c = 0, d = 0, e = 0, f = 0] = macToBytes(mac);
  return ipFromBytes(Uint8Array.of(0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 0x02, b, c, 0xff, 0xfe, d, e, f));
}
