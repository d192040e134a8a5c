/**
 * The last line of a test run: `N passed, N failed`. A skipped test has proven nothing and counts as failed, and so do
 * a file that could not be loaded, an error outside any test, and a run without a single test.
 *
 * Only the quick run may skip: whole files, and tests that say what they need. It lists both, and adds their numbers to
 * the last line. The files are never loaded, so the number of their tests is unknown.
 */
import type { SerializedError } from 'vitest';
import type { Reporter, TestCase, TestModule, TestSpecification } from 'vitest/node';
import { IS_QUICK, isLeftOut } from './quick-run.ts';

// Vitest takes a reporter from the default export of its file.
// biome-ignore lint/style/noDefaultExport: see above
export default class SummaryReporter implements Reporter {
  #skippedFiles: readonly TestSpecification[] = [];

  onTestRunStart(files: readonly TestSpecification[]): void {
    this.#skippedFiles = files.filter(isLeftOut);
  }

  onTestRunEnd(modules: readonly TestModule[], errors: readonly SerializedError[]): void {
    const tests = modules.flatMap((module) => [...module.children.allTests()]);
    const passed = tests.filter((test) => test.result().state === 'passed').length;
    const notRun = tests.filter((test) => !['passed', 'failed'].includes(test.result().state));
    const skipped = IS_QUICK ? notRun.filter((test) => reasonToSkip(test) !== undefined).length : 0;
    const broken = modules.reduce((sum, module) => sum + module.errors().length, 0);
    const nothing = tests.length === 0 ? 1 : 0;
    const failed = tests.length - passed - skipped + broken + errors.length + nothing;

    const lines = notRun.map(describeTest);
    const counts = [`${passed} passed`, `${failed} failed`];
    if (this.#skippedFiles.length > 0) {
      lines.push(describeFiles(this.#skippedFiles), 'To run them: deploy/verify.sh --full, as root.');
      counts.push(countSkipped(this.#skippedFiles.length, 'file'));
    }
    if (skipped > 0) counts.push(countSkipped(skipped, 'test'));
    lines.push(counts.join(', '));

    // At exit, so that nothing comes after it.
    process.once('exit', () => {
      process.stdout.write(`${lines.join('\n')}\n`);
      if (failed > 0) process.exitCode = 1;
    });
  }
}

function reasonToSkip(test: TestCase): string | undefined {
  const result = test.result();
  return result.state === 'skipped' ? result.note : undefined;
}

function describeTest(test: TestCase): string {
  const line = `not run: ${test.module.moduleId}: ${test.fullName}`;
  const reason = reasonToSkip(test);
  return reason === undefined ? line : `${line} (${reason})`;
}

function describeFiles(files: readonly TestSpecification[]): string {
  const perLayer = new Map<string, number>();
  for (const { project } of files) perLayer.set(project.name, (perLayer.get(project.name) ?? 0) + 1);
  const layers = [...perLayer].map(([layer, count]) => `${layer} (${count})`).sort();
  return `Skipped the test files that need root, Docker or a browser: ${layers.join(', ')}.`;
}

function countSkipped(count: number, noun: string): string {
  return `${count} skipped ${noun}${count === 1 ? '' : 's'}`;
}
