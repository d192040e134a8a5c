import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { agentPid, writePidFile } from '../../../src/cli/start/run-directory.ts';
import { temporaryDirectory } from '../../support/temporary-directory.ts';

test("a shell that has a killed agent's pid is no agent, even if its script names tsflannel", async () => {
  const runDir = temporaryDirectory();
  const shell = spawn('sh', ['-ec', 'echo tsflannel down; read line']);
  onTestFinished(() => void shell.kill());
  await once(shell.stdout, 'data');
  writeFileSync(join(runDir, 'agent.pid'), `${shell.pid}\n`);
  expect(await agentPid(runDir)).toBeNull();
});

test('only its owner can write agent.pid, whatever the umask', async () => {
  const runDir = temporaryDirectory();
  const umask = process.umask(0);
  onTestFinished(() => void process.umask(umask));
  await writePidFile(runDir);
  expect(statSync(join(runDir, 'agent.pid')).mode & 0o777).toBe(0o644);
});
