/**
 * Reads DNS queries and writes responses (RFC 1035). Pure. A query may come from any program in a container. Anything but a
 * plain query for one name reads as null, and is left to the resolver that was asked.
 */

import { DNS_TTL_SECONDS, DOMAIN } from '../../../config/domain.ts';
import { type Ip, ipFamily, ipFromBytes, ipToBytes, toIp } from '../../../lib/net/ip.ts';
import { isInDomain } from '../../catalog/name-grammar.ts';

export const DNS_PORT = 53;
export const TYPE = { a: 1, soa: 6, ptr: 12, mx: 15, aaaa: 28, opt: 41 } as const;
const RCODE = { noError: 0, serverFailure: 2, noSuchName: 3 } as const;
const CLASS_IN = 1;
/** The EDNS option of a DNS cookie, and its largest size (RFC 7873). */
const COOKIE = { code: 10, bytesMax: 40 } as const;
const HEADER_BYTES = 12;
const LABEL_BYTES_MAX = 63;
/** The lower-case character of each byte that a label may have: printable ASCII, but for the dot. */
const LABEL_CHARACTERS: readonly (string | null)[] = Array.from({ length: 256 }, (_, byte) => {
  const character = String.fromCharCode(byte);
  return /[!-\-/-~]/.test(character) ? character.toLowerCase() : null;
});
/** A record's type, class, TTL and length of data. */
const RECORD_FIELDS_BYTES = 10;
const NAME_BYTES_MAX = 255;
/** The size of a response that every client accepts, and the most that we send to one that accepts more. */
const RESPONSE_BYTES = { min: 512, max: 4_096 } as const;
/** The EDNS record of our responses before its options, with a UDP payload size of 1232 bytes. */
const OPT_RECORD: Buffer = Buffer.from([0, 0, TYPE.opt, 0x04, 0xd0, 0, 0, 0, 0, 0, 0]);
/** A compression pointer to the name in the question, which directly follows the header. */
const QUESTION_NAME = 0xc000 | HEADER_BYTES;
const POINTER_BYTES = 2;
const NOTHING: Buffer = Buffer.alloc(0);
const RESPONSE = 0x80;
const OPCODE_AND_KIND = 0xf8;
const AUTHORITATIVE = 0x04;
const RECURSION_DESIRED = 0x01;
const RECURSION_AVAILABLE = 0x80;
/** How long clients may cache the address of a service, which does not change. */
const STABLE_TTL_SECONDS = 300;
/** How long clients may cache a negative response. It is short, because containers come and go. */
const NEGATIVE_TTL_SECONDS = 1;
const DOMAIN_SOA = soaRecord(DOMAIN);
const ROOT_SOA = soaRecord('');

export interface Question {
  /** The queried name, in lower case, without the dot at the end. */
  readonly name: string;
  readonly type: number;
  /** Where the question ends in the message. */
  readonly end: number;
  /** The size of response that the query's EDNS record accepts; null if it has none. */
  readonly ednsBytes: number | null;
}

/** Parses a query; null unless it has exactly one question, of class IN, whose name is printable ASCII. */
export function readQuestion(message: Buffer): Question | null {
  if (message.length < HEADER_BYTES || message.readUInt16BE(4) !== 1) return null;
  if ((message.readUInt8(2) & OPCODE_AND_KIND) !== 0 || message.readUInt32BE(6) !== 0) return null;
  let name = '';
  let at = HEADER_BYTES;
  for (;;) {
    const length = message[at];
    // A length byte above 63 starts a compression pointer, which a question never has.
    if (length === undefined || length > LABEL_BYTES_MAX) return null;
    at += 1 + length;
    if (at > message.length || at - HEADER_BYTES > NAME_BYTES_MAX) return null;
    if (length === 0) break;
    if (name !== '') name += '.';
    for (let place = at - length; place < at; place++) {
      const character = LABEL_CHARACTERS[message[place] ?? 0];
      if (!character) return null;
      name += character;
    }
  }
  const end = at + 4;
  if (end > message.length || message.readUInt16BE(at + 2) !== CLASS_IN) return null;
  const hasEdns =
    message.length >= end + OPT_RECORD.length &&
    message[end] === 0 &&
    message.readUInt16BE(end + 1) === TYPE.opt;
  return {
    name,
    type: message.readUInt16BE(at),
    end,
    ednsBytes: hasEdns ? message.readUInt16BE(end + 3) : null,
  };
}

/** What is known of the queried name. A name without records of the wanted type gets an empty response. */
export type Answer =
  | { readonly kind: 'addresses'; readonly addresses: readonly Ip[]; readonly isStable?: true }
  | { readonly kind: 'name'; readonly name: string }
  | { readonly kind: 'no such name' }
  /** The name exists, but cannot be used now. The response is SERVFAIL, which clients do not cache. */
  | { readonly kind: 'failure' };

/**
 * Encodes a response, with as many addresses as the client accepts, in their order. It is never marked as truncated,
 * because the client would retry by TCP, which reaches its configured resolver and not the agent.
 */
export function writeAnswer(query: Buffer, question: Question, answer: Answer): Buffer {
  const { ednsBytes, end, type, name } = question;
  const opt = ednsBytes === null ? NOTHING : optRecord(query, end);
  const bytesMax = Math.min(Math.max(ednsBytes ?? 0, RESPONSE_BYTES.min), RESPONSE_BYTES.max);
  let length = end + opt.length;
  const records: Uint8Array[] = [];
  for (const data of recordData(type, answer)) {
    const recordBytes = POINTER_BYTES + RECORD_FIELDS_BYTES + data.length;
    if (length + recordBytes > bytesMax) break;
    length += recordBytes;
    records.push(data);
  }
  const authority = records.length === 0 && answer.kind !== 'failure' ? soaAbove(name) : NOTHING;

  const response = Buffer.allocUnsafe(length + authority.length);
  // Copy the question byte for byte, because some clients check that its upper and lower case are unchanged.
  for (let at = 0; at < end; at++) response[at] = query[at] ?? 0;
  response[2] = RESPONSE | AUTHORITATIVE | (query.readUInt8(2) & RECURSION_DESIRED);
  response[3] = RECURSION_AVAILABLE | rcodeOf(answer);
  response.writeUInt16BE(records.length, 6);
  response.writeUInt16BE(authority === NOTHING ? 0 : 1, 8);
  response.writeUInt16BE(opt === NOTHING ? 0 : 1, 10);
  const ttlSeconds = 'isStable' in answer ? STABLE_TTL_SECONDS : DNS_TTL_SECONDS;
  let at = end;
  for (const data of records) {
    at = response.writeUInt16BE(QUESTION_NAME, at);
    at = writeRecord(response, at, type, ttlSeconds, data);
  }
  response.set(authority, at);
  response.set(opt, at + authority.length);
  return response;
}

function soaAbove(name: string): Buffer {
  return isInDomain(name) ? DOMAIN_SOA : ROOT_SOA;
}

/**
 * The EDNS record of a response. It repeats the cookie of the query's record, which begins at `start`, because a client
 * that has had a cookie from its resolver discards responses without one. No server cookie is invented, because the
 * client would then expect one from its resolver.
 */
function optRecord(query: Buffer, start: number): Buffer {
  const optionsAt = start + OPT_RECORD.length;
  const options = query.subarray(optionsAt, optionsAt + query.readUInt16BE(optionsAt - 2));
  for (let at = 0; at + 4 <= options.length; at += 4 + options.readUInt16BE(at + 2)) {
    const option = options.subarray(at, at + 4 + options.readUInt16BE(at + 2));
    const isWhole = option.length === 4 + option.readUInt16BE(2);
    if (option.readUInt16BE(0) === COOKIE.code && isWhole && option.length <= 4 + COOKIE.bytesMax)
      return Buffer.concat([OPT_RECORD.subarray(0, -1), Buffer.of(option.length), option]);
  }
  return OPT_RECORD;
}

function rcodeOf({ kind }: Answer): number {
  if (kind === 'failure') return RCODE.serverFailure;
  return kind === 'no such name' ? RCODE.noSuchName : RCODE.noError;
}

function recordData(type: number, answer: Answer): readonly Uint8Array[] {
  if (answer.kind === 'addresses' && (type === TYPE.a || type === TYPE.aaaa)) {
    const family = type === TYPE.a ? 4 : 6;
    return answer.addresses.filter((ip) => ipFamily(ip) === family).map(ipToBytes);
  }
  return answer.kind === 'name' && type === TYPE.ptr ? [nameBytes(answer.name)] : [];
}

/** The record that tells a client how long to cache a negative response (RFC 2308). Its owner must be a parent of the name. */
function soaRecord(owner: string): Buffer {
  const numbers = Buffer.alloc(20);
  // Serial, refresh, retry, expiry, and the TTL of negative responses.
  for (const [place, value] of [1, 3_600, 600, 86_400, NEGATIVE_TTL_SECONDS].entries())
    numbers.writeUInt32BE(value, 4 * place);
  const data = Buffer.concat([nameBytes(DOMAIN), nameBytes(`nobody.${DOMAIN}`), numbers]);
  const rest = Buffer.alloc(RECORD_FIELDS_BYTES + data.length);
  writeRecord(rest, 0, TYPE.soa, NEGATIVE_TTL_SECONDS, data);
  return Buffer.concat([nameBytes(owner), rest]);
}

/** Writes the part of a record after its owner's name, and returns where that ends. */
function writeRecord(target: Buffer, at: number, type: number, ttlSeconds: number, data: Uint8Array): number {
  target.writeUInt16BE(type, at);
  target.writeUInt16BE(CLASS_IN, at + 2);
  target.writeUInt32BE(ttlSeconds, at + 4);
  target.writeUInt16BE(data.length, at + 8);
  target.set(data, at + RECORD_FIELDS_BYTES);
  return at + RECORD_FIELDS_BYTES + data.length;
}

/** A name as it is sent: each label after its length, and a zero. */
export function nameBytes(name: string): Buffer {
  const labels = name.split('.').filter((label) => label !== '');
  return Buffer.from(
    `${labels.map((label) => String.fromCharCode(label.length) + label).join('')}\0`,
    'latin1',
  );
}

/** Encodes a query for the IPv4 addresses of a name. `id` has two bytes. */
export function writeQuery(id: Buffer, name: string): Buffer {
  const recursionAndOneQuestion = Buffer.of(RECURSION_DESIRED, 0, 0, 1, 0, 0, 0, 0, 0, 0);
  const typeAndClass = Buffer.of(0, TYPE.a, 0, CLASS_IN);
  return Buffer.concat([id, recursionAndOneQuestion, nameBytes(name), typeAndClass]);
}

export function isResponseTo(query: Buffer, message: Buffer): boolean {
  return (
    message.length >= HEADER_BYTES && query.length >= 2 && message.readUInt16BE(0) === query.readUInt16BE(0)
  );
}

/** Whether a response says that the name exists, if only with records of other types. */
export function saysNameExists(response: Buffer): boolean {
  return (response.readUInt8(3) & 0x0f) === RCODE.noError;
}

export function deniesName(response: Buffer): boolean {
  return (response.readUInt8(3) & 0x0f) === RCODE.noSuchName;
}

export function hasRecords(response: Buffer): boolean {
  return saysNameExists(response) && response.readUInt16BE(6) > 0;
}

/** The name of the reverse lookup of an address. */
export function reverseName(ip: Ip): string {
  if (ipFamily(ip) === 4) return `${ip.split('.').reverse().join('.')}.in-addr.arpa`;
  return `${[...Buffer.from(ipToBytes(ip)).toString('hex')].reverse().join('.')}.ip6.arpa`;
}

/** The address that the name of a reverse lookup stands for; null for any other name. */
export function reverseAddress(name: string): Ip | null {
  const [, four] = /^((?:\d{1,3}\.){4})in-addr\.arpa$/.exec(name) ?? [];
  if (four !== undefined) {
    const bytes = four.split('.').slice(0, 4).reverse().map(Number);
    return bytes.every((byte) => byte <= 255) ? toIp(bytes.join('.')) : null;
  }
  const [, six] = /^((?:[0-9a-f]\.){32})ip6\.arpa$/.exec(name) ?? [];
  if (six === undefined) return null;
  return ipFromBytes(Buffer.from(six.split('.').reverse().join(''), 'hex'));
}
