/**
 * Reads DNS queries and writes their answers (RFC 1035) from the names of the container network. Pure. A query may come from
 * any program in a container. Anything but a plain query for one name reads as null, and is left to the resolver that was
 * asked.
 */
import { type Ip, ipFamily, ipToBytes } from '../net/ip.ts';
import { fullNameOf, lookUpName, type NamedHost, reverseAddress } from './names.ts';

const TYPE = { a: 1, ptr: 12, aaaa: 28 } as const;
const TYPE_OPT = 41;
const CLASS_IN = 1;
const HEADER_BYTES = 12;
const LABEL_BYTES_MAX = 63;
const NAME_BYTES_MAX = 255;
/** The longest answer that every client accepts by UDP. One that fits is never retried by TCP, which we do not serve. */
const ANSWER_BYTES_MAX = 512;
/** The EDNS OPT record for our answers: no options, and a UDP payload size of 1232 bytes. */
const OPT_RECORD: Buffer = Buffer.from([0, 0, TYPE_OPT, 0x04, 0xd0, 0, 0, 0, 0, 0, 0]);
/** A DNS compression pointer to the name in the question, which directly follows the header. */
const QUESTION_NAME = 0xc000 | HEADER_BYTES;
const RECORD_HEADER_BYTES = 12;
const NXDOMAIN = 3;
const RESPONSE = 0x80;
const OPCODE_AND_KIND = 0xf8;
const AUTHORITATIVE = 0x04;
const RECURSION_DESIRED = 0x01;
const RECURSION_AVAILABLE = 0x80;

/** The TTL of our records. It is short, because containers come and go. */
const TTL_SECONDS = 5;

export interface Question {
  /** The queried name, in lower case, without the dot at the end. */
  readonly name: string;
  readonly type: number;
  /** Where the question ends in the message. */
  readonly end: number;
  /** True if the query has an EDNS record. Then the answer needs one, too. */
  readonly hasEdns: boolean;
}

/** Parses a query; null unless it has exactly one question, of class IN, whose name is printable ASCII. */
export function readQuestion(message: Buffer): Question | null {
  if (message.length < HEADER_BYTES || message.readUInt16BE(4) !== 1) return null;
  if ((message.readUInt8(2) & OPCODE_AND_KIND) !== 0 || message.readUInt32BE(6) !== 0) return null;
  const labels: string[] = [];
  let at = HEADER_BYTES;
  for (;;) {
    const length = message[at];
    // A length byte above 63 starts a compression pointer, which a question never has.
    if (length === undefined || length > LABEL_BYTES_MAX) return null;
    at += 1 + length;
    if (at > message.length || at - HEADER_BYTES > NAME_BYTES_MAX) return null;
    if (length === 0) break;
    const label = message.toString('latin1', at - length, at);
    if (!/^[!-\-/-~]+$/.test(label)) return null;
    labels.push(label);
  }
  const end = at + 4;
  if (end > message.length || message.readUInt16BE(at + 2) !== CLASS_IN) return null;
  return {
    name: labels.join('.').toLowerCase(),
    type: message.readUInt16BE(at),
    end,
    hasEdns: isOpt(message, end),
  };
}

function isOpt(message: Buffer, at: number): boolean {
  return (
    message.length >= at + OPT_RECORD.length && message[at] === 0 && message.readUInt16BE(at + 1) === TYPE_OPT
  );
}

/** What is known of the name that was asked for. A name without records of the wanted type has an empty answer. */
export type Answer =
  | { readonly kind: 'addresses'; readonly addresses: readonly Ip[] }
  | { readonly kind: 'name'; readonly name: string }
  | { readonly kind: 'no such name' };

/** Encodes the answer, with as many addresses as fit, in their order. */
export function writeAnswer(query: Buffer, question: Question, answer: Answer): Buffer {
  const opt = question.hasEdns ? OPT_RECORD : Buffer.alloc(0);
  const records: Buffer[] = [];
  let length = question.end + opt.length;
  for (const data of recordData(question.type, answer)) {
    const record = Buffer.alloc(RECORD_HEADER_BYTES + data.length);
    record.writeUInt16BE(QUESTION_NAME, 0);
    record.writeUInt16BE(question.type, 2);
    record.writeUInt16BE(CLASS_IN, 4);
    record.writeUInt32BE(TTL_SECONDS, 6);
    record.writeUInt16BE(data.length, 10);
    record.set(data, RECORD_HEADER_BYTES);
    length += record.length;
    if (length > ANSWER_BYTES_MAX) break;
    records.push(record);
  }
  // Copy the question byte for byte, because some clients check that its upper and lower case are unchanged.
  const head = Buffer.from(query.subarray(0, question.end));
  const noSuchName = answer.kind === 'no such name' ? NXDOMAIN : 0;
  head.writeUInt8(RESPONSE | AUTHORITATIVE | (head.readUInt8(2) & RECURSION_DESIRED), 2);
  head.writeUInt8(RECURSION_AVAILABLE | noSuchName, 3);
  head.writeUInt16BE(records.length, 6);
  head.writeUInt16BE(0, 8);
  head.writeUInt16BE(opt.length === 0 ? 0 : 1, 10);
  return Buffer.concat([head, ...records, opt]);
}

function recordData(type: number, answer: Answer): readonly Uint8Array[] {
  if (answer.kind === 'addresses' && (type === TYPE.a || type === TYPE.aaaa)) {
    const family = type === TYPE.a ? 4 : 6;
    return answer.addresses.filter((ip) => ipFamily(ip) === family).map(ipToBytes);
  }
  return answer.kind === 'name' && type === TYPE.ptr ? [nameBytes(answer.name)] : [];
}

function nameBytes(name: string): Uint8Array {
  const labels = name.split('.').map((label) => Buffer.from(label, 'latin1'));
  return Buffer.concat([...labels.flatMap((label) => [Buffer.of(label.length), label]), Buffer.of(0)]);
}

/** Encodes a query for the IPv4 addresses of a name that `readQuestion` has accepted. `id` has two bytes. */
export function writeQuery(id: Buffer, name: string): Buffer {
  const recursionAndOneQuestion = Buffer.of(RECURSION_DESIRED, 0, 0, 1, 0, 0, 0, 0, 0, 0);
  const typeAndClass = Buffer.of(0, TYPE.a, 0, CLASS_IN);
  return Buffer.concat([id, recursionAndOneQuestion, nameBytes(name), typeAndClass]);
}

/** Whether a message answers the query with NOERROR: the name exists, if only with records of other types. */
export function saysNameExists(answer: Buffer, query: Buffer): boolean {
  return (
    answer.length >= HEADER_BYTES &&
    answer.readUInt16BE(0) === query.readUInt16BE(0) &&
    (answer.readUInt8(3) & 0x0f) === 0
  );
}

export interface Reply {
  readonly message: Buffer;
  /** The name to look up in the public DNS before `message` may be sent; null if the name cannot be public. */
  readonly publicName: string | null;
}

/** The reply to a DNS query; null if it is not about our names. This host must be the first of `hosts`. */
export function replyTo(hosts: readonly NamedHost[], query: Buffer): Reply | null {
  const question = readQuestion(query);
  if (question === null) return null;
  const ip = question.type === TYPE.ptr ? reverseAddress(question.name) : null;
  const name = ip && fullNameOf(hosts, ip);
  if (name !== null)
    return { message: writeAnswer(query, question, { kind: 'name', name }), publicName: null };
  const meaning = lookUpName(hosts, question.name);
  if (meaning === null) return null;
  const { addresses, mayBePublic } = meaning;
  const answer: Answer = addresses.length === 0 ? { kind: 'no such name' } : { kind: 'addresses', addresses };
  return { message: writeAnswer(query, question, answer), publicName: mayBePublic ? question.name : null };
}
