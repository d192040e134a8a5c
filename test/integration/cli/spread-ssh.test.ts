/** The stream of an SSH session, with a script in place of `ssh`. */
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { expect, test } from 'vitest';
import { Ssh } from '../../../src/cli/spread/move/ssh.ts';
import { temporaryDirectory } from '../../support/temporary-directory.ts';

function sshThatRuns(script: string): Ssh {
  const bin = temporaryDirectory();
  writeFileSync(join(bin, 'ssh'), `#!/bin/sh\n${script}\n`, { mode: 0o755 });
  return new Ssh('host-a', { PATH: `${bin}:${process.env['PATH']}` }, false);
}

test('a slow reader gets all output of a session that has ended', async () => {
  using ssh = sshThatRuns('head -c 150000 /dev/zero');
  const stream = ssh.connect(['docker']);
  await once(stream, 'readable');
  await ssh.failure('waits for the end of the session');
  expect(await buffer(stream)).toHaveLength(150_000);
});

test('the stream of an idle session closes when the session ends', async () => {
  using ssh = sshThatRuns('exit 255');
  const stream = ssh.connect(['docker']).resume();
  await once(stream, 'close');
  expect(stream.writable).toBe(false);
});

test.each([
  ['root@host-a: Permission denied (publickey).', 'ssh -A'],
  ['dial unix /var/run/docker.sock: connect: permission denied', 'may run "docker"'],
  ['ssh: connect to host host-a port 22: No route to host', 'ssh host-a docker version'],
])('the failure "%s" is quoted, with its own advice', async (reason, advice) => {
  using ssh = sshThatRuns(`echo '${reason}' >&2; exit 255`);
  await buffer(ssh.connect(['docker']));
  const { text, fix } = (await ssh.failure('socket hang up')).refusal;
  expect(text).toContain(reason);
  expect(fix).toContain(advice);
});
