/**
 * Hosts whose reconciler runs in this process, on the kernel of a namespace. Tests and the benchmark damage them and wait
 * for the repair.
 */
import { EventEmitter, on } from 'node:events';
import { Reconciler } from '../../../src/dataplane/kernel/reconciler.ts';
import { deadline } from '../../../src/lib/async/deadline.ts';
import { type DesiredState, NOTHING_DESIRED } from '../../../src/linux/desired-state.ts';
import type { Op } from '../../../src/linux/kernel.ts';
import type { NetlinkKernel } from '../../../src/linux/netlink/routing/kernel.ts';
import { dualStack } from '../samples/dual-stack.ts';
import { NODE_ID, opsTo } from '../samples/kernel.ts';
import { type Damage, FOREIGN_ROUTES } from './kernel-damages.ts';
import { kernelOf, loneHost } from './kernel-hosts.ts';
import type { Namespace } from './namespace.ts';

const DEADLINE_MS = 20_000;

export class ReconciledHost implements AsyncDisposable {
  readonly host: Namespace;
  readonly kernel: NetlinkKernel;
  readonly reconciler: Reconciler;
  /** The sockets of another program. The reconciler receives no events for what its own sockets do. */
  protected readonly other: NetlinkKernel;
  protected desired: DesiredState = NOTHING_DESIRED;
  readonly #nodeId: string;
  readonly #passes = new EventEmitter();

  constructor(host: Namespace, nodeId: string) {
    this.host = host;
    this.kernel = kernelOf(host);
    this.other = kernelOf(host);
    this.#nodeId = nodeId;
    this.reconciler = new Reconciler({
      kernel: this.kernel,
      nodeId,
      onPass: () => this.#passes.emit('pass'),
    });
  }

  /** The codes of the reconciler's problems, without `contested`: a test that does one damage after another causes that. */
  get problems(): readonly string[] {
    return this.reconciler.problems.map(({ code }) => code).filter((code) => code !== 'contested');
  }

  async apply(desired: DesiredState): Promise<void> {
    this.desired = desired;
    this.reconciler.setDesired(desired);
    await this.reconciler.sync();
  }

  /** The operations that a pass would apply now. */
  difference(): Promise<readonly Op[]> {
    return opsTo(this.desired, this.other, this.#nodeId);
  }

  /** Does damage, and resolves after the first pass by which something was repaired and nothing is left to do. */
  async repairedAfter(damage: () => unknown): Promise<void> {
    const before = this.reconciler.stats.repaired;
    const passes = on(this.#passes, 'pass', { signal: deadline(DEADLINE_MS) });
    await damage();
    try {
      for await (const _ of passes)
        if (this.reconciler.stats.repaired > before && (await this.difference()).length === 0) return;
    } catch (cause) {
      throw new Error(`not repaired: ${JSON.stringify(this.reconciler.stats)}`, { cause });
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.reconciler.close();
    this.kernel.close();
    this.other.close();
  }
}

/** A dual stack host with every kind of tsflannel entry, and foreign entries that resemble them. */
export class DamagedHost extends ReconciledHost {
  /** Resolves when the kernel holds the desired state. */
  static async on(host: Namespace): Promise<DamagedHost> {
    await loneHost(host, [
      'link add other0 type veth peer name other1',
      'link set other0 up',
      'link set other1 up',
      ...FOREIGN_ROUTES,
      'link add vxlan7 type vxlan id 7 dstport 4789 local 10.99.1.11',
      'address add 10.5.99.0/32 dev lo',
      'rule add fwmark 0x77 table 77',
      'rule add fwmark 0x10000000/0x30000000 table 77 priority 6473',
      'route add blackhole 10.5.0.0/16 table 77',
    ]);
    const damaged = new DamagedHost(host, NODE_ID);
    await damaged.apply(dualStack());
    return damaged;
  }

  /** Resolves to the milliseconds until the repair: from the end of the operations, or from the start of the commands. */
  async damagedAndBack({ what, ops, commands = [] }: Damage): Promise<number> {
    let startedAtMs = 0;
    await this.repairedAfter(async () => {
      const failures = ops ? await this.other.apply(ops(this.desired, await this.other.read())) : [];
      if (failures.length > 0) throw new Error(`${what}: that could not be done`);
      startedAtMs = performance.now();
      for (const line of commands) await this.host.ip(line);
    });
    return performance.now() - startedAtMs;
  }
}
