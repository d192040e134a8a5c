/** The test files that deploy/verify.sh selects when it does not run the full suite. */
import type { TestSpecification } from 'vitest/node';

export interface Selection {
  readonly layers: RegExp;
  /** Single files of other layers. */
  readonly files: RegExp;
  /** For the summary: which files are left out, and the command that runs them. */
  readonly leftOut: string;
  readonly command: string;
}

const SELECTIONS: Readonly<Record<string, Selection>> = {
  quick: {
    layers: /^unit(-mocking)?$/,
    files: /\/test\/integration\/first-cluster\.test\.ts$/,
    leftOut: 'the slower test files',
    command: 'npm test',
  },
  unprivileged: {
    layers: /^(unit|integration|sim|storage|fuzz)(-mocking)?$/,
    files: /\/test\/(sim\/linearizability\/[\w-]+|ui\/(bridge-note|layout|model|ports))\.test\.ts$/,
    leftOut: 'the test files that need root, Docker or a browser',
    command: 'deploy/verify.sh --full, as root',
  },
};

/** Null in the full run. */
export const SELECTION: Selection | null = SELECTIONS[process.env['TSFLANNEL_TEST_SELECTION'] ?? ''] ?? null;

/** Whether this run leaves out a test file. */
export function isLeftOut({ project, moduleId }: TestSpecification): boolean {
  return SELECTION !== null && !SELECTION.layers.test(project.name) && !SELECTION.files.test(moduleId);
}
