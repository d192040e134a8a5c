/**
 * The eBPF program that records which cgroup sends which query to Docker's embedded DNS server, and the layout of its
 * records. Pure. The program sees every packet that a socket of the host sends, and lets every one pass.
 *
 * A record's key is the query's id, type and a hash of its name, the current period of the clock, and a slot. A sender
 * takes the first free slot by an atomic insert, and no record is ever reused for another sender. So two senders of one
 * query cannot overwrite each other, even on two processors at once. Old periods leave the table by LRU eviction.
 *
 * There are two such tables. A cgroup that has exceeded its quota writes to the second, so that a flood
 * does not evict the records of other containers.
 *
 * Without CAP_PERFMON the verifier is stricter, in ways that differ between kernel releases. To satisfy all of them, the
 * program has no loop, reads the packet only through a helper, and initializes the stack that the helper writes to.
 * It also writes to the stack in whole 64-bit words: some verifiers treat a shorter write to the start of a word as a
 * register spill, and then reject the next write to that word. The 32 bits at SCRATCH are safe as a word's upper half.
 */
import {
  type Code,
  call,
  compute,
  exit,
  jump,
  jumpIf,
  label,
  load,
  set,
  setToAddress,
  setToMap,
  store,
} from '../../../linux/syscalls/ebpf-assembler.ts';

/** The version of the keys and records. Raise it when their meaning changes: an agent inherits only maps of its own version. */
export const LAYOUT = 1;
/** A key's period is the clock in ns, shifted right by this many bits. It changes about every 17 seconds. */
export const PERIOD_BITS = 34;
/**
 * How many senders of the same query get a slot of their own in one period. Later senders all overwrite one extra slot,
 * with this index, which is read as "sender unknown".
 */
export const SENDERS_MAX = 3;
/** The queries of one cgroup that go to the first table in each window of 2^28 ns: about a thousand a second. */
const QUOTA = 256;
const WINDOW_BITS = 28;
/** How far below the root of the hierarchy a container's cgroup may be. */
const CGROUP_LEVELS = 8;

/** Offsets in a key, a record and a counter. The id and the type are in network byte order. */
export const KEY = { id: 0, type: 8, nameHash: 16, period: 24, slot: 32, bytes: 40 } as const;
export const RECORD = { sentAt: 0, cgroup: 8, ancestors: 16, bytes: 16 + 8 * CGROUP_LEVELS } as const;
export const COUNTER = { window: 0, queries: 4, bytes: 8 } as const;
/** The number of counters for QUOTA, a prime. A cgroup uses the counter at its id modulo this number. */
export const QUOTA_COUNTERS = 4093;

const SKB = { protocol: 16, interfaceIndex: 40 };
const IP = { headerWords: 0, protocol: 9, destination: 16 };
const LOOPBACK_INDEX = 1;
/** ETH_P_IP and 127.0.0.11, as a little-endian load reads them. */
const IPV4 = 0x0008;
const DOCKER_DNS = 0x0b00_007f;
const UDP = 17;
const UDP_HEADER_BYTES = 8;
const DNS = { id: 0, flags: 2, name: 12 };
const DNS_RESPONSE = 0x80;
const NAME_BYTES_MAX = 255;
/** The 32-bit FNV-1a hash. A collision gains a sender nothing that sending the same name would not. */
const FNV = { basis: 0x811c_9dc5 | 0, prime: 0x0100_0193 };
const HASH_MASK = 0x7fff_ffff;
const BPF_ANY = 0;
const BPF_NOEXIST = 1;
const PASS = 1;
const BYTES = { u8: 1, u16: 2, u32: 4 };

/** Places on the stack. */
const key = (offset = 0) => ['r10', offset - KEY.bytes] as const;
const record = (offset = 0) => key(offset - RECORD.bytes);
const SCRATCH = record(-4);
const times = (count: number, code: (index: number) => Code): Code =>
  Array.from({ length: count }, (_, index) => code(index));

/** The file descriptors of the program's maps. */
export interface SenderMaps {
  readonly withinQuota: number;
  readonly overQuota: number;
  readonly counters: number;
}

/** The whole program. Throughout, r6 is the packet. */
export function senderProgram(maps: SenderMaps): Code {
  return [
    set('r6', 'r1'),
    findMessage(),
    readQuestion(),
    describeSender(),
    chooseTable(maps),
    insertRecord(),
    label('pass'),
    set('r0', PASS),
    exit,
  ];
}

/** Sets r0 to the number at `offset` from r7 in the packet. A packet that is too short passes unrecorded. */
function read(size: keyof typeof BYTES, offset: number): Code {
  return [
    [set('r1', 'r6'), set('r2', 'r7'), compute('r2', '+=', offset)],
    [setToAddress('r3', SCRATCH), set('r4', BYTES[size]), call('skb_load_bytes')],
    [jumpIf('r0', '!=', 0, 'pass'), load('r0', size, SCRATCH)],
  ];
}

/** Sets r7 to the start of a UDP payload for Docker's DNS server. Docker's NAT rule has changed the port by now. */
function findMessage(): Code {
  return [
    [load('r0', 'u32', ['r6', SKB.interfaceIndex]), jumpIf('r0', '!=', LOOPBACK_INDEX, 'pass')],
    [load('r0', 'u32', ['r6', SKB.protocol]), jumpIf('r0', '!=', IPV4, 'pass')],
    [store(SCRATCH, 'u32', 0), set('r7', 0)],
    [read('u32', IP.destination), jumpIf('r0', '!=', DOCKER_DNS, 'pass')],
    [read('u8', IP.protocol), jumpIf('r0', '!=', UDP, 'pass')],
    [read('u8', IP.headerWords), compute('r0', '&=', 0x0f), compute('r0', '*=', 4)],
    [set('r7', 'r0'), compute('r7', '+=', UDP_HEADER_BYTES)],
  ];
}

/** Fills in the id, name hash and type of the key, as `writeKey` does. */
function readQuestion(): Code {
  return [
    [read('u8', DNS.flags), compute('r0', '&=', DNS_RESPONSE), jumpIf('r0', '!=', 0, 'pass')],
    [read('u16', DNS.id), store(key(KEY.id), 'u64', 'r0')],
    set('r8', FNV.basis),
    times(NAME_BYTES_MAX, () => [
      [read('u8', DNS.name), jumpIf('r0', '==', 0, 'end of name')],
      [compute('r8', '^=', 'r0'), compute('r8', '*=', FNV.prime), compute('r7', '+=', 1)],
    ]),
    jump('pass'),
    label('end of name'),
    [compute('r8', '&=', HASH_MASK), store(key(KEY.nameHash), 'u64', 'r8')],
    [read('u16', DNS.name + 1), store(key(KEY.type), 'u64', 'r0')],
  ];
}

/** Fills in the record and the period of the key. Leaves the window of the quota in r7 and the sender's cgroup in r8. */
function describeSender(): Code {
  return [
    [call('ktime_get_ns'), store(record(RECORD.sentAt), 'u64', 'r0')],
    [set('r7', 'r0'), compute('r7', '>>=', WINDOW_BITS)],
    [compute('r0', '>>=', PERIOD_BITS), store(key(KEY.period), 'u64', 'r0')],
    [set('r1', 'r6'), call('skb_cgroup_id'), set('r8', 'r0'), store(record(RECORD.cgroup), 'u64', 'r8')],
    times(CGROUP_LEVELS, (index) => [
      [set('r1', 'r6'), set('r2', index + 1), call('skb_ancestor_cgroup_id')],
      store(record(RECORD.ancestors + 8 * index), 'u64', 'r0'),
    ]),
  ];
}

/**
 * Counts the query and sets r9 to the table for it. An increment lost in a race only lets a cgroup exceed its quota.
 */
function chooseTable({ withinQuota, overQuota, counters }: SenderMaps): Code {
  return [
    setToMap('r9', overQuota),
    [set('r0', 'r8'), compute('r0', '%=', QUOTA_COUNTERS), store(SCRATCH, 'u32', 'r0')],
    [setToMap('r1', counters), setToAddress('r2', SCRATCH), call('map_lookup_elem')],
    jumpIf('r0', '==', 0, 'table chosen'),
    [load('r1', 'u32', ['r0', COUNTER.window]), jumpIf('r1', '==', 'r7', 'count')],
    [store(['r0', COUNTER.window], 'u32', 'r7'), store(['r0', COUNTER.queries], 'u32', 0)],
    label('count'),
    [load('r1', 'u32', ['r0', COUNTER.queries]), compute('r1', '+=', 1)],
    jumpIf('r1', '>', QUOTA, 'table chosen'),
    [store(['r0', COUNTER.queries], 'u32', 'r1'), setToMap('r9', withinQuota)],
    label('table chosen'),
  ];
}

/** Puts the record into the first free slot, or renews the time of the slot that this sender already has. */
function insertRecord(): Code {
  const tableAndKey = [set('r1', 'r9'), setToAddress('r2', key())];
  const write = (slot: number, flags: number): Code => [
    store(key(KEY.slot), 'u64', slot),
    [tableAndKey, setToAddress('r3', record()), set('r4', flags), call('map_update_elem')],
  ];
  return [
    times(SENDERS_MAX, (slot) => [
      [write(slot, BPF_NOEXIST), jumpIf('r0', '==', 0, 'pass')],
      [tableAndKey, call('map_lookup_elem'), jumpIf('r0', '==', 0, `after slot ${slot}`)],
      [load('r1', 'u64', ['r0', RECORD.cgroup]), jumpIf('r1', '==', 'r8', 'renew')],
      label(`after slot ${slot}`),
    ]),
    [write(SENDERS_MAX, BPF_ANY), jump('pass')],
    label('renew'),
    [load('r1', 'u64', record(RECORD.sentAt)), store(['r0', RECORD.sentAt], 'u64', 'r1')],
  ];
}

/** Writes a query's key, but for period and slot. False if the program would not have recorded the message. */
export function writeKey(query: Buffer, key: Buffer): boolean {
  const limit = Math.min(DNS.name + NAME_BYTES_MAX, query.length - 2);
  let hash: number = FNV.basis;
  let at: number = DNS.name;
  for (; at < limit && query[at] !== 0; at++) hash = Math.imul(hash ^ (query[at] ?? 0), FNV.prime);
  if (at >= limit || (query.readUInt8(DNS.flags) & DNS_RESPONSE) !== 0) return false;
  key.writeUInt16BE(query.readUInt16BE(DNS.id), KEY.id);
  key.writeUInt16BE(query.readUInt16BE(at + 1), KEY.type);
  key.writeUInt32LE(hash & HASH_MASK, KEY.nameHash);
  return true;
}

/** The ids of the cgroups on the way to a record's sender, outermost first, without the root of the hierarchy. */
export function lineageOf(bytes: Buffer): readonly bigint[] {
  const lineage: bigint[] = [];
  for (let at: number = RECORD.ancestors; at < RECORD.bytes; at += 8) {
    const id = bytes.readBigUInt64LE(at);
    if (id === 0n) break;
    lineage.push(id);
  }
  return lineage;
}
