/** The quick run of deploy/verify.sh: the test files that need no privileges. */
import type { TestSpecification } from 'vitest/node';

export const IS_QUICK = process.env['TSFLANNEL_TEST_QUICK'] === '1';

const QUICK_LAYERS = /^(unit|integration|sim|storage|fuzz)(-mocking)?$/;
/** The other files of these layers need namespaces or a browser. */
const QUICK_FILES =
  /\/test\/(linearizability\/(linearize|simulated)|ui\/(bridge-note|layout|model|ports))\.test\.ts$/;

/** Whether this run leaves out a test file. */
export function isLeftOut({ project, moduleId }: TestSpecification): boolean {
  return IS_QUICK && !QUICK_LAYERS.test(project.name) && !QUICK_FILES.test(moduleId);
}
