/** Lets a test that builds on earlier tests of its file be selected by name, with `vitest -t`. */
import { beforeAll, type RunnerTask } from 'vitest';

/**
 * Declares that the tests of this file or `describe` are steps, each starting where the one before has ended. If only some
 * are selected, the steps before them run too. A run without a filter is not affected.
 */
export function testsAreSteps(): void {
  // biome-ignore lint/correctness/noEmptyPattern: vitest requires a pattern for the fixtures
  beforeAll(({}, suite) => selectEarlierSteps(suite.tasks));
}

function selectEarlierSteps(tasks: readonly RunnerTask[]): void {
  const last = tasks.findLast(({ mode }) => mode === 'run');
  if (last === undefined) return;
  for (const task of tasks.slice(0, tasks.indexOf(last))) select(task);
  if (last.type === 'suite') selectEarlierSteps(last.tasks);
}

function select(task: RunnerTask): void {
  task.mode = 'run';
  if (task.type === 'suite') task.tasks.forEach(select);
}
