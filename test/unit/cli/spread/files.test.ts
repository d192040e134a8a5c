/** How `spread` reads and changes the files of a user's project. */
import { chownSync, mkdirSync, readFileSync, statSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { pathContent, volumeContent } from '../../../../src/cli/spread/contents.ts';
import { listFiles } from '../../../../src/cli/spread/env-file.ts';
import { readProjectFiles } from '../../../../src/cli/spread/survey.ts';
import { readUserFile, writeUserFile } from '../../../../src/cli/spread/user-file.ts';
import { temporaryDirectory } from '../../../support/temporary-directory.ts';

const edited = (text: string): string => listFiles(text, ['compose.yaml'], {}).envText;

test.each([
  ['A=1', 'A=1\n# Added by "tsflannel spread".\nCOMPOSE_FILE=compose.yaml:compose.spread.yaml\n'],
  ['COMPOSE_FILE=x.yml\r\nA=1\r\n', 'COMPOSE_FILE=x.yml:compose.spread.yaml\r\nA=1\r\n'],
  ['export COMPOSE_FILE = "x y.yml" # mine', 'export COMPOSE_FILE = "x y.yml:compose.spread.yaml" # mine'],
  ['COMPOSE_FILE=x:./compose.spread.yaml:y', 'COMPOSE_FILE=x:y:compose.spread.yaml'],
  [
    'COMPOSE_FILE=x\nCOMPOSE_FILE=y\n#COMPOSE_FILE=z',
    'COMPOSE_FILE=x\nCOMPOSE_FILE=y:compose.spread.yaml\n#COMPOSE_FILE=z',
  ],
  [
    'COMPOSE_PATH_SEPARATOR=;\nCOMPOSE_FILE=x',
    'COMPOSE_PATH_SEPARATOR=;\nCOMPOSE_FILE=x;compose.spread.yaml',
  ],
])('lists the override last in %j, and changes nothing else', (before, after) => {
  expect(edited(before)).toBe(after);
  expect(edited(after)).toBe(after);
});

test("a later override of the user's joins a generated list, but not the user's own list", () => {
  const entries = ['compose.yaml', 'compose.override.yaml'];
  expect(listFiles(edited(''), entries, {}).files).toEqual(entries);
  expect(listFiles(edited('COMPOSE_FILE=compose.yaml'), entries, {}).files).toEqual(['compose.yaml']);
});

test('rejects a missing project, and settings that would hide the override', () => {
  expect(() => listFiles('', [], {})).toThrow('no compose.yaml');
  expect(() => listFiles('', ['compose.yaml'], { COMPOSE_FILE: 'x' })).toThrow('set in the environment');
  expect(() => edited('COMPOSE_FILE=$STAGE.yml')).toThrow('has a variable');
});

test('a file keeps its mode, owner and link', async () => {
  const directory = temporaryDirectory();
  const target = join(directory, 'app.conf');
  writeFileSync(target, 'old', { mode: 0o640 });
  if (process.geteuid?.() === 0) chownSync(target, 1234, 1234);
  symlinkSync('app.conf', join(directory, '.env'));
  const { mode, uid, gid } = statSync(target);
  await writeUserFile(await readUserFile(directory, '.env'), 'new');
  expect(readFileSync(target, 'utf8')).toBe('new');
  expect(statSync(target)).toMatchObject({ mode, uid, gid });
});

test("rejects a user's compose.spread.yaml, and a .env that is shared or would be damaged", async () => {
  const directory = temporaryDirectory();
  writeFileSync(join(directory, 'compose.spread.yaml'), 'services: {}');
  await expect(readProjectFiles(directory, {})).rejects.toThrow('not written by tsflannel');
  for (const content of [Buffer.from([0xe4]), Buffer.alloc(2 << 20, 'a')]) {
    writeFileSync(join(directory, '.env'), content);
    await expect(readProjectFiles(directory, {})).rejects.toThrow('not a UTF-8 text file');
  }
  mkdirSync(join(directory, 'app'));
  symlinkSync('../.env', join(directory, 'app/.env'));
  await expect(readProjectFiles(join(directory, 'app'), {})).rejects.toThrow('other projects may use');
});

test('tells data from configuration, and takes a volume that it cannot read for data', async () => {
  const directory = temporaryDirectory();
  const volume = { Name: 'data', Driver: 'local', Mountpoint: directory, Options: null };
  expect(await volumeContent(volume)).toBe('empty');
  expect(await volumeContent({ ...volume, Driver: 'plugin' })).toBe('data');
  expect(await volumeContent({ ...volume, Mountpoint: join(directory, 'hidden') })).toBe('data');
  writeFileSync(join(directory, 'app.conf'), 'port 80');
  writeFileSync(join(directory, 'app.db'), 'SQLite format 3\0');
  const contents = ['.', 'app.conf', 'app.db', 'missing'].map((name) => pathContent(join(directory, name)));
  expect(await Promise.all(contents)).toEqual(['data', 'text-file', 'data', 'empty']);
});
