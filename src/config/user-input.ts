/**
 * Parses what users write: text files, misspelt words, numbers, addresses (`IP`, `IP:PORT`, `[IPv6]:PORT`, lists of
 * these), durations (`10s`, `1h30m`) and points in time (`2026-11-24`).
 */
import { type Ip, ipFamily, parseIp } from '../lib/net/ip.ts';
import { DEFAULT_PORT, DNS_NAME_PATTERN, PORT_MAX } from './limits.ts';

/** Reads a text file of a user: UTF-8, or UTF-16 with a byte-order mark, which editors and shells of Windows write. */
export function decodeText(bytes: Uint8Array): string {
  const [first, second] = bytes;
  const isBigEndian = first === 0xfe && second === 0xff;
  const isUtf16 = isBigEndian || (first === 0xff && second === 0xfe);
  return new TextDecoder(isUtf16 ? (isBigEndian ? 'utf-16be' : 'utf-16le') : 'utf-8').decode(bytes);
}

export interface Address {
  readonly ip: Ip;
  /** The port; null if none was written, which means the default port. */
  readonly port: number | null;
}

/**
 * Parses an address with or without a port. An IPv6 address needs brackets if it has a port. `2001:db8::1:6473` is
 * refused although it is a valid address: its last group is most likely meant as the default port, 6473.
 */
export function parseAddress(text: string): Address | undefined {
  const bare = parseIp(text);
  if (bare !== undefined)
    return ipFamily(bare) === 6 && text.endsWith(`:${DEFAULT_PORT}`) ? undefined : { ip: bare, port: null };
  const match = /^(?:\[([^\]]{1,64})\]|([^:[\]]{1,64}))(?::(\d{1,5}))?$/.exec(text);
  const ip = parseIp(match?.[1] ?? match?.[2] ?? '');
  if (match === null || ip === undefined) return undefined;
  if ((ipFamily(ip) === 6) !== (match[1] !== undefined)) return undefined;
  if (match[3] === undefined) return { ip, port: null };
  const port = parsePort(match[3]);
  return port === undefined ? undefined : { ip, port };
}

/**
 * Splits a list at its commas, with optional spaces and a trailing comma. Any other empty item stays, and so is rejected:
 * it is probably an unset variable.
 */
export function listItems(text: string): readonly string[] {
  return text
    .replace(/,\s*$/, '')
    .split(',')
    .map((item) => item.trim());
}

/** Parses a comma-separated list with optional spaces. Undefined if it is empty or an address is invalid. */
export function parseAddressList(text: string): readonly Address[] | undefined {
  const addresses = listItems(text).map((item) => parseAddress(item));
  return addresses.every((address) => address !== undefined) ? addresses : undefined;
}

/** A member to connect to, as the user has named it. */
export type Contact = Address | { readonly name: string; readonly port: number | null };

/** Parses an address, `NAME` or `NAME:PORT`. */
export function parseContact(text: string): Contact | undefined {
  const [name = '', ...ports] = text.split(':');
  if (ports.length > 1 || !DNS_NAME_PATTERN.test(name)) return parseAddress(text);
  const port = ports[0] === undefined ? null : parsePort(ports[0]);
  return port === undefined ? undefined : { name, port };
}

/** The endpoint of a host that the user has named, with or without a port. */
export function endpointOf(contact: Contact): { readonly host: string; readonly port: number } {
  return { host: 'ip' in contact ? contact.ip : contact.name, port: contact.port ?? DEFAULT_PORT };
}

/** Writes `IP:PORT` or `[IPv6]:PORT`. */
export function formatAddress(host: string, port: number): string {
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`;
}

/** The word that was most likely meant by a misspelt one; undefined if none is close. */
export function closestWord<const T extends string>(written: string, words: readonly T[]): T | undefined {
  const text = lettersOf(written.slice(0, 64));
  const near = words
    .map((word) => ({ word, edits: editsBetween(text, lettersOf(word)) }))
    .filter(({ word, edits }) => edits <= (text.length < 6 ? 1 : 2) || isPrefix(text, lettersOf(word)));
  return near.sort((a, b) => a.edits - b.edits)[0]?.word;
}

/** Normalises a word, so that `SubnetLen`, `subnet_len` and `subnet-len` are one word. */
function lettersOf(word: string): string {
  return word.toLowerCase().replace(/[^\p{L}\d]/gu, '');
}

/** Whether one word begins with the other, such as `SubnetLength` and `SubnetLen`. Both need at least five letters. */
function isPrefix(a: string, b: string): boolean {
  return Math.min(a.length, b.length) >= 5 && (a.startsWith(b) || b.startsWith(a));
}

/**
 * The edit distance: the number of letters to add, drop, replace or swap with the next one in order to get from `a` to
 * `b`.
 */
function editsBetween(a: string, b: string): number {
  const rows = [Array.from({ length: b.length + 1 }, (_, j) => j)];
  const at = (i: number, j: number): number => rows[i]?.[j] ?? Number.POSITIVE_INFINITY;
  for (let i = 1; i <= a.length; i++) {
    const row = [i];
    rows.push(row);
    for (let j = 1; j <= b.length; j++) {
      const isSwapped = a[i - 1] === b[j - 2] && a[i - 2] === b[j - 1];
      const replaced = at(i - 1, j - 1) + (a[i - 1] === b[j - 1] ? 0 : 1);
      const swapped = isSwapped ? at(i - 2, j - 2) + 1 : Number.POSITIVE_INFINITY;
      row.push(Math.min(at(i - 1, j) + 1, at(i, j - 1) + 1, replaced, swapped));
    }
  }
  return at(a.length, b.length);
}

/** Parses a port from 1 to 65535. */
function parsePort(text: string): number | undefined {
  const port = parseInteger(text);
  return port === undefined || port < 1 || port > PORT_MAX ? undefined : port;
}

/** Parses a decimal number without sign and leading zeros. */
export function parseInteger(text: string): number | undefined {
  return /^(0|[1-9]\d{0,14})$/.test(text) ? Number(text) : undefined;
}

const UNIT_MS: Readonly<Record<string, number>> = {
  ms: 1,
  s: 1_000,
  m: 60_000,
  h: 3_600_000,
  d: 86_400_000,
};

/**
 * Parses a duration in Go's notation, extended by days, to milliseconds: `10s`, `1h30m`, `1.5h`, `500ms`, `7d`. A
 * number without unit is accepted only if it is 0.
 */
export function parseDuration(text: string): number | undefined {
  if (text === '0') return 0;
  if (!/^(\d{1,9}(\.\d{1,9})?(ms|s|m|h|d)){1,8}$/.test(text)) return undefined;
  let ms = 0;
  for (const [, amount, unit] of text.matchAll(/([\d.]+)(ms|s|m|h|d)/g))
    ms += Number(amount) * (UNIT_MS[unit ?? ''] ?? Number.NaN);
  const rounded = Math.round(ms);
  return Number.isSafeInteger(rounded) ? rounded : undefined;
}

/**
 * Parses a point in time to milliseconds since 1970: ISO 8601 with a date (`2026-11-24`, `2026-11-24T10:00:00Z`), or a
 * duration before now (`2h`).
 */
export function parseMoment(text: string): number | undefined {
  const agoMs = parseDuration(text);
  if (agoMs !== undefined) return Date.now() - agoMs;
  if (!/^\d{4}-\d\d-\d\d([T ]\d\d:\d\d(:\d\d(\.\d{1,3})?)?(Z|[+-]\d\d:\d\d)?)?$/.test(text)) return undefined;
  const [ms, day] = [Date.parse(text), text.slice(0, 10)];
  // Date.parse takes February 31 for a day in March.
  return Number.isNaN(ms) || !new Date(day).toISOString().startsWith(day) ? undefined : ms;
}
