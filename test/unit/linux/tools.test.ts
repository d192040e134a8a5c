import { chmodSync } from 'node:fs';
import { afterEach, expect, onTestFinished, test, vi } from 'vitest';
import { runTool, ToolUnavailable } from '../../../src/linux/tools.ts';
import { FileTree } from '../../support/file-tree.ts';
import { NOBODY } from '../../support/nobody.ts';

afterEach(() => void vi.unstubAllEnvs());

/** Root may search every directory, so it starts the tool as nobody. */
function runUnprivileged(tool: string): Promise<string> {
  if (process.geteuid?.() !== 0) return runTool(tool, []);
  process.seteuid?.(NOBODY);
  return runTool(tool, []).finally(() => process.seteuid?.(0));
}

test('a tool runs in the C locale, whatever the locale of the caller', async () => {
  vi.stubEnv('LC_ALL', 'de_DE.UTF-8');
  expect(await runTool('sh', ['-c', 'echo $LC_ALL'])).toBe('C\n');
});

test('a tool is missing even if PATH has a directory that cannot be searched', async () => {
  const { root } = new FileTree();
  chmodSync(root, 0o600);
  onTestFinished(() => chmodSync(root, 0o700));
  vi.stubEnv('PATH', `${root}/bin:/usr/bin`);
  await expect(runUnprivileged('no-such-tool')).rejects.toMatchObject({
    message: 'no-such-tool is not installed on this host',
    cause: { code: 'EACCES' },
  });
});

test('a tool is missing even if PATH ends with a file', async () => {
  vi.stubEnv('PATH', new FileTree({ file: '' }).path('file'));
  await expect(runTool('getent', [])).rejects.toThrow('getent is not installed on this host');
});

test('a tool that is not executable is named by its file', async () => {
  const { root } = new FileTree({ getent: '#!/bin/sh\n' });
  vi.stubEnv('PATH', `/nonexistent:${root}`);
  await expect(runTool('getent', [])).rejects.toThrow(`${root}/getent is not executable`);
});

test('a script whose interpreter is missing does not count as missing itself', async () => {
  const { root, path } = new FileTree({ getent: '#!/nonexistent/sh\n' });
  chmodSync(path('getent'), 0o755);
  vi.stubEnv('PATH', root);
  await expect(runTool('getent', [])).rejects.not.toBeInstanceOf(ToolUnavailable);
});
