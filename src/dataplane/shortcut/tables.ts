/** The shortcut's eBPF maps and programs in the kernel, and the agent's access to them. */
import { type Ip, ipFromBytes, ipToBytes } from '../../lib/net/ip.ts';
import { IP_PROTOCOL, reversed, type Tuple } from '../../linux/netlink/conntrack/conntrack.ts';
import { BpfMap, BpfProgram, type MapDefinition } from '../../linux/syscalls/ebpf.ts';
import { type Direction, NS_PER_MS } from '../fast-path/layout.ts';
import type { Entries } from './entries.ts';
import {
  CONNECTIONS_MAX,
  ENDED_MAX,
  KEY,
  LOCAL,
  LOCALS_MAX,
  type Maps,
  PEER,
  PEERS_MAX,
  RECORD,
  REPLICAS_MAX,
  SCRATCH,
  SETTINGS,
  SIGNALS,
  STATE,
} from './layout.ts';
import { shortcutProgram } from './program.ts';

const BATCH = 512;
const FIRST = new Uint8Array(4);
/** The layout of a map that is only a set. */
const NO_VALUE = { bytes: 1, learned: 1 };
const BOTH_FINS = 0x0101;

/** The clock of the programs, in milliseconds. */
export function monotonicMs(): number {
  return Number(process.hrtime.bigint()) / NS_PER_MS;
}

/** A copy of a connection's record. Its addresses are formatted only on demand, because most records are only skimmed. */
export class Recorded {
  readonly key: Buffer;
  readonly value: Buffer;

  constructor(key: Buffer, value: Buffer) {
    this.key = key;
    this.value = value;
  }

  get local(): Ip {
    return ipFromBytes(this.key, KEY.localIp, KEY.localIp + 4);
  }

  get remote(): Ip {
    return ipFromBytes(this.key, KEY.remoteIp, KEY.remoteIp + 4);
  }

  get fromClient(): Tuple {
    const [srcPort, dstPort] = [this.key.readUInt16BE(KEY.localPort), this.key.readUInt16BE(KEY.remotePort)];
    const outbound = { protocol: IP_PROTOCOL.tcp, src: this.local, dst: this.remote, srcPort, dstPort };
    return this.value[RECORD.isInbound] === 1 ? reversed(outbound) : outbound;
  }

  /** A value of STATE. Two FINs that pass at the same moment may leave the record of a closed connection open. */
  get state(): number {
    return this.value.readUInt16LE(RECORD.fins) === BOTH_FINS
      ? STATE.closed
      : this.value.readUInt8(RECORD.state);
  }

  get isHalfClosed(): boolean {
    return this.value.readUInt16LE(RECORD.fins) !== 0;
  }

  get hasLeft(): boolean {
    return this.value[RECORD.hasLeft] === 1;
  }

  /** The time of the last packet, as `monotonicMs` has it. */
  get seenAtMs(): number {
    return Number(this.value.readBigUInt64LE(RECORD.seenAt)) / NS_PER_MS;
  }
}

/** A map by IPv4 address that the agent fills. The part of a value from `learnedAt` on belongs to the programs. */
class AddressMap {
  readonly #map: BpfMap;
  readonly #entriesMax: number;
  readonly #learnedAt: number;
  readonly #entries = new Map<Ip, Buffer>();

  constructor(map: BpfMap, entriesMax: number, learnedAt: number) {
    this.#map = map;
    this.#entriesMax = entriesMax;
    this.#learnedAt = learnedAt;
  }

  get fd(): number {
    return this.#map.fd;
  }

  get entries(): Entries {
    return this.#entries;
  }

  /** The value with what the programs have written; zeros if there is none. */
  read(address: Ip): Buffer {
    const value = Buffer.alloc(this.#map.valueBytes);
    this.#map.lookup(ipToBytes(address), value);
    return value;
  }

  /** Adds or changes an entry. Does nothing if the map is full. */
  put(address: Ip, value: Buffer): void {
    const before = this.#entries.get(address);
    if (before === undefined ? this.#entries.size >= this.#entriesMax : before.equals(value)) return;
    const merged = this.read(address);
    value.copy(merged, 0, 0, this.#learnedAt);
    this.#map.update(ipToBytes(address), merged);
    this.#entries.set(address, value);
  }

  delete(address: Ip): void {
    this.#map.delete(ipToBytes(address));
    this.#entries.delete(address);
  }

  /** Makes a map that is only a set have exactly these addresses. */
  setTo(addresses: Iterable<Ip>): void {
    this.replaceAll(new Map(Array.from(addresses, (address) => [address, Buffer.alloc(1)])));
  }

  replaceAll(entries: Entries): void {
    for (const address of this.#entries.keys()) if (!entries.has(address)) this.delete(address);
    for (const [address, value] of entries) this.put(address, value);
  }
}

/** Loads and owns the maps and programs. The constructor and the methods throw BpfError. */
export class Tables implements Disposable {
  readonly programs: Readonly<Record<Direction, BpfProgram>>;
  readonly locals: AddressMap;
  readonly peers: AddressMap;
  readonly replicas: AddressMap;
  readonly open: BpfMap;
  readonly ended: BpfMap;
  readonly #settings: BpfMap;
  readonly #signals: BpfMap;
  readonly #opened: DisposableStack;

  constructor() {
    using opened = new DisposableStack();
    const map = (
      name: string,
      type: MapDefinition['type'],
      entries: number,
      valueBytes: number,
      keyBytes = 4,
    ): BpfMap => {
      const growth = type === 'hash' && { grows: true as const };
      return opened.use(
        new BpfMap({ name: `tsfl_sc_${name}`, type, entries, keyBytes, valueBytes, ...growth }),
      );
    };
    const byAddress = (
      name: string,
      entries: number,
      layout: Record<'bytes' | 'learned', number>,
    ): AddressMap => new AddressMap(map(name, 'hash', entries, layout.bytes), entries, layout.learned);
    this.#settings = map('lease', 'array', 1, SETTINGS.bytes);
    this.#signals = map('signals', 'array', 1, SIGNALS.bytes);
    this.locals = byAddress('locals', LOCALS_MAX, LOCAL);
    this.peers = byAddress('peers', PEERS_MAX, PEER);
    this.replicas = byAddress('nat', REPLICAS_MAX, NO_VALUE);
    this.open = map('open', 'hash', CONNECTIONS_MAX, RECORD.bytes, KEY.bytes);
    this.ended = map('ended', 'lruHash', ENDED_MAX, RECORD.bytes, KEY.bytes);
    const maps: Maps = {
      settings: this.#settings.fd,
      workspace: map('work', 'perCpuArray', 1, SCRATCH.bytes).fd,
      signals: this.#signals.fd,
      locals: this.locals.fd,
      peers: this.peers.fd,
      replicas: this.replicas.fd,
      open: this.open.fd,
      ended: this.ended.fd,
    };
    const load = (name: string, direction: Direction): BpfProgram =>
      opened.use(new BpfProgram({ name, hook: 'trafficControl', code: shortcutProgram(maps, direction) }));
    this.programs = { outbound: load('tsfl_sc_out', 'outbound'), inbound: load('tsfl_sc_in', 'inbound') };
    this.#opened = opened.move();
  }

  /** Lets the programs forward until a time of `monotonicMs`, and says whether they record new connections. */
  setLease(endMs: number, isOpening: boolean): void {
    const value = Buffer.alloc(SETTINGS.bytes);
    value.writeUInt32LE(Number(isOpening), SETTINGS.isOpening);
    value.writeBigUInt64LE(BigInt(Math.floor(endMs * NS_PER_MS)), SETTINGS.leaseEnd);
    this.#settings.update(FIRST, value);
  }

  /** Whether a connection has left the shortcut since the last call, and when a packet last took it. */
  takeSignals(): { readonly hasLeft: boolean; readonly forwardedAtMs: number } {
    const value = Buffer.alloc(SIGNALS.bytes);
    this.#signals.lookup(FIRST, value);
    const hasLeft = value[SIGNALS.hasLeft] === 1;
    if (hasLeft) this.#signals.update(FIRST, value.fill(0, SIGNALS.hasLeft, SIGNALS.hasLeft + 1));
    return { hasLeft, forwardedAtMs: Number(value.readBigUInt64LE(SIGNALS.forwardedAt)) / NS_PER_MS };
  }

  /** Lists the records of `open` or `ended`. */
  *list(map: BpfMap): Generator<Recorded> {
    for (const { count, ...batch } of map.batches(BATCH)) {
      const [keys, values] = [Buffer.from(batch.keys), Buffer.from(batch.values)];
      const part = (all: Buffer, bytes: number, place: number): Buffer =>
        all.subarray(place * bytes, (place + 1) * bytes);
      for (let place = 0; place < count; place++)
        yield new Recorded(part(keys, KEY.bytes, place), part(values, RECORD.bytes, place));
    }
  }

  [Symbol.dispose](): void {
    this.#opened.dispose();
  }
}
