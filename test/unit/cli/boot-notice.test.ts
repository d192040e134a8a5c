/** The advice for an agent that bypasses the service. test/docker/packages/debian.long.test.ts follows it. */
import { execFileSync } from 'node:child_process';
import { expect, test } from 'vitest';
import { bypassText } from '../../../src/cli/setup/boot-notice.ts';

const DIRECTORIES = { dataDir: "/data/Bob's $HOME", runDir: '/run/own' };

test('the line for fstab survives the shell, whatever the path', () => {
  const [command = ''] = /printf .*(?= >>)/.exec(bypassText(DIRECTORIES, 'free', 7)) ?? [];
  expect(execFileSync('sh', ['-c', command], { encoding: 'utf8' })).toBe(
    "\n/data/Bob's\\040$HOME /var/lib/tsflannel none bind,nofail 0 0\n",
  );
});

test.each([
  ['same', 'kill 7 && systemctl enable --now tsflannel'],
  ['taken', 'tsflannel agent --detach --data-dir'],
] as const)('nothing is mounted over a service directory that is %s', (directory, command) => {
  const text = bypassText(DIRECTORIES, directory, 7);
  expect(text).toContain(command);
  expect(text).not.toContain('mount');
});
