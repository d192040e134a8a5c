/**
 * Tests that build on the earlier tests of their file. One can be selected by name, with `vitest -t`, and after a failure
 * runner.ts skips the later ones.
 */
import { beforeAll, type RunnerTask } from 'vitest';

declare module 'vitest' {
  interface TaskMeta {
    /** Set on a file or `describe` whose tests are steps. */
    hasSteps?: true;
    /** Set on a test or `describe` that was not run: the id of the earlier one that failed. */
    failedStep?: string;
  }
}

/**
 * Declares that the tests of this file or `describe` are steps, each starting where the one before has ended. That includes
 * the tests of nested `describe`s. If only some are selected, the steps before them run too.
 */
export function testsAreSteps(): void {
  // biome-ignore lint/correctness/noEmptyPattern: vitest requires a pattern for the fixtures
  beforeAll(({}, suite) => {
    suite.meta.hasSteps = true;
    selectEarlierSteps(suite.tasks);
  });
}

/** The failed step that a test or `describe` depends on. Concurrent neighbours do not depend on each other. */
export function failedStepBefore(task: RunnerTask): RunnerTask | undefined {
  const parent = parentOf(task);
  if (parent === undefined || !isStep(task)) return undefined;
  const earlier = parent.tasks.slice(0, parent.tasks.indexOf(task));
  const needed = task.concurrent ? earlier.filter(({ concurrent }) => !concurrent) : earlier;
  return firstFailure(needed);
}

/** The first of these tests that failed, or the first `describe` whose hook did, at any depth. */
export function firstFailure(tasks: readonly RunnerTask[]): RunnerTask | undefined {
  const failed = tasks.find(({ result }) => result?.state === 'fail');
  return failed?.type === 'suite' ? (firstFailure(failed.tasks) ?? failed) : failed;
}

function isStep(task: RunnerTask): boolean {
  const parent = parentOf(task);
  return parent !== undefined && (parent.meta.hasSteps === true || isStep(parent));
}

function parentOf(task: RunnerTask): RunnerTask['suite'] {
  return task === task.file ? undefined : (task.suite ?? task.file);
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
