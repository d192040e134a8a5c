/** The layout of a service map, over any sequence of updates. */
import fc from 'fast-check';
import { expect, test } from 'vitest';
import { EMPTY_LAYOUT, type Link, layOut } from '../../../src/ui/page/model/layout.ts';

const NODES = [...'abcdefgh'];
const node = fc.constantFrom(...NODES);
const links = fc.array(fc.record({ from: node, to: node }), { maxLength: 14 });
const parse = (text: string): readonly Link[] =>
  text.split(' ').map(([from = '', to = '']) => ({ from, to }));

test('every linked node has a cell of its own, and a link leads right unless it closes a cycle', () => {
  const updates = fc.array(fc.tuple(fc.subarray(NODES), links), { maxLength: 5 });
  const property = fc.property(updates, (steps) => {
    let layout = EMPTY_LAYOUT;
    for (const [nodes, all] of steps) {
      const current = all.filter(({ from, to }) => from !== to && nodes.includes(from) && nodes.includes(to));
      layout = layOut(nodes, current, layout);
      const { cells, order } = layout;
      expect(new Set([...cells.values()].map(({ column, row }) => `${column} ${row}`)).size).toBe(cells.size);
      expect(current.filter(({ from, to }) => !cells.has(from) || !cells.has(to))).toEqual([]);
      for (const { from, to } of order)
        expect(cells.get(from)?.column).toBeLessThan(cells.get(to)?.column ?? 0);
    }
  });
  fc.assert(property, { seed: 1 });
});

test('no node moves when links end, return, or lead to a new server', () => {
  const property = fc.property(links, node, (first, client) => {
    const before = layOut(NODES, first, EMPTY_LAYOUT);
    fc.pre(before.cells.has(client));
    const quiet = layOut(NODES, [], before);
    const after = layOut([...NODES, 'new'], [{ from: client, to: 'new' }, ...first.toReversed()], quiet);
    expect([...after.cells].filter(([name]) => name !== 'new')).toEqual([...before.cells]);
  });
  fc.assert(property, { seed: 1 });
});

test('links that need not cross do not', () => {
  const { cells } = layOut(NODES, parse('af be cd'), EMPTY_LAYOUT);
  const rows = (names: string) => [...names].map((name) => cells.get(name)?.row);
  expect(rows('abc')).toEqual(rows('fed'));
});
