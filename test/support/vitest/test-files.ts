/** The test files of the repository, and the short names by which lists refer to them. */
import { readdirSync } from 'node:fs';
import { join } from 'node:path';

/** A test file without `test/` and its ending, such as `docker/why`, or a folder, such as `docker/`. */
export type TestName = string;

/** The paths of all test files, from the repository's root. */
export function testFiles(root: string): readonly string[] {
  return readdirSync(join(root, 'test'), { recursive: true, encoding: 'utf8' })
    .filter((path) => path.endsWith('.test.ts'))
    .map((path) => `test/${path}`)
    .sort();
}

/** Whether a file is in the long run, but not in the regular suite. */
export function isLongOnly(file: string): boolean {
  return file.endsWith('.long.test.ts');
}

/** Whether a name is that of the file, or of a folder around it. */
export function covers(name: TestName, file: string): boolean {
  if (name.endsWith('/')) return file.startsWith(`test/${name}`);
  return file === `test/${name}.test.ts` || file === `test/${name}.long.test.ts`;
}
