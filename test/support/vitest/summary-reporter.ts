/**
 * The summary of a test run, whose last line is `N passed, N failed`. A skipped test has proven nothing and counts as
 * failed, and so do a failed hook, a file that could not be loaded, an error outside any test, and a run without a single
 * test. Tests that were not run because of a failure are listed under it, and do not count again.
 *
 * Only the full run and the long run must have every test. A selection leaves out whole files, and may skip tests that say
 * what they need. The summary lists both, and adds their numbers to the last line. The files are never loaded, so the
 * number of their tests is unknown.
 */
import { relative } from 'node:path';
import type { SerializedError } from 'vitest';
import type { Reporter, TestCase, TestModule, TestSuite, Vitest } from 'vitest/node';
import { ENGINES } from '../docker/docker-engine.ts';
import { repeatCommand } from './repeat-command.ts';
import { currentPlan, currentSelections } from './run-plan.ts';
import { selects } from './selection.ts';

const SELECTIONS = currentSelections();
const MAY_SKIP = SELECTIONS.length > 0;

/** A test, or a `describe` or file with its hooks. */
type Part = TestCase | TestSuite | TestModule;

interface FileSummary {
  readonly passed: number;
  readonly failed: number;
  /** The tests that this run may skip. */
  readonly skipped: number;
  readonly lines: readonly string[];
}

// Vitest takes a reporter from the default export of its file.
// biome-ignore lint/style/noDefaultExport: see above
export default class SummaryReporter implements Reporter {
  #skippedFiles: readonly string[] = [];

  onInit({ config }: Vitest): void {
    if (MAY_SKIP) this.#skippedFiles = currentPlan(config.root).skipped;
  }

  onTestRunEnd(modules: readonly TestModule[], errors: readonly SerializedError[]): void {
    const files = modules.map((module) => summarize(module, errors));
    const total = (count: 'passed' | 'failed' | 'skipped'): number =>
      files.reduce((sum, file) => sum + file[count], 0);
    const [passed, skipped, failures] = [total('passed'), total('skipped'), total('failed') + errors.length];
    const failed = passed + skipped + failures === 0 ? 1 : failures;

    const lines = files.flatMap((file) => file.lines);
    if (modules.some(({ project }) => project.name === 'docker')) lines.push(describeEngines());
    const counts = [`${passed} passed`, `${failed} failed`];
    if (this.#skippedFiles.length > 0) {
      lines.push(...describeFiles(this.#skippedFiles), 'To run them, as root: deploy/verify.sh --full');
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

function summarize(module: TestModule, runErrors: readonly SerializedError[]): FileSummary {
  const tests = [...module.children.allTests()];
  const failures = [module, ...module.children.allSuites(), ...tests].filter(hasFailed);
  const notRun = tests.filter((test) => !['passed', 'failed'].includes(test.result().state));
  const withoutCause = notRun.filter((test) => causeOfSkip(test, failures) === undefined);
  const skipped = MAY_SKIP ? withoutCause.filter((test) => reasonToSkip(test) !== undefined).length : 0;
  const failed = failures.length + withoutCause.length - skipped;
  const unhandled = runErrors.filter((error) => error['VITEST_TEST_PATH'] === module.moduleId);

  const lines = withoutCause.map(describeSkip);
  for (const failure of failures) {
    lines.push(`failed: ${titleOf(failure)}${failure.type === 'test' ? '' : ' (outside its tests)'}`);
    const dependent = notRun.filter((test) => causeOfSkip(test, failures) === failure);
    lines.push(...dependent.map((test) => `  not run because of it: ${test.fullName}`));
  }
  lines.push(...unhandled.map(({ message }) => `failed: ${titleOf(module)} (unhandled error: ${message})`));
  if (failed + unhandled.length > 0) {
    const texts = failures.flatMap((part) => [
      titleOf(part),
      ...errorsOf(part).map(({ message }) => message),
    ]);
    lines.push(`  To repeat the file: ${repeatCommand(module, texts)}`);
  }
  return { passed: tests.filter((test) => test.result().state === 'passed').length, failed, skipped, lines };
}

/** Whether a part has failed itself, and not through a test in it. */
function hasFailed(part: Part): boolean {
  return part.type === 'test' ? part.result().state === 'failed' : part.errors().length > 0;
}

function errorsOf(part: Part): readonly SerializedError[] {
  return part.type === 'test' ? (part.result().errors ?? []) : part.errors();
}

/** The failure that kept a test from running: an earlier step, or a hook around it. */
function causeOfSkip(part: Part, failures: readonly Part[]): Part | undefined {
  const cause = failures.find((failure) => failure === part || failure.id === part.meta().failedStep);
  return cause ?? (part.type === 'module' ? undefined : causeOfSkip(part.parent, failures));
}

function titleOf(part: Part): string {
  if (part.type === 'module') return relative(part.project.config.root, part.moduleId);
  return `${titleOf(part.module)}: ${part.fullName}`;
}

function reasonToSkip(test: TestCase): string | undefined {
  const result = test.result();
  return result.state === 'skipped' ? result.note : undefined;
}

function describeSkip(test: TestCase): string {
  const line = `not run: ${titleOf(test)}`;
  const reason = reasonToSkip(test);
  return reason === undefined ? line : `${line} (${reason})`;
}

/** One line for each selection, with the files that it is the first to leave out. */
function describeFiles(files: readonly string[]): readonly string[] {
  return SELECTIONS.flatMap((selection) => {
    const own = files.filter((file) => SELECTIONS.find((each) => !selects(each, file)) === selection);
    return own.length === 0 ? [] : [`Skipped ${selection.leftOut}: ${countByFolder(own)}.`];
  });
}

function countByFolder(files: readonly string[]): string {
  const counts = new Map<string, number>();
  for (const file of files) {
    const folder = file.split('/', 2).join('/');
    counts.set(folder, (counts.get(folder) ?? 0) + 1);
  }
  return [...counts].map(([folder, count]) => `${folder} (${count})`).join(', ');
}

/** Names the versions of Docker, because Debian can change them between two runs of the same commit. */
function describeEngines(): string {
  const engines = ENGINES.map(({ release, version }) => `${version} (${release})`);
  return `Docker engines: ${engines.join(', ')}.`;
}

function countSkipped(count: number, noun: string): string {
  return `${count} skipped ${noun}${count === 1 ? '' : 's'}`;
}
