/** A lab for a group of tests: built before the first and removed after the last. A failed test prints the lab's logs. */
import { afterAll, beforeAll, beforeEach, onTestFailed } from 'vitest';
import { testsAreSteps } from '../support/steps.ts';
import { Lab } from './lab.ts';

/**
 * Call it at the top of a test file or of a `describe`. The lab is there once the hooks have run. Each test finds it as
 * the test before has left it, so they are steps.
 */
export function useLab(build: (lab: Lab) => Promise<void>): void {
  let lab: Lab | undefined;
  testsAreSteps();
  beforeAll(async () => {
    lab = await Lab.create();
    await build(lab);
  });
  beforeEach(() => {
    onTestFailed(() => {
      if (lab !== undefined) process.stderr.write(`${lab.report()}\n`);
    });
  });
  afterAll(async () => {
    await lab?.[Symbol.asyncDispose]();
  });
}
