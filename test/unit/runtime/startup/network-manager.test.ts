import { execFileSync } from 'node:child_process';
import { existsSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs';
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { applyDropIn } from '../../../../src/cli/docker/docker-apply.ts';
import { DockerUnit } from '../../../../src/runtime/startup/docker-unit.ts';
import { dropIn } from '../../../../src/runtime/startup/drop-in.ts';
import {
  DOCKER0_FILE,
  releaseDocker0,
  unmanageDocker0,
  unmanageDocker0OfDropIn,
} from '../../../../src/runtime/startup/network-manager.ts';
import { FileTree } from '../../../support/file-tree.ts';

const PLACES = { dataDir: '/var/lib/tsflannel', subnetFile: '/run/flannel/subnet.env' };
const UNCHANGED = { changed: false, notes: [] };

/** A host with Docker and a running NetworkManager, whose nmcli records its arguments and exits with this code. */
function startHost(exitCode = 0): { readonly tree: FileTree; readonly calls: () => string } {
  const tree = new FileTree({
    'etc/NetworkManager/NetworkManager.conf': '',
    'usr/lib/systemd/system/docker.service': '[Service]\nExecStart=/usr/bin/dockerd\n',
    calls: '',
  });
  symlinkSync('f00dfeed', tree.path('run/systemd/units/invocation:NetworkManager.service'));
  const script = `#!/bin/sh\necho "$*" >>${tree.path('calls')}\nexit ${exitCode}\n`;
  writeFileSync(tree.path('bin/nmcli'), script, { mode: 0o755 });
  vi.stubEnv('PATH', tree.path('bin'));
  onTestFinished(() => void vi.unstubAllEnvs());
  return { tree, calls: () => readFileSync(tree.path('calls'), 'utf8') };
}

describe("NetworkManager's file for docker0", () => {
  test('comes with the drop-in, and is loaded once', async () => {
    const { tree, calls } = startHost();
    const options = { bip: '10.5.42.1/24', bip6: null, mtu: '1450', ipMasq: true };
    const noEngine = { DOCKER_HOST: 'unix:///nonexistent/docker.sock' };
    for (const changed of [true, false])
      expect(await applyDropIn(PLACES, new DockerUnit(tree.root), noEngine, options)).toMatchObject({
        changed,
      });
    expect(readFileSync(tree.path(DOCKER0_FILE), 'utf8')).toContain(
      'unmanaged-devices+=interface-name:docker0\n',
    );
    expect(calls()).toBe('general reload conf\n');
  });

  test('is added to a drop-in that is already installed, and to no host without one', async () => {
    const unit = new DockerUnit(startHost().tree.root);
    expect(await unmanageDocker0OfDropIn(unit)).toEqual(UNCHANGED);
    await unit.writeDropIn(dropIn('/usr/bin/dockerd', PLACES));
    expect(await unmanageDocker0OfDropIn(unit)).toMatchObject({ changed: true });
  });

  test('is not written on a host without NetworkManager', async () => {
    const { root } = new FileTree();
    expect(await unmanageDocker0(root)).toEqual(UNCHANGED);
    expect(existsSync(`${root}/etc`)).toBe(false);
  });

  test('is removed, and NetworkManager is told', async () => {
    const { tree, calls } = startHost();
    await unmanageDocker0(tree.root);
    expect(await releaseDocker0(tree.root)).toEqual({ changed: true, notes: [] });
    expect(existsSync(tree.path(DOCKER0_FILE))).toBe(false);
    expect(calls()).toBe('general reload conf\n'.repeat(2));
  });

  test('is neither rewritten nor removed once it was edited', async () => {
    const { tree } = startHost();
    tree.write(DOCKER0_FILE, '');
    expect(await unmanageDocker0(tree.root)).toEqual(UNCHANGED);
    expect(await releaseDocker0(tree.root)).toEqual(UNCHANGED);
    expect(readFileSync(tree.path(DOCKER0_FILE), 'utf8')).toBe('');
  });

  test.each([
    ['is removed by a purge of the Debian package', '', false],
    ['survives a purge of the Debian package once it was edited', '[main]\ndns=none\n', true],
  ])('%s', async (_, addition, stays) => {
    const { tree, calls } = startHost();
    await unmanageDocker0(tree.root);
    const path = tree.path(DOCKER0_FILE);
    writeFileSync(path, addition, { flag: 'a' });
    const postrm = readFileSync(new URL('../../../../deploy/debian/postrm', import.meta.url), 'utf8');
    const definition = /^release_docker0\(\) \{$.*?^\}$/ms.exec(postrm)?.[0];
    execFileSync('/bin/sh', ['-ec', `${definition}\nrelease_docker0 "$0"`, path], {
      env: { PATH: `${tree.path('bin')}:/usr/bin:/bin` },
    });
    expect(existsSync(path)).toBe(stays);
    expect(calls()).toBe('general reload conf\n'.repeat(stays ? 1 : 2));
  });

  test('gives a warning if it cannot be written or loaded', async () => {
    const { tree } = startHost(1);
    expect((await unmanageDocker0(tree.root)).notes).toContainEqual(
      expect.stringContaining('did not reload'),
    );
    const blocked = new FileTree({ 'etc/NetworkManager/conf.d': '' });
    expect(await unmanageDocker0(blocked.root)).toEqual({
      changed: false,
      notes: [expect.stringContaining(`cannot write ${DOCKER0_FILE}`)],
    });
  });
});
