/** A lab for a group of tests: built before the first and removed after the last. A failure prints the lab's logs, once. */
import { afterAll, aroundAll, beforeAll, beforeEach } from 'vitest';
import { firstFailure, testsAreSteps } from '../steps.ts';
import { Lab } from './lab.ts';

/**
 * Call it at the top of a test file or of a `describe`. The lab is there once the hooks have run. Each test finds it as
 * the test before has left it, so they are steps.
 */
export function useLab(build: (lab: Lab) => Promise<void>): void {
  let lab: Lab | undefined;
  let hasPrinted = false;
  const printLogs = (): void => {
    if (lab !== undefined && !hasPrinted) process.stderr.write(`${lab.report()}\n`);
    hasPrinted = true;
  };
  testsAreSteps();
  beforeAll(async () => {
    lab = await Lab.create();
    await build(lab);
  });
  beforeEach(({ onTestFailed }) => onTestFailed(printLogs));
  // For a failed hook. An `afterAll` would not run once another has thrown.
  // biome-ignore lint/correctness/noEmptyPattern: vitest requires a pattern for the fixtures
  aroundAll(async (runSuite, {}, suite) => {
    await runSuite();
    if (firstFailure([suite, ...suite.tasks]) !== undefined) printLogs();
  });
  afterAll(async () => {
    await lab?.[Symbol.asyncDispose]();
  });
}
