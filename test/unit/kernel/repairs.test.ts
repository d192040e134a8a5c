import { expect, test } from 'vitest';
import { Repairs } from '../../../src/kernel/repairs.ts';

test('repairs are counted, and an entry is contested after five repairs within a minute', () => {
  const repairs = new Repairs();
  for (let i = 0; i < 4; i++)
    repairs.record(
      [
        { kind: 'route-add', entry: 'a' },
        { kind: 'fdb-add', entry: `once ${i}` },
      ],
      i * 1_000,
    );
  expect([repairs.total, repairs.contested(4_000)]).toEqual([8, []]);
  repairs.record([{ kind: 'route-add', entry: 'a' }], 5_000);
  expect(repairs.contested(5_000)).toEqual(['a']);
  expect(repairs.contested(61_000)).toEqual([]);
});
