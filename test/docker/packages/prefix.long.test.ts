/** `install.sh --prefix` on a Docker host whose /usr and /usr/local are read-only, as on Flatcar. Only in the long run. */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, describe, expect, test } from 'vitest';
import type { RunResult } from '../../support/command.ts';
import { bootDockerHost } from '../../support/docker/booted-host.ts';
import type { DebianRoot } from '../../support/docker/debian-root.ts';
import { buildArchive, packBuilt } from '../../support/docker/packages.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { repository } from '../../support/repository.ts';
import { testsAreSteps } from '../../support/steps.ts';

/** The prefix is a symbolic link, as /opt is on Fedora CoreOS. */
const PREFIX = '/apps';
const BASE = '/var/apps/lib/tsflannel';
const COMMAND = `${PREFIX}/bin/tsflannel`;
const DROP_INS = '/etc/systemd/system/docker.service.d';
const RESTART_DOCKER = 'systemctl daemon-reload; systemctl reset-failed; systemctl restart docker';

const directory = mkdtempSync(join(tmpdir(), 'tsflannel-prefix-'));
afterAll(() => rmSync(directory, { recursive: true }));

describe('install.sh with a read-only /usr/local', { timeout: 300_000 }, () => {
  let root: DebianRoot;
  const install = (...args: readonly string[]): Promise<RunResult> =>
    root.tryRun(['sh', '/srv/first/install.sh', ...args]);
  const failure = (code: number, text: string): object => ({ code, stderr: expect.stringContaining(text) });

  testsAreSteps();
  useLab(async (lab) => {
    const archive = await buildArchive(await packBuilt(join(directory, 'tree')), directory, process.arch);
    root = await bootDockerHost(lab, await lab.l2('x'), 'a', '10.99.1.11');
    await root.shell(`mkdir -p /srv/first /srv/next /var/apps; ln -s var/apps ${PREFIX}`);
    for (const file of [archive, join(repository, 'deploy/install.sh')]) await root.put(file, '/srv/first');
    await root.shell(`
      rm /usr/local/bin/tsflannel /usr/local/bin/node /etc/systemd/system/tsflannel.service
      mount --rbind /usr /usr
      mount -o remount,bind,ro /usr
      mount -o remount,bind,ro /usr/local
      cd /srv/first
      sha256sum *.tar.gz >SHA256SUMS`);
  });

  test('names --prefix', async () => {
    expect(await install()).toMatchObject(
      failure(1, 'read-only. Install into another directory, as with --prefix /opt'),
    );
  });

  test.each([
    ['opt', 'absolute path'],
    ['/var', "the host's keys"],
    ['/usr/', 'the Debian package'],
    ['/opt/..', 'the Debian package'],
    ['/tmp/x', 'is temporary'],
    ['/opt/my apps', 'only letters'],
    [`/${'a'.repeat(200)}`, 'at most 200'],
  ])('rejects the prefix %s', async (prefix, text) => {
    expect(await install('--prefix', prefix)).toMatchObject(failure(2, text));
    expect(await install('--uninstall', '--prefix', prefix)).toMatchObject(failure(2, text));
  });

  test('deletes no foreign files below the prefix', async () => {
    await root.shell('mkdir -p /srv/other/lib/tsflannel/2024');
    for (const args of [[], ['--uninstall']])
      expect(await install(...args, '--prefix=/srv/other')).toMatchObject(
        failure(1, '2024 was not installed'),
      );
  });

  test("installs for all users, and docker0 gets the host's subnet", async () => {
    await root.shell(`
      umask 077
      sh /srv/first/install.sh --prefix ${PREFIX}/
      ${COMMAND} init --detach --timeout 120s
      ${COMMAND} docker-opts --format dropin --apply
      ${RESTART_DOCKER}
      setpriv --reuid 65534 --regid 65534 --clear-groups sh -ec '
        ${COMMAND} version
        cat ${PREFIX}/share/man/man1/tsflannel.1.gz ${DROP_INS}/tsflannel.conf >/dev/null'`);
    expect(await root.dockerCommand()).toContain('--bip=10.5.1.1/24');
  });

  test('rejects a second installation with another prefix', async () => {
    expect(await install('--prefix', '/opt')).toMatchObject(
      failure(1, 'installed with the prefix /var/apps'),
    );
  });

  test('an upgrade finds the prefix itself', async () => {
    const before = await root.unitProperty('ExecStart');
    // Trailing zeros give the same release another checksum.
    await root.shell(`
      cd /srv/next
      cp ../first/*.tar.gz .
      truncate --size +512 *.tar.gz
      sha256sum *.tar.gz >SHA256SUMS
      sh /srv/first/install.sh --wait 120 /srv/next`);
    const [release = '', ...others] = (await root.shell(`ls ${BASE}`)).trim().split('\n');
    expect(others).toEqual(['current']);
    expect(before).not.toContain(release);
    expect(await root.unitProperty('ExecStart')).toContain(`${BASE}/${release}/bin/node`);
  });

  test('the drop-in refreshes itself when Docker starts', async () => {
    await root.shell(`
      printf '[Service]\nExecStart=\nExecStart=dockerd -H fd:// --label rack=7\n' >${DROP_INS}/override.conf
      ${RESTART_DOCKER}`);
    expect(await root.dockerCommand()).toContain('--label rack=7 --bip=10.5.1.1/24');
  });

  test('uninstalling leaves only the keys and the drop-ins, with which Docker still starts', async () => {
    await root.shell(`sh ${PREFIX}/lib/tsflannel/current/install.sh --uninstall; ${RESTART_DOCKER}`);
    const left = await root.shell(
      "find /var/apps /etc -name '*tsflannel*' ! -path '/etc/systemd/system/docker.*'",
    );
    // docker0 keeps the host's subnet, so NetworkManager must still leave it alone.
    expect(left).toBe('/etc/NetworkManager/conf.d/tsflannel-docker0.conf\n');
    expect(await root.shell('ls /var/lib/tsflannel')).toContain('cluster.json');
    expect(await root.dockerCommand()).toContain('--bip=10.5.1.1/24');
  });
});
