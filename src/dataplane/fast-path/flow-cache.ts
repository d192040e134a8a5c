/** The fast path's eBPF maps and programs in the kernel, and the agent's access to them. */
import { type Cidr, cidrBase, cidrLength, netmask, toCidr } from '../../lib/net/cidr.ts';
import { FAMILIES, type Family, ipToBytes } from '../../lib/net/ip.ts';
import { BpfMap, BpfProgram, type MapDefinition, type Side } from '../../linux/syscalls/ebpf.ts';
import { BpfRing } from '../../linux/syscalls/ebpf-ring.ts';
import { entryProgram, PROGRAM_SLOTS, slotOf } from './entry-program.ts';
import { forwardProgram } from './forward-program.ts';
import {
  ADMISSION,
  CONNECTION,
  CONNECTIONS_MAX,
  DIRECTIONS,
  type Direction,
  INTERFACES_MAX,
  KEY,
  type Maps,
  NEW_CONNECTION_COUNTERS,
  PEER_COUNTERS,
  RANGE,
  RANGES,
  REQUEST,
  SETTINGS,
  WORKSPACE,
} from './layout.ts';
import { learnProgram } from './learn-program.ts';

/** Room for about 18,000 requests. */
const RING_BYTES = 1 << 20;
/** Fills the place of a missing range, where zeros would match every address. */
const UNROUTABLE: Readonly<Record<Family, Cidr>> = { 4: toCidr('0.0.0.0/32'), 6: toCidr('::/64') };

const byNumber = (name: string, type: MapDefinition['type'], entries: number, valueBytes: number) =>
  ({ name, type, keyBytes: 4, valueBytes, entries }) satisfies MapDefinition;
const byConnection = (name: string, valueBytes: number) =>
  ({
    name,
    type: 'lruHash',
    keyBytes: KEY.bytes,
    valueBytes,
    entries: CONNECTIONS_MAX,
  }) satisfies MapDefinition;

/** The programs for the two sides of an interface. */
export type EntryPrograms = Readonly<Record<Side, BpfProgram>>;

/** The constructor and the methods throw BpfError. */
export class FlowCache implements Disposable {
  readonly requests: BpfRing;
  readonly forContainers: EntryPrograms;
  readonly forUplinks: EntryPrograms;
  readonly #opened: Disposable[] = [];
  readonly #settings: BpfMap;
  readonly #workspace: BpfMap;
  readonly #admissions: BpfMap;
  readonly #interfaces: BpfMap;
  readonly #peerPackets: BpfMap;
  readonly #programs: BpfMap;
  readonly #maps: Maps;
  readonly #settingsValue = Buffer.alloc(SETTINGS.bytes);
  #generation = 0;

  constructor() {
    const map = (definition: MapDefinition): BpfMap => this.#own(new BpfMap(definition));
    try {
      this.#settings = map(byNumber('tsfl_settings', 'array', 1, SETTINGS.bytes));
      this.#workspace = map(byNumber('tsfl_workspace', 'perCpuArray', 1, WORKSPACE.bytes));
      this.#admissions = map(byConnection('tsfl_admissions', ADMISSION.bytes));
      this.#interfaces = map(byNumber('tsfl_interfaces', 'hash', INTERFACES_MAX, 4));
      this.#peerPackets = map(byNumber('tsfl_peers', 'perCpuArray', PEER_COUNTERS, 8));
      this.#programs = map(byNumber('tsfl_programs', 'programArray', PROGRAM_SLOTS, 4));
      this.requests = this.#own(new BpfRing('tsfl_requests', RING_BYTES));
      this.#maps = {
        settings: this.#settings.fd,
        workspace: this.#workspace.fd,
        connections: map(byConnection('tsfl_flows', CONNECTION.bytes)).fd,
        admissions: this.#admissions.fd,
        requests: this.requests.fd,
        interfaces: this.#interfaces.fd,
        newConnections: map(byNumber('tsfl_new', 'array', NEW_CONNECTION_COUNTERS, 4)).fd,
        peerPackets: this.#peerPackets.fd,
        programs: this.#programs.fd,
      };
      for (const family of FAMILIES) for (const direction of DIRECTIONS) this.#load(family, direction);
      this.forContainers = {
        ingress: this.#entry('ingress', 'outbound'),
        egress: this.#entry('egress', 'inbound'),
      };
      this.forUplinks = {
        ingress: this.#entry('ingress', 'inbound'),
        egress: this.#entry('egress', 'outbound'),
      };
    } catch (error) {
      this[Symbol.dispose]();
      throw error;
    }
  }

  /** The number of packets between containers of this and other hosts that have taken each path. */
  packets(): { readonly fastPackets: number; readonly ordinaryPackets: number } {
    const count = (offset: number): number =>
      Number(sumOverCpus(this.#workspace, 0, WORKSPACE.bytes, offset));
    return { fastPackets: count(WORKSPACE.fastPackets), ordinaryPackets: count(WORKSPACE.ordinaryPackets) };
  }

  /** The number of packets that the fast path has sent for connections admitted with this counter. */
  peerPackets(counter: number): bigint {
    return sumOverCpus(this.#peerPackets, counter, 8, 0);
  }

  /** Responds to a request from `requests`: the connection may take the fast path. */
  admit(request: Buffer, peerCounter: number): void {
    const admission = Buffer.alloc(ADMISSION.bytes);
    admission.writeBigUInt64LE(request.readBigUInt64LE(REQUEST.requestedAt), ADMISSION.requestedAt);
    admission.writeUInt32LE(peerCounter, ADMISSION.peer);
    this.#admissions.update(request.subarray(REQUEST.key), admission);
  }

  /** Sends the next packet of each direction of each connection through the ordinary path. */
  invalidate(): void {
    this.#generation = (this.#generation + 1) >>> 0;
    this.#settingsValue.writeUInt32LE(this.#generation, SETTINGS.generation);
    this.#settings.update(u32(0), this.#settingsValue);
  }

  /** Sets the ranges within which the programs look at packets. They ignore a family that has none. */
  setRanges(family: Family, ranges: readonly Cidr[]): void {
    for (let index = 0; index < RANGES; index++) {
      const range = ranges[index] ?? UNROUTABLE[family];
      const at = SETTINGS.ranges[family] + index * RANGE.bytes;
      this.#settingsValue.set(ipToBytes(cidrBase(range)).subarray(0, 8), at + RANGE.base);
      this.#settingsValue.set(ipToBytes(netmask(family, cidrLength(range))).subarray(0, 8), at + RANGE.mask);
    }
    this.#settings.update(u32(0), this.#settingsValue);
  }

  /** Lets packets that arrive on an interface be learned. Routing sees them arrive on `routedAs`. */
  addInterface(index: number, routedAs: number): void {
    this.#interfaces.update(u32(index), u32(routedAs));
  }

  removeInterface(index: number): void {
    this.#interfaces.delete(u32(index));
  }

  [Symbol.dispose](): void {
    for (const opened of this.#opened.splice(0)) opened[Symbol.dispose]();
  }

  #load(family: Family, direction: Direction): void {
    const variant = { maps: this.#maps, direction, family };
    const suffix = `${direction === 'outbound' ? 'out' : 'in'}${family}`;
    for (const [side, name, code] of [
      ['ingress', `tsfl_fwd_${suffix}`, forwardProgram(variant)],
      ['egress', `tsfl_learn_${suffix}`, learnProgram(variant)],
    ] as const) {
      using program = new BpfProgram({ name, hook: 'trafficControl', code });
      this.#programs.update(u32(slotOf(side, variant)), u32(program.fd));
    }
  }

  #entry(side: Side, direction: Direction): BpfProgram {
    const code = entryProgram(this.#maps, side, direction);
    return this.#own(new BpfProgram({ name: `tsfl_${side}`, hook: 'trafficControl', code }));
  }

  #own<T extends Disposable>(opened: T): T {
    this.#opened.push(opened);
    return opened;
  }
}

function u32(value: number): Uint8Array {
  return new Uint8Array(Uint32Array.of(value).buffer);
}

/** Adds up the counter at `offset` in each processor's copy of a value. */
function sumOverCpus(map: BpfMap, index: number, valueBytes: number, offset: number): bigint {
  const values = Buffer.alloc(map.valueBytes);
  map.lookup(u32(index), values);
  let sum = 0n;
  for (let at = offset; at < values.length; at += valueBytes) sum += values.readBigUInt64LE(at);
  return sum;
}
