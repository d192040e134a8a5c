import { expect, test } from 'vitest';
import { currentSupervisor, type Supervisor, supervise } from '../../../../src/lib/async/supervisor.ts';

function fail(): never {
  throw new Error('broken');
}

test('a supervisor whose handler throws does not adopt what is created later', () => {
  expect(() => supervise({ onFailure: fail, workers: [] }, fail)).toThrow('broken');
  expect(currentSupervisor()).toBeNull();
});

test('a supervisor stays in charge after an exception in an unsupervised call', () => {
  const outer: Supervisor = { onFailure: fail, workers: [] };
  let afterwards: Supervisor | null = null;
  supervise(outer, () => {
    expect(() => supervise(null, fail)).toThrow('broken');
    afterwards = currentSupervisor();
  });
  expect(afterwards).toBe(outer);
});
