/** The one reader and writer of the JSON files that pass state on to a later process. */
import { existsSync, mkdirSync, readFileSync, rmSync, statSync, symlinkSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { expect, test } from 'vitest';
import { StateFile, type StateFormat } from '../../../../src/lib/files/state-file.ts';
import { canonicalJson, integer, object, type Parsed, string } from '../../../../src/lib/text/strict-json.ts';
import { temporaryDirectory } from '../../../support/temporary-directory.ts';

const schema = object({ count: integer(0), bootId: string });
type Content = Parsed<typeof schema>;
const CONTENT: Content = { count: 1, bootId: 'a' };
const TEXT = '{"count":1,"bootId":"a"}\n';

function stateFile(format: Partial<StateFormat<Content>> = {}, name = 'state.json'): StateFile<Content> {
  return new StateFile(join(temporaryDirectory(), name), { schema, bytesMax: 64, ...format });
}

test('writes one line that only the owner can read, reads it back, and removes it', async () => {
  const file = stateFile();
  await file.write(CONTENT);
  expect([readFileSync(file.path, 'utf8'), statSync(file.path).mode & 0o777]).toEqual([TEXT, 0o600]);
  expect(await file.read()).toEqual(CONTENT);
  await file.write(null);
  expect([existsSync(file.path), await file.read()]).toEqual([false, null]);
});

test('creates the directory only if the format has a mode for it', async () => {
  await expect(stateFile({}, 'run/state.json').write(CONTENT)).rejects.toMatchObject({ code: 'ENOENT' });
  const file = stateFile({ parentMode: 0o700, stringify: canonicalJson }, 'run/state.json');
  await file.write(CONTENT);
  expect(statSync(dirname(file.path)).mode & 0o777).toBe(0o700);
  expect(readFileSync(file.path, 'utf8')).toBe('{"bootId":"a","count":1}\n');
});

test.each<[string, (path: string) => void]>([
  ['cut short', (path) => writeFileSync(path, TEXT.slice(0, 9))],
  ['against the schema', (path) => writeFileSync(path, TEXT.replace('1', '-1'))],
  ['too long', (path) => writeFileSync(path, TEXT.padEnd(65))],
  ['a directory', (path) => mkdirSync(path)],
])("a file that is %s counts as missing, or gives the format's error", async (_, damage) => {
  const lenient = stateFile();
  const strict = stateFile({ damaged: (path) => new Error(`${path} is corrupt`) });
  for (const { path } of [lenient, strict]) damage(path);
  expect(await lenient.read()).toBeNull();
  await expect(strict.read()).rejects.toThrow(`${strict.path} is corrupt`);
});

test('a file that cannot be opened does not count as missing', async () => {
  const file = stateFile();
  symlinkSync(file.path, file.path);
  await expect(file.read()).rejects.toMatchObject({ code: 'ELOOP' });
});

test('a file of an earlier boot counts as missing', async () => {
  const file = stateFile();
  await file.write(CONTENT);
  expect([await file.readOfBoot('a'), await file.readOfBoot('b')]).toEqual([CONTENT, null]);
});

test('an update writes only what has changed, and repeats a write that has failed', async () => {
  const file = stateFile();
  writeFileSync(file.path, ` ${TEXT}`);
  await file.read();
  await file.update({ ...CONTENT });
  expect(readFileSync(file.path, 'utf8')).toBe(` ${TEXT}`);

  const changed = { ...CONTENT, count: 2 };
  rmSync(dirname(file.path), { recursive: true });
  await expect(file.update(changed)).rejects.toMatchObject({ code: 'ENOENT' });
  mkdirSync(dirname(file.path));
  await file.update(changed);
  expect(await file.read()).toEqual(changed);
});
