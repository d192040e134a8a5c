/** The turns of the discovery sockets' clients. */
import { expect, test } from 'vitest';
import { takeTurn } from '../../../../src/services/discovery/client-scheduler.ts';

test('other work runs while clients wait for their turns', async () => {
  const order: string[] = [];
  const work = (): void => {
    order.push('client');
    setImmediate(() => order.push('other'));
  };
  await Promise.all([1, 2, 3].map(() => takeTurn({ destroyed: false }).then(work)));
  expect(order).toContain('other');
});
