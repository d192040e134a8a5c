/** Runs the tests of a file. It skips the steps after a failed one, before any of their hooks can wait or fail. */
import { type RunnerTask, type RunnerTestSuite, TestRunner } from 'vitest';
import { failedStepBefore } from '../steps.ts';

// Vitest takes a runner from the default export of its file.
// biome-ignore lint/style/noDefaultExport: see above
export default class StepRunner extends TestRunner {
  override onBeforeRunSuite(suite: RunnerTestSuite): Promise<void> {
    skipAfterFailedStep(suite);
    return super.onBeforeRunSuite(suite);
  }

  override onBeforeRunTask(test: RunnerTask): Promise<void> {
    skipAfterFailedStep(test);
    return super.onBeforeRunTask(test);
  }

  /** Vitest would drop the errors of a test that also calls `skip`, such as those of `expect.soft` or of a hook. */
  override async onAfterRetryTask(...args: Parameters<TestRunner['onAfterRetryTask']>): Promise<void> {
    await super.onAfterRetryTask(...args);
    const [{ result }] = args;
    if (result?.errors?.length) Object.assign(result, { state: 'fail', pending: false });
  }
}

function skipAfterFailedStep(task: RunnerTask): void {
  const failed = task.mode === 'run' ? failedStepBefore(task) : undefined;
  if (failed === undefined) return;
  task.mode = 'skip';
  task.meta.failedStep = failed.id;
  // Reporters print the note, as they do that of `skip(note)`. Vitest's type for a result leaves it out.
  const result = { state: 'skip', note: `depends on the failed step "${failed.name}"` } as const;
  task.result = result;
}
