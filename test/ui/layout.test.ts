/** The layout of a service map, over any sequence of updates. */
import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { NODE_HEIGHT } from '../../src/ui/page/model/geometry.ts';
import { EMPTY_LAYOUT, type Link, layOut } from '../../src/ui/page/model/layout.ts';

const NODES = ['a', 'b', 'c', 'd', 'constructor', 'etcd1', 'etcd2', 'etcd3'];
const node = fc.constantFrom(...NODES);
const links = fc.array(fc.record({ from: node, to: node }), { maxLength: 14 });
const parse = (text: string): readonly Link[] =>
  text.split(' ').map((link) => {
    const [from = '', to = ''] = link.split('>');
    return { from, to };
  });

test('every linked node has a place of its own, and no line passes through a box', async () => {
  const updates = fc.array(fc.tuple(fc.subarray(NODES), links), { maxLength: 3 });
  const property = fc.property(updates, (steps) => {
    let layout = EMPTY_LAYOUT;
    for (const [nodes, all] of steps) {
      const current = all.filter(({ from, to }) => nodes.includes(from) && nodes.includes(to));
      layout = layOut(nodes, current, layout);
      const { places } = layout;
      const boxesAt = (x: number, y: number): number =>
        [...places.values()].filter(
          (box) => x >= box.x && x < box.x + 100 && y >= box.y && y < box.y + NODE_HEIGHT,
        ).length;
      expect(current.filter(({ from, to }) => !places.has(from) || !places.has(to))).toEqual([]);
      for (const { x, y } of places.values()) expect(boxesAt(x, y)).toBe(1);
      for (const { x, y } of [...layout.links.values()].flatMap(({ lanes }) => lanes))
        expect(boxesAt(x, y)).toBe(0);
    }
  });
  await fc.assert(property);
});

test('no node moves when links end or return, and their order does not matter', async () => {
  const property = fc.property(links, (first) => {
    const before = layOut(NODES, first, EMPTY_LAYOUT);
    expect(layOut(NODES, first, layOut(NODES, [], before)).places).toEqual(before.places);
    expect(layOut(NODES, first.toReversed(), EMPTY_LAYOUT).places).toEqual(before.places);
  });
  await fc.assert(property);
});

test('peers share a column to the right of their client, and a cycle starts at its entry', () => {
  const { places } = layOut(
    NODES,
    parse('d>c c>a a>c a>etcd1 etcd1>etcd2 etcd2>etcd3 etcd3>etcd1'),
    EMPTY_LAYOUT,
  );
  const columns = [...new Set([...places.values()].map(({ x }) => x))].sort((a, b) => a - b);
  const columnOf = (name: string): number => columns.indexOf(places.get(name)?.x ?? -1);
  expect(['d', 'c', 'a', 'etcd1', 'etcd2', 'etcd3'].map(columnOf)).toEqual([0, 1, 2, 3, 3, 3]);
});
