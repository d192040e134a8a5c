import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, onTestFinished, test, vi } from 'vitest';
import { systemd } from '../../../src/cli/service/service-manager.ts';
import { temporaryDirectory } from '../../support/temporary-directory.ts';

test('a systemctl failure is reported with its cause, without the "Created symlink" lines', async () => {
  const directory = temporaryDirectory();
  vi.stubEnv('PATH', `${directory}:${process.env['PATH']}`);
  onTestFinished(() => void vi.unstubAllEnvs());
  const systemctl = `#!/bin/sh
    case $* in *--quiet*) ;; *) echo 'Created symlink /etc/a → /lib/a.' >&2 ;; esac
    echo 'Job for tsflannel.service failed because a timeout was exceeded.' >&2
    echo 'See "systemctl status tsflannel.service" for details.' >&2
    exit 1`;
  writeFileSync(join(directory, 'systemctl'), systemctl, { mode: 0o755 });
  await expect(systemd.enableAndStart()).rejects.toThrow(
    /did not start: Job for tsflannel\.service failed because a timeout was exceeded\.(?!\.)/,
  );
});

test('a missing systemctl is reported as the cause', async () => {
  vi.stubEnv('PATH', temporaryDirectory());
  onTestFinished(() => void vi.unstubAllEnvs());
  await expect(systemd.stop()).rejects.toThrow('did not stop: systemctl is not installed on this host.');
});
