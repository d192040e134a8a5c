/** Decides which test files a run of Vitest has, from its variables and its command line. */
import { relative, resolve } from 'node:path';
import { parseCLI } from 'vitest/node';
import { parseSelections, type Selection, selects } from './selection.ts';
import { isLongOnly, testFiles } from './test-files.ts';

export interface RunRequest {
  readonly selections: readonly Selection[];
  readonly hasLongOnlyFiles: boolean;
  /** The files on the command line. Each may also be a part of a path. */
  readonly filters: readonly string[];
}

export interface RunPlan {
  /** The files that Vitest must not find, although the filters match them. */
  readonly excluded: readonly string[];
  /** Those of them that the full run has. */
  readonly skipped: readonly string[];
  /** The files that run only because a filter names them. */
  readonly named: readonly string[];
}

/**
 * A filter usually narrows the run, so `test/docker` adds no long-only file. But a filter that matches no file of the run
 * would find nothing, so it adds its files: the regular ones if it has any, and otherwise the long-only ones.
 */
export function planRun(files: readonly string[], request: RunRequest): RunPlan {
  const { selections, hasLongOnlyFiles, filters } = request;
  const isInRun = (file: string): boolean =>
    (hasLongOnlyFiles || !isLongOnly(file)) && selections.every((selection) => selects(selection, file));

  const named = filters.flatMap((filter) => {
    const matching = files.filter((file) => matches(filter, file));
    if (matching.some(isInRun)) return [];
    const regular = matching.filter((file) => !isLongOnly(file));
    return regular.length > 0 ? regular : matching;
  });
  const excluded = files
    .filter((file) => filters.length === 0 || filters.some((filter) => matches(filter, file)))
    .filter((file) => !isInRun(file) && !named.includes(file));
  return { excluded, skipped: excluded.filter((file) => !isLongOnly(file)), named };
}

function matches(filter: string, file: string): boolean {
  return file.toLowerCase().includes(filter.toLowerCase());
}

/** The selections that deploy/verify.sh has chosen for this process. */
export function currentSelections(): readonly Selection[] {
  return parseSelections(process.env['TSFLANNEL_TEST_SELECTION']);
}

/** The plan for this process, which must be Vitest's main process. */
export function currentPlan(root: string): RunPlan {
  const { env, argv } = process;
  const { filter } = parseCLI(['vitest', ...argv.slice(2)], { allowUnknownOptions: true });
  return planRun(testFiles(root), {
    selections: currentSelections(),
    hasLongOnlyFiles: env['TSFLANNEL_TEST_LONG'] === '1' || env['TSFLANNEL_TEST_GUEST'] === '1',
    filters: filter.map((word) => fromRoot(root, word)),
  });
}

/** Vitest also accepts an absolute path, one that starts with `./`, and a line number at the end. */
function fromRoot(root: string, word: string): string {
  const path = relative(root, resolve(root, word.replace(/:\d+$/, '')));
  const isPartOfPath = path.startsWith('..');
  return isPartOfPath ? word : `${path}${word.endsWith('/') ? '/' : ''}`;
}
