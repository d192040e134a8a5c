import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { type DesiredState, NOTHING_DESIRED } from '../../../../src/linux/desired-state.ts';
import type { ActualState } from '../../../../src/linux/kernel.ts';
import { aliasOf, isOurRoute } from '../../../../src/linux/ownership.ts';
import { FakeKernel } from '../../../support/fakes/fake-kernel.ts';
import { mac, NODE_ID, opsTo, vxlanDevice } from '../../../support/samples/kernel.ts';
import { desiredState, foreignRoutes } from './arbitraries.ts';

/** Runs one pass, in which every operation must succeed. */
async function pass(desired: DesiredState, kernel: FakeKernel): Promise<void> {
  expect(await kernel.apply(await opsTo(desired, kernel))).toEqual([]);
}

/** What happened to the kernel since we programmed it. */
const damage = fc.record({
  lost: fc.array(fc.nat()),
  deviceDown: fc.boolean(),
  deviceGone: fc.boolean(),
  strangeMac: fc.boolean(),
});
type Damage = typeof damage extends fc.Arbitrary<infer D> ? D : never;
const NO_DAMAGE: Damage = { lost: [], deviceDown: false, deviceGone: false, strangeMac: false };

async function damaged(
  old: DesiredState,
  { lost, deviceDown, deviceGone, strangeMac }: Damage,
  foreign: ActualState['routes'],
): Promise<FakeKernel> {
  const kernel = new FakeKernel();
  kernel.addAddress('eth0', toIp('10.99.1.12'), 32);
  kernel.addAddress('lo', toIp('192.0.2.1'), 32);
  kernel.addVxlan(vxlanDevice({ name: 'vxlan7', vni: 7, port: 4789, mac: mac(7), learning: true }), null);
  await pass(old, kernel);
  const keep = (_: unknown, index: number): boolean => !lost.includes(index);
  if (deviceDown) kernel.setUp('flannel.1', false);
  if (deviceGone) kernel.removeLink('flannel.1');
  if (strangeMac)
    kernel.links = kernel.links.map((link) => (link.name === 'flannel.1' ? { ...link, mac: mac(99) } : link));
  kernel.routes = [
    ...kernel.routes.filter((route, index) => !isOurRoute(route) || keep(route, index)),
    ...foreign,
  ];
  kernel.neighbours = kernel.neighbours.filter(keep);
  kernel.fdb = kernel.fdb.filter(keep);
  return kernel;
}

/** Everything that is not ours, in a form that can be compared. */
function foreignPart(kernel: FakeKernel): unknown {
  return {
    links: kernel.links.filter(({ alias }) => alias !== aliasOf(NODE_ID)),
    routes: kernel.routes.filter((route) => !isOurRoute(route)),
    addresses: kernel.addresses.filter(
      ({ iface, label }) => iface !== 'flannel.1' && label !== 'lo:tsflannel',
    ),
  };
}

/** The kernel's entries in a fixed order. */
function asSets(kernel: FakeKernel): unknown {
  const sorted = (entries: readonly unknown[]): readonly string[] =>
    entries.map((it) => JSON.stringify(it)).sort();
  return [kernel.addresses, kernel.routes, kernel.neighbours, kernel.fdb].map(sorted);
}

const scene = fc.record({ old: desiredState, wanted: desiredState, damage, foreign: foreignRoutes });

describe('one reconciliation', () => {
  test('reaches any desired state from any kernel state, is idempotent, and touches nothing foreign', async () => {
    await fc.assert(
      fc.property(scene, async ({ old, wanted, damage: harm, foreign }) => {
        const kernel = await damaged(old, harm, foreign);
        const before = foreignPart(kernel);
        await pass(wanted, kernel);
        expect(await opsTo(wanted, kernel)).toEqual([]);
        expect(foreignPart(kernel)).toEqual(before);
      }),
      { numRuns: 500 },
    );
  });

  test('gives the same result in any input order', async () => {
    await fc.assert(
      fc.property(
        scene,
        fc.iterator(fc.nat(), { minLength: Number.POSITIVE_INFINITY }),
        async ({ old, wanted, damage: harm, foreign }, random) => {
          const shuffle = <T>(entries: readonly T[]): readonly T[] =>
            entries
              .map((entry) => ({ entry, at: random.next().value ?? expect.unreachable() }))
              .sort((a, b) => a.at - b.at)
              .map(({ entry }) => entry);
          const one = await damaged(old, harm, foreign);
          const other = await damaged(old, harm, foreign);
          other.routes = shuffle(other.routes);
          other.neighbours = shuffle(other.neighbours);
          other.fdb = shuffle(other.fdb);
          other.addresses = shuffle(other.addresses);
          await pass(wanted, one);
          await pass(
            {
              ...wanted,
              routes: shuffle(wanted.routes),
              neighbours: shuffle(wanted.neighbours),
              fdb: shuffle(wanted.fdb),
            },
            other,
          );
          expect(asSets(other)).toEqual(asSets(one));
        },
      ),
    );
  });

  test('never leaves a destination without a route that has one before and after', async () => {
    await fc.assert(
      fc.property(desiredState, desiredState, foreignRoutes, async (old, wanted, foreign) => {
        const kernel = await damaged(old, NO_DAMAGE, foreign);
        const steps = await opsTo(wanted, kernel);
        // A device that must be recreated takes its routes with it for a moment.
        fc.pre(!steps.some(({ kind }) => kind === 'device-create') || old.devices.length === 0);
        const kept = old.routes.filter(({ dst }) => wanted.routes.some((route) => route.dst === dst));
        for (const step of steps) {
          expect(await kernel.apply([step])).toEqual([]);
          for (const { dst, metric } of kept)
            expect(kernel.routes.some((route) => route.dst === dst && route.metric === metric)).toBe(true);
        }
      }),
    );
  });

  test("removes exactly tsflannel's objects when the desired state is empty", async () => {
    await fc.assert(
      fc.property(desiredState, foreignRoutes, async (old, foreign) => {
        const kernel = await damaged(NOTHING_DESIRED, NO_DAMAGE, foreign);
        const before = asSets(kernel);
        await pass(old, kernel);
        await pass(NOTHING_DESIRED, kernel);
        expect(asSets(kernel)).toEqual(before);
        expect(kernel.link('flannel.1')).toBeUndefined();
      }),
    );
  });
});
