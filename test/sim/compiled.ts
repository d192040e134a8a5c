/**
 * Runs code from the build, for tests that compute for seconds. Vitest turns every use of an import into a getter call,
 * which makes the simulator several times slower. `npm run build` must have run.
 */
import { execFile } from 'node:child_process';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { setFlagsFromString } from 'node:v8';
import { repository } from '../support/repository.ts';

/** With its usual inlining V8 spends more time on optimising the simulator than a short run takes. */
const LESS_INLINING = '--max-inlined-bytecode-size-cumulative=100';

function builtFrom(path: string): string {
  return join(repository, 'dist', path.replace(/\.ts$/, '.js'));
}

/** Loads the compiled form of a source file, given by its path in the repository. Pass `typeof import(…)` as `Module`. */
export function compiled<Module>(path: string): Module {
  // vitest.config.ts turns inlining off altogether, which is slower for these tests.
  setFlagsFromString('--turbo-inlining');
  setFlagsFromString(LESS_INLINING);
  return createRequire(import.meta.url)(builtFrom(path));
}

/** Runs the compiled form of a program and returns its output. Rejects if it fails; the error then holds the output. */
export function runCompiled(
  path: string,
  words: readonly (string | number)[],
  input = '',
): Promise<{ stdout: string; stderr: string }> {
  const running = promisify(execFile)(process.execPath, [
    LESS_INLINING,
    builtFrom(path),
    ...words.map(String),
  ]);
  running.child.stdin?.end(input);
  return running;
}
