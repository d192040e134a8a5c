/**
 * An eBPF filter on the egress side of interfaces, which drops the forwarded IPv4 packets that no firewall rule has stamped
 * (see `STAMP`).
 *
 * The filter ends with this process, even after `kill -9`. The kernel then removes a tcx link. Before Linux 6.6 the program
 * is a tc filter, which stays; but it drops through a program array, which the kernel empties.
 */
import { STAMP } from './firewall/marks.ts';
import { KernelError } from './kernel.ts';
import { QDISCS } from './netlink/devices/traffic-control.ts';
import { NetlinkHandle } from './netlink/handle.ts';
import { BpfError, BpfMap, BpfProgram, hasTcx } from './syscalls/ebpf.ts';
import {
  type Code,
  call,
  compute,
  exit,
  jumpIf,
  label,
  load,
  set,
  setToMap,
  setToMapValue,
  store,
} from './syscalls/ebpf-assembler.ts';
import { ETHER_TYPE, SKB, TC_VERDICT } from './syscalls/tc-context.ts';
import { hasFilter, removeFilters, setFilters } from './tc-filters.ts';

const ONLY_KEY = new Uint8Array(4);

/** Loads and owns the filter. The constructor and the methods throw a BpfError or a KernelError. */
export class StampFilter {
  readonly #opened = new DisposableStack();
  readonly #counter: BpfMap;
  readonly #program: BpfProgram;
  readonly #netlink: NetlinkHandle;
  readonly #hasTcx: typeof hasTcx;
  /** The tcx link of each interface that has the filter; null for a tc filter. */
  readonly #attached = new Map<number, AsyncDisposable | null>();

  constructor(supportsTcx: typeof hasTcx = hasTcx) {
    const single = { keyBytes: ONLY_KEY.length, valueBytes: 4, entries: 1 };
    try {
      this.#counter = this.#opened.use(new BpfMap({ name: 'tsfl_drops', type: 'array', ...single }));
      const slot = this.#opened.use(new BpfMap({ name: 'tsfl_dropper', type: 'programArray', ...single }));
      const hook = 'trafficControl';
      using dropper = new BpfProgram({ name: 'tsfl_drop', hook, code: countAndDrop(this.#counter.fd) });
      slot.update(ONLY_KEY, new Uint8Array(Uint32Array.of(dropper.fd).buffer));
      this.#program = this.#opened.use(
        new BpfProgram({ name: 'tsfl_stamp', hook, code: checkStamp(slot.fd) }),
      );
      this.#netlink = new NetlinkHandle();
    } catch (error) {
      this.#opened.dispose();
      throw error;
    }
    this.#hasTcx = supportsTcx;
  }

  /** A number that changes when a packet is dropped. */
  drops(): number {
    const value = Buffer.alloc(this.#counter.valueBytes);
    this.#counter.lookup(ONLY_KEY, value);
    return value.readUInt32LE();
  }

  /** Keeps the filter on exactly these interfaces. If the kernel refuses one, the others still get it. */
  async attachTo(indexes: readonly number[]): Promise<void> {
    for (const index of this.#attached.keys()) if (!indexes.includes(index)) await this.#detach(index);
    let refusal: unknown = null;
    for (const index of indexes) {
      try {
        await this.#attach(index);
      } catch (error) {
        if (!(error instanceof KernelError || error instanceof BpfError)) throw error;
        if (error.code !== 'ENODEV') refusal ??= error;
      }
    }
    if (refusal !== null) throw refusal;
  }

  async close(): Promise<void> {
    // Unload first, so that a tc filter that cannot be removed drops nothing.
    this.#opened.dispose();
    try {
      await this.attachTo([]);
    } finally {
      this.#netlink.close();
    }
  }

  async #attach(index: number): Promise<void> {
    if (this.#attached.get(index)) return;
    if (this.#hasTcx(index)) {
      this.#attached.set(index, await this.#program.attachToInterface(index, 'egress'));
      return;
    }
    // Unlike a link, a tc filter can be deleted by another program.
    if (this.#attached.has(index) && (await hasFilter(this.#netlink, index, 'egress'))) return;
    const qdiscs = await this.#netlink.list(QDISCS);
    const hasClsact = qdiscs.some((qdisc) => qdisc.index === index && qdisc.kind === 'clsact');
    await setFilters(this.#netlink, index, { egress: this.#program }, hasClsact);
    this.#attached.set(index, null);
  }

  async #detach(index: number): Promise<void> {
    const link = this.#attached.get(index);
    this.#attached.delete(index);
    await (link ? link[Symbol.asyncDispose]() : removeFilters(this.#netlink, index));
  }
}

/** Calls the program in the array `slot` for a packet without the stamp. The host's own packets have no ingress interface. */
function checkStamp(slot: number): Code {
  return [
    [load('r0', 'u32', ['r1', SKB.priority]), jumpIf('r0', '>=', STAMP, 'pass')],
    [load('r0', 'u32', ['r1', SKB.ingressIndex]), jumpIf('r0', '==', 0, 'pass')],
    [load('r0', 'u32', ['r1', SKB.protocol]), jumpIf('r0', '!=', ETHER_TYPE[4], 'pass')],
    [setToMap('r2', slot), set('r3', 0), call('tail_call')],
    [label('pass'), set('r0', TC_VERDICT.none), exit],
  ];
}

function countAndDrop(counter: number): Code {
  return [
    [setToMapValue('r2', counter), load('r0', 'u32', ['r2', 0]), compute('r0', '+=', 1)],
    [store(['r2', 0], 'u32', 'r0'), set('r0', TC_VERDICT.drop), exit],
  ];
}
