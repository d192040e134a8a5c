import { closeSync, openSync, readFileSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { rotateLog } from '../../../src/cli/start/run-directory.ts';
import { temporaryDirectory } from '../../support/temporary-directory.ts';

test('a log that is too long is rotated, and its writer continues', async () => {
  const path = join(temporaryDirectory(), 'agent.log');
  const fd = openSync(path, 'a');
  for (const line of ['one\n', 'two\n', 'three\n']) {
    writeSync(fd, line);
    await rotateLog(path, 6);
  }
  writeSync(fd, 'four\n');
  closeSync(fd);
  const [before, now] = [`${path}.1`, path].map((each) => readFileSync(each, 'utf8'));
  expect([before, now]).toEqual(['one\ntwo\n', 'three\nfour\n']);
});
