import { statSync } from 'node:fs';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { writePidFile } from '../../../src/cli/start/run-directory.ts';
import { temporaryDirectory } from '../../support/temporary-directory.ts';

test('only its owner can write agent.pid, whatever the umask', async () => {
  const runDir = temporaryDirectory();
  const umask = process.umask(0);
  onTestFinished(() => void process.umask(umask));
  await writePidFile(runDir);
  expect(statSync(join(runDir, 'agent.pid')).mode & 0o777).toBe(0o644);
});
