/** How often a node patches its Node while another program undoes each patch. The timers are faked. */
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from 'vitest';
import { parseNode } from '../../../../src/agent/kubernetes/node-object.ts';
import { NodePatcher, type PatchGoal } from '../../../../src/agent/kubernetes/node-patcher.ts';

// Fake timers do not reach node:timers/promises.
vi.mock('node:timers/promises', () => ({
  setTimeout: (ms: number) => new Promise((resolve) => setTimeout(resolve, ms)),
}));

const PREFIX = 'flannel.alpha.coreos.com/';
const goal: PatchGoal = {
  node: parseNode({ metadata: { name: 'own' } }, PREFIX),
  annotations: { 'public-ip': '192.0.2.1' },
  isNetworkUp: false,
};

beforeEach(() => {
  vi.useFakeTimers();
  vi.spyOn(Math, 'random').mockReturnValue(1); // no jitter
});
afterEach(() => {
  vi.useRealTimers();
  vi.restoreAllMocks();
});

/** Starts a patcher. The returned function undoes a number of its patches, and resolves with the pause after each. */
function startPatcher(): (undone: number) => Promise<number[]> {
  const patch = vi.fn();
  const patcher = new NodePatcher({ patch }, PREFIX, vi.fn());
  onTestFinished(() => patcher.close());
  return async (undone) => {
    const timesMs: number[] = [];
    patch.mockImplementation(async () => {
      timesMs.push(performance.now());
      if (timesMs.length <= undone) queueMicrotask(() => patcher.setGoal(goal));
    });
    patcher.setGoal(goal);
    await vi.runAllTimersAsync();
    return timesMs.slice(1).map((ms, index) => ms - (timesMs[index] ?? 0));
  };
}

test('the pause between successful patches doubles up to ten seconds', async () => {
  const undoPatches = startPatcher();
  expect(await undoPatches(9)).toEqual([100, 200, 400, 800, 1_600, 3_200, 6_400, 10_000, 10_000]);
});

test('the pause is short again after 15 seconds without a patch', async () => {
  const undoPatches = startPatcher();
  await undoPatches(5);
  await vi.advanceTimersByTimeAsync(15_000);
  expect(await undoPatches(2)).toEqual([100, 200]);
});
