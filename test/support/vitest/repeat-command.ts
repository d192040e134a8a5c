/** The shell command that runs a test file again as this run did. */
import { relative } from 'node:path';
import type { TestModule } from 'vitest/node';
import { TEST_SETTING } from './environment.ts';

/** A test that draws a seed has it in its title, and fast-check has it in its error. */
const SEED = /(?:TSFLANNEL_TEST_SEED=|\{ seed: )(-?\d+)/;

/** A selection only leaves files out, and the build is outdated after the first attempt at a fix. */
const NOT_REPEATED = ['TSFLANNEL_TEST_SELECTION', 'TSFLANNEL_TEST_BUILT'];

/** `failures` has the titles and error messages of what failed in the file. */
export function repeatCommand({ project, moduleId }: TestModule, failures: readonly string[]): string {
  // test/guest/run.sh sets its variable itself.
  const { TSFLANNEL_TEST_GUEST: isGuest, ...variables } = process.env;
  variables['TSFLANNEL_TEST_SEED'] ??= SEED.exec(failures.join('\n'))?.[1];
  const settings = Object.entries(variables).flatMap(([name, value]) =>
    TEST_SETTING.test(name) && !NOT_REPEATED.includes(name) && value !== undefined
      ? [`${name}=${quote(value)}`]
      : [],
  );
  const vitest = isGuest === '1' ? 'test/guest/run.sh vitest' : 'npx vitest';
  const file = relative(project.config.root, moduleId);
  return [...settings.sort(), vitest, 'run', '--project', quote(project.name), quote(file)].join(' ');
}

function quote(word: string): string {
  return /^[\w,./:-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}
