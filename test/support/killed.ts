/**
 * The tests of an agent that is killed in the middle of a change, for the kernel in memory and the real one. The next start
 * completes the change, and a peer that has a route before and after the change has one at every moment.
 */
import { afterAll, beforeAll, expect, test } from 'vitest';
import { Reconciler } from '../../src/dataplane/kernel/reconciler.ts';
import {
  type DesiredState,
  isWireguard,
  NOTHING_DESIRED,
  type VxlanDevice,
} from '../../src/linux/desired-state.ts';
import type { ActualRoute, ActualState, Kernel, Op, OpFailure } from '../../src/linux/kernel.ts';
import { MAIN_TABLE } from '../../src/linux/ownership.ts';
import { dualStack } from './samples/dual-stack.ts';
import { NODE_ID, opsTo } from './samples/kernel.ts';

export interface KillableHost {
  readonly kernel: Kernel;
  /** Creates a device as a kill between its two messages leaves it: not marked, and down. */
  makeUnmarked(device: VxlanDevice): unknown;
  close?(): void;
}

const usual = dualStack();
const changes: readonly (readonly [what: string, from: DesiredState, to: DesiredState])[] = [
  ['a start', NOTHING_DESIRED, usual],
  ['paths that change', usual, dualStack({ direct: [3, 4], tunnelled: [2, 5] })],
  ['a peer that leaves and one that comes', usual, dualStack({ direct: [2, 6], tunnelled: [3, 7] })],
  ['another address of the host', usual, dualStack({ self: 77 })],
  ['other addresses of the peers', usual, dualStack({ offset: 20 })],
  ['another own subnet', usual, dualStack({ own: 9 })],
  ['a device that must be made anew', usual, dualStack({ port: 4789 })],
  ['the end of all tunnels', usual, dualStack({ tunnelled: [] })],
  ['a removal of everything', usual, NOTHING_DESIRED],
];

export function killedAnywhere(
  before: 'every operation' | 'every kind of operation',
  open: () => KillableHost,
): void {
  let host: KillableHost;
  let apply: Kernel['apply'];

  beforeAll(() => {
    host = open();
    apply = host.kernel.apply.bind(host.kernel);
  });
  afterAll(() => host.close?.());

  /** Brings the kernel to a desired state, and returns what it holds then. */
  async function bring(desired: DesiredState): Promise<unknown> {
    expect(await apply(await opsTo(desired, host.kernel))).toEqual([]);
    return comparable(await host.kernel.read());
  }

  test.each(changes)(
    `%s: the state converges after a kill before ${before}, and after one at the end`,
    async (_, from, to) => {
      const { kernel } = host;
      const empty = await bring(NOTHING_DESIRED);
      const whole = await bring(to);
      const kept = keptRoutes(from, to);
      kernel.apply = async (ops) => {
        const failures: OpFailure[] = [];
        for (const op of ops) {
          failures.push(...(await apply([op])));
          expect((await kernel.read()).routes.map(keyOf)).toEqual(expect.arrayContaining([...kept]));
        }
        return failures;
      };
      const killAfter = async (done: number, unmarked: VxlanDevice | null): Promise<void> => {
        await bring(from);
        await kernel.apply((await opsTo(to, kernel)).slice(0, done));
        if (unmarked !== null) await host.makeUnmarked(unmarked);
        await using restarted = new Reconciler({ kernel, nodeId: NODE_ID });
        restarted.setDesired(to);
        await restarted.sync();
        expect(restarted.problems).toEqual([]);
        expect(comparable(await kernel.read())).toEqual(whole);
      };
      await bring(from);
      const ops: readonly (Op | null)[] = [...(await opsTo(to, kernel)), null];
      for (const [done, next] of ops.entries()) {
        if (before === 'every operation' || next?.kind !== ops[done - 1]?.kind) await killAfter(done, null);
        if (next?.kind === 'device-create' && !isWireguard(next.device)) await killAfter(done, next.device);
      }
      expect(await bring(NOTHING_DESIRED)).toEqual(empty);
    },
  );
}

/** The routes that exist before and after a change, and need no device that is recreated or removed. */
function keptRoutes(from: DesiredState, to: DesiredState): readonly string[] {
  const lasting = (iface: string | null): boolean => {
    const before = from.devices.find(({ name }) => name === iface);
    const after = to.devices.find(({ name }) => name === iface);
    return before?.port === after?.port;
  };
  return from.routes
    .filter(({ table, iface }) => table === MAIN_TABLE && lasting(iface))
    .map(keyOf)
    .filter((key) => to.routes.some((route) => keyOf(route) === key));
}

function keyOf({ table, dst, metric }: Pick<ActualRoute, 'table' | 'dst' | 'metric'>): string {
  return `${table} ${dst} ${metric}`;
}

/** The kernel's state in a fixed order, without the values that differ from run to run. */
function comparable(state: ActualState): unknown {
  const sorted = (entries: readonly object[]): readonly string[] =>
    entries.map((entry) => JSON.stringify({ ...entry, index: 0 })).sort();
  return Object.fromEntries(Object.entries(state).map(([kind, entries]) => [kind, sorted(entries)]));
}
