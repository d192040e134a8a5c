import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { FlushFilter } from '../../../../src/dataplane/networks/flush-filter.ts';
import type { Link } from '../../../../src/lib/net/link.ts';
import type { Outcome } from '../../../../src/linux/firewall/outcome.ts';

const LINKS = [
  { index: 3, name: 'docker0' },
  { index: 4, name: 'tsfl-00000000a1' },
] as Link[];

let drops: number;
let attached: readonly number[];
let filter: FlushFilter;

beforeEach(() => {
  vi.useFakeTimers({ toFake: ['performance', 'setTimeout', 'clearTimeout'] });
  drops = 0;
  attached = [];
  const open = () => ({
    drops: () => drops,
    attachTo: async (indexes: readonly number[]) => {
      attached = indexes;
    },
    close: async () => {
      attached = [];
    },
  });
  filter = new FlushFilter(
    { interfaces: async () => ({ links: LINKS, addresses: [] }) },
    open,
    () => undefined,
  );
});
afterEach(async () => {
  await filter.remove();
  vi.useRealTimers();
});

/** Runs a pass of the firewall after this pause. */
async function pass(pauseMs: number, outcome: Outcome = 'unchanged', hasTable = true): Promise<void> {
  await vi.advanceTimersByTimeAsync(pauseMs);
  filter.beforePass();
  await filter.afterPass(outcome, hasTable);
}

test("waits for this agent's own table, because that of an older release does not stamp", async () => {
  await pass(0, 'unchanged', false);
  expect(attached).toEqual([]);
  await pass(0, 'updated');
  expect(attached).toEqual([4]);
});

test.each<[string, () => Promise<void>, () => Promise<void>]>([
  ['before a repair', async () => undefined, () => pass(0, 'repaired')],
  [
    'before the kernel has reported the flush',
    async () => undefined,
    () => pass(0).then(() => pass(100, 'repaired')),
  ],
  ['that waited for ARP until after the repair', () => pass(0, 'repaired'), () => pass(2_000)],
  ['while the table cannot be written', async () => undefined, () => pass(0, 'unchanged', false)],
])('stays on after the drop of a packet %s', async (_, before, after) => {
  await pass(0, 'updated');
  await before();
  drops += 1;
  await after();
  for (const pauseMs of [5_000, 5_000]) await pass(pauseMs);
  expect([attached, filter.problems]).toEqual([[4], []]);
});

test('turns off permanently after a drop that no change of the rules explains', async () => {
  await pass(0, 'updated');
  drops += 1;
  await pass(0);
  await pass(500);
  await pass(5_000, 'repaired');
  expect(attached).toEqual([]);
  expect(filter.problems).toMatchObject([{ code: 'named-networks-open-in-flush' }]);
});
