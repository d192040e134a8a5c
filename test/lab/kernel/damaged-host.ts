/**
 * A dual stack host whose data plane others damage: a namespace with what is ours and what is not, the loop that keeps
 * it, and somebody who breaks it and waits until it is whole again. For the test that proves it and the bench that
 * says how long it takes; the loop runs in this process, so the times are its own.
 */
import { delta } from '../../../src/kernel/delta.ts';
import { plan } from '../../../src/kernel/plan.ts';
import { Reconciler } from '../../../src/kernel/reconciler.ts';
import { NetlinkKernel } from '../../../src/netlink/kernel.ts';
import { dualStack, NODE_ID } from '../../support/dual-stack.ts';
import { inNamespace } from '../../support/in-namespace.ts';
import type { Namespace } from '../namespace.ts';
import { type Damage, EXTERNAL, FOREIGN_ROUTES } from './damages.ts';

const desired = dualStack({ peers: { 2: 'direct', 3: 'vxlan', 4: 'direct', 5: 'vxlan' } });
const DEADLINE_MS = 20_000;

export class DamagedHost implements AsyncDisposable {
  readonly reconciler: Reconciler;
  onPass: () => void = () => undefined;
  readonly #host: Namespace;
  readonly #kernel: NetlinkKernel;
  /** Somebody else. */
  readonly #other: NetlinkKernel;

  private constructor(host: Namespace) {
    this.#host = host;
    this.#kernel = inNamespace(host.netns, () => NetlinkKernel.open());
    this.#other = inNamespace(host.netns, () => NetlinkKernel.open());
    this.reconciler = new Reconciler({
      kernel: this.#kernel,
      nodeId: NODE_ID,
      onPass: () => this.onPass(),
    });
  }

  /** Resolves when all that is desired is there. */
  static async on(host: Namespace): Promise<DamagedHost> {
    // No address that comes by itself, a moment later.
    await host.sysctl('net.ipv6.conf.default.addr_gen_mode', 1);
    await host.configure([
      'link set lo up',
      'link add other0 type veth peer name other1',
      'link set other0 up',
      'link set other1 up',
      'link add eth0 type veth peer name peer0',
      ...EXTERNAL,
      ...FOREIGN_ROUTES,
      'link add vxlan7 type vxlan id 7 dstport 4789 local 10.99.1.11',
      'address add 10.5.99.0/32 dev lo',
      'rule add fwmark 0x77 table 77',
      'rule add fwmark 0x10000000/0x30000000 table 77 priority 6473',
      'route add blackhole 10.5.0.0/16 table 77',
    ]);
    const damaged = new DamagedHost(host);
    damaged.reconciler.setDesired(desired);
    await damaged.reconciler.sync();
    return damaged;
  }

  /** What a pass would do now. */
  async difference(): Promise<readonly unknown[]> {
    return plan(delta(desired, await this.#other.read(), NODE_ID), NODE_ID);
  }

  /** Resolves after the first pass that leaves nothing to do, in milliseconds since the damage was done or, of a
   *  command, begun. */
  async damagedAndBack({ what, ops, commands }: Damage): Promise<number> {
    const { repaired } = this.reconciler.stats;
    const broken = ops?.(desired, await this.#other.read());
    if (broken !== undefined && (await this.#other.apply(broken)).length > 0)
      throw new Error(`${what}: that could not be done`);
    const startedAt = performance.now();
    for (const line of commands ?? []) await this.#host.ip(line);
    await this.#isBack(repaired);
    return performance.now() - startedAt;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.reconciler.close();
    this.#kernel.close();
    this.#other.close();
  }

  /** Resolves after a pass that put something back and left nothing to do. */
  #isBack(before: number): Promise<void> {
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => {
        const { repaired, problems } = this.reconciler.stats;
        reject(new Error(`${repaired - before} things were put back, and then ${JSON.stringify(problems)}`));
      }, DEADLINE_MS);
      this.onPass = () => {
        if (this.reconciler.stats.repaired === before) return;
        this.difference().then((left) => {
          if (left.length > 0) return;
          clearTimeout(timer);
          resolve();
        }, reject);
      };
      this.onPass();
    });
  }
}
