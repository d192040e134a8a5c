import { execFileSync } from 'node:child_process';
import { chmodSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Level } from 'level';
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { TsflannelError } from '../../../../src/lib/errors.ts';
import { exec, output } from '../../../../src/linux/firewall/exec.ts';
import { FileTree } from '../../../support/file-tree.ts';

async function userErrorOf(promise: Promise<unknown>): Promise<unknown> {
  const error = await promise.then(
    () => undefined,
    (reason: unknown) => reason,
  );
  return error instanceof TsflannelError ? error.refusal : error;
}

describe('running a firewall tool', () => {
  test("does not pass on the database's open files", async () => {
    const { root } = new FileTree();
    const database = new Level(root);
    await database.open();
    const { stdout } = await exec(['ls', '-l', '/proc/self/fd']).finally(() => database.close());
    expect(stdout).toContain('pipe:');
    expect(stdout).not.toContain(root);
  });

  test('passes the input and returns the output', async () => {
    expect(await exec(['sh', '-c', 'cat; echo to stderr >&2'], 'rules\n')).toEqual({
      code: 0,
      stdout: 'rules\n',
      stderr: 'to stderr\n',
    });
  });

  test('passes the input through a pipe, because nft 1.0.9 cannot read from a socket', async () => {
    const rules = 'x'.repeat(1 << 20);
    expect(await exec(['sh', '-c', 'test -p /dev/stdin && wc -c </dev/stdin'], rules)).toMatchObject({
      code: 0,
      stdout: `${rules.length}\n`,
    });
  });

  test('a tool can write word by word while the event loop is blocked', async () => {
    const directory = mkdtempSync(join(tmpdir(), 'tsflannel-exec-'));
    onTestFinished(() => rmSync(directory, { recursive: true }));
    const done = join(directory, 'done');
    execFileSync('mkfifo', [done]);
    const running = exec(['sh', '-c', 'for i in $(seq 5000); do echo word; done; echo >"$0"', done]);
    execFileSync('cat', [done], { timeout: 9_000 });
    expect((await running).stdout).toBe('word\n'.repeat(5_000));
  });

  test('uses the C locale', async () => {
    expect((await exec(['sh', '-c', 'echo $LC_ALL'])).stdout).toBe('C\n');
  });

  test('returns any exit code, even if the tool does not read its input', async () => {
    const rules = 'x'.repeat(1 << 20);
    expect(await exec(['sh', '-c', 'exit 3'], rules)).toMatchObject({ code: 3 });
  });

  test('names the package of a tool that is missing', async () => {
    expect(await userErrorOf(exec(['iptables-nowhere']))).toEqual({
      code: 'firewall-tool-missing',
      exitCode: 1,
      text: 'iptables-nowhere is not installed on this host.',
      fix: 'Install the package iptables.',
    });
  });

  test('names the file of a tool that is not executable', async () => {
    const { root } = new FileTree({ nft: '#!/bin/sh\n' });
    vi.stubEnv('PATH', root);
    onTestFinished(() => void vi.unstubAllEnvs());
    expect(await userErrorOf(exec(['nft', 'list', 'tables']))).toMatchObject({
      code: 'firewall-tool-failed',
      text: `nft could not be run: ${root}/nft is not executable.`,
      fix: `Check its permissions with "ls -lL ${root}/nft".`,
    });
  });

  test('kills a tool that hangs', async () => {
    expect(await userErrorOf(exec(['sleep', '60'], '', 50))).toMatchObject({
      code: 'firewall-tool-failed',
      text: 'sleep timed out after 0.05 s.',
    });
  });

  test('names the usual cause when nft crashes', async () => {
    const { root } = new FileTree({ nft: '#!/bin/sh\nkill -SEGV $$\n' });
    chmodSync(join(root, 'nft'), 0o755);
    vi.stubEnv('PATH', root);
    onTestFinished(() => void vi.unstubAllEnvs());
    expect(await userErrorOf(exec(['nft', 'list', 'tables']))).toMatchObject({
      code: 'firewall-tool-failed',
      text: expect.stringContaining('a set that a newer nft has created'),
    });
  });

  test("includes the tool's error output when a required command fails", async () => {
    const failing = output(exec, ['sh', '-c', 'echo Permission denied. >&2; echo more >&2; exit 4']);
    expect(await userErrorOf(failing)).toMatchObject({
      code: 'firewall-refused',
      exitCode: 1,
      text: expect.stringMatching(/^sh -c .* failed with exit code 4: Permission denied\.$/),
    });
  });
});
