import { mkdirSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { joinTimerObstacles, programObstacles } from '../../../../src/cli/uninstall/host-obstacles.ts';
import { temporaryDirectory } from '../../../support/temporary-directory.ts';

const RELEASE = '1.2.0-0123456789ab';

test.each([
  ['enabled', 'inactive', 1],
  ['disabled', 'active', 1],
  ['disabled', 'inactive', 0],
  ['static', 'inactive', 0],
  ['', 'inactive', 0],
])('a join timer that is %j and %s makes %i obstacles', async (fileState, activeState, count) => {
  const show = async (): Promise<string> => `ActiveState=${activeState}\nUnitFileState=${fileState}\n`;
  expect(await joinTimerObstacles(show)).toHaveLength(count);
});

test('a host without systemd has no join timer', async () => {
  expect(await joinTimerObstacles(() => Promise.reject(new Error('no systemctl')))).toEqual([]);
});

function addRelease(directory: string): void {
  mkdirSync(directory);
  writeFileSync(join(directory, 'RELEASE'), '1.2.0 x64\n');
}

test("only files that are not the installer's are an obstacle beside the program", async () => {
  const releases = temporaryDirectory();
  addRelease(join(releases, RELEASE));
  mkdirSync(join(releases, '.work'));
  for (const name of ['current', 'current.new']) symlinkSync(RELEASE, join(releases, name));
  expect(await programObstacles(releases)).toEqual([]);

  addRelease(join(releases, `${RELEASE}.bak`));
  mkdirSync(join(releases, '2024'));
  writeFileSync(join(releases, 'current.txt'), '');
  expect(await programObstacles(releases)).toMatchObject([
    { text: expect.stringContaining(`: ${RELEASE}.bak, 2024, current.txt.`) },
  ]);
});
