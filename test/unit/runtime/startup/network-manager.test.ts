import { execFileSync } from 'node:child_process';
import { existsSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs';
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { applyDropIn } from '../../../../src/cli/docker/docker-apply.ts';
import { TRANSIT_DEVICE, WIREGUARD_DEVICE } from '../../../../src/linux/desired-state.ts';
import { Ethtool } from '../../../../src/linux/netlink/devices/ethtool.ts';
import { DockerUnit } from '../../../../src/runtime/startup/docker-unit.ts';
import { dropIn } from '../../../../src/runtime/startup/drop-in.ts';
import {
  DOCKER0_FILE,
  refreshNetworkManager,
  releaseDocker0,
  unmanageDocker0,
} from '../../../../src/runtime/startup/network-manager.ts';
import { FORMER_DEVICES_TEXT, FORMER_DOCKER0_TEXT } from '../../../support/docker/network-manager.ts';
import { FileTree } from '../../../support/file-tree.ts';

const PLACES = { dataDir: '/var/lib/tsflannel', subnetFile: '/run/flannel/subnet.env' };
const UNCHANGED = { changed: false, notes: [] };
const COPY = '/etc/NetworkManager/conf.d/tsflannel.conf';
const RELOAD = 'general reload conf\n';

const released = (...names: readonly string[]): string =>
  names.map((name) => `device set ${name} managed no\n`).join('');
const shown = (name: string, state = '10 (unmanaged)', type = 'bridge'): string =>
  `GENERAL.DEVICE:${name}\nGENERAL.TYPE:${type}\nGENERAL.DRIVER:igb\nGENERAL.DRIVER-VERSION:5.4\nGENERAL.STATE:${state}\n\n`;

/** A host with Docker and a running NetworkManager, whose nmcli records its changes and exits with this code. */
function startHost(exitCode = 0): { readonly tree: FileTree; readonly calls: () => string } {
  const tree = new FileTree({
    'etc/NetworkManager/NetworkManager.conf': '',
    'usr/lib/systemd/system/docker.service': '[Service]\nExecStart=/usr/bin/dockerd\n',
    calls: '',
    devices: shown('docker0'),
    configuration: '',
  });
  symlinkSync('f00dfeed', tree.path('run/systemd/units/invocation:NetworkManager.service'));
  const script = `#!/bin/sh\n[ "$1" != --terse ] || exec /bin/cat ${tree.path('devices')}\necho "$*" >>${tree.path('calls')}\nexit ${exitCode}\n`;
  writeFileSync(tree.path('bin/nmcli'), script, { mode: 0o755 });
  writeFileSync(tree.path('bin/NetworkManager'), `#!/bin/sh\n/bin/cat ${tree.path('configuration')}\n`, {
    mode: 0o755,
  });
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
      'match-device=interface-name:docker0\nmanaged=0\n',
    );
    expect(calls()).toBe(released('docker0') + RELOAD);
  });

  test('is added to a drop-in that is already installed, and to no host without one', async () => {
    const unit = new DockerUnit(startHost().tree.root);
    expect(await refreshNetworkManager(unit)).toEqual(UNCHANGED);
    await unit.writeDropIn(dropIn('/usr/bin/dockerd', PLACES));
    expect(await refreshNetworkManager(unit)).toMatchObject({ changed: true });
  });

  test('is not written on a host without NetworkManager', async () => {
    const { root } = new FileTree();
    expect(await unmanageDocker0(root)).toEqual(UNCHANGED);
    expect(existsSync(`${root}/etc`)).toBe(false);
  });

  test('is removed without handing the bridge back', async () => {
    const { tree, calls } = startHost();
    await unmanageDocker0(tree.root);
    expect(await releaseDocker0(tree.root)).toEqual({ changed: true, notes: [] });
    expect(existsSync(tree.path(DOCKER0_FILE))).toBe(false);
    expect(calls()).toBe(released('docker0') + RELOAD);
  });

  test('is neither rewritten nor removed once it was edited', async () => {
    const { tree } = startHost();
    tree.write(DOCKER0_FILE, '');
    expect(await unmanageDocker0(tree.root)).toEqual(UNCHANGED);
    expect(await releaseDocker0(tree.root)).toEqual(UNCHANGED);
    expect(readFileSync(tree.path(DOCKER0_FILE), 'utf8')).toBe('');
  });

  test.each([
    ['is removed by a purge of the Debian package', (text: string) => text, false],
    ['of 0.10.0 is removed by a purge of the Debian package', () => FORMER_DOCKER0_TEXT, false],
    ['survives a purge of the Debian package once it was edited', (text: string) => `${text}[main]\n`, true],
  ])('%s', async (_, change, stays) => {
    const { tree } = startHost();
    await unmanageDocker0(tree.root);
    const path = tree.path(DOCKER0_FILE);
    writeFileSync(path, change(readFileSync(path, 'utf8')));
    const postrm = readFileSync(new URL('../../../../deploy/debian/postrm', import.meta.url), 'utf8');
    const definition = /^release_docker0\(\) \{$.*?^\}$/ms.exec(postrm)?.[0];
    execFileSync('/bin/sh', ['-ec', `${definition}\nrelease_docker0 "$0"`, path], {
      env: { PATH: `${tree.path('bin')}:/usr/bin:/bin` },
    });
    expect(existsSync(path)).toBe(stays);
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

describe('the files of 0.10.0', () => {
  test('are converted, and only our devices are released, before the reload', async () => {
    const { tree, calls } = startHost();
    const own = [
      'docker0',
      'flannel.1',
      'flannel-v6.1',
      WIREGUARD_DEVICE,
      TRANSIT_DEVICE,
      'tsfl0',
      'tsfl-12ab',
    ];
    tree.write('devices', [...own, 'eth0', 'flannel0', 'docker01'].map((name) => shown(name)).join(''));
    tree.write(COPY, FORMER_DEVICES_TEXT);
    tree.write(DOCKER0_FILE, FORMER_DOCKER0_TEXT);

    for (const changed of [true, false])
      expect(await refreshNetworkManager(new DockerUnit(tree.root))).toMatchObject({ changed });
    for (const path of [COPY, DOCKER0_FILE])
      expect(readFileSync(tree.path(path), 'utf8')).not.toContain('unmanaged-devices');
    expect(calls()).toBe(released(...own) + RELOAD);
  });

  test('count as unedited when the host leaves', async () => {
    const { root } = new FileTree({ [DOCKER0_FILE]: FORMER_DOCKER0_TEXT });
    expect(await releaseDocker0(root)).toEqual({ changed: true, notes: [] });
  });
});

describe('a reload of NetworkManager', () => {
  test.each([
    ['except:type:wifi', '100 (connected)', false],
    ['except:type:wifi', '70 (connecting (getting IP configuration))', false],
    ['except:type:wifi', '100 (connected (externally))', true],
    ['except:type:wifi', '10 (unmanaged)', true],
    ['except:type:wifi;except:interface-name:e?h*', '100 (connected)', true],
    ['except:mac:02:00:00:00:00:ab', '100 (connected)', true],
    ['except:driver:igb/5.*', '100 (connected)', true],
    ['*, except:type:ethernet', '100 (connected)', true],
    ['interface-name:veth*;interface-name:=eth*;interface-name:(', '100 (connected)', true],
    ['except:eth0', '100 (connected)', false],
    ['except:02:00:00:00:00:ab', '100 (connected)', false],
    ['2-0-0-0-0-AB', '100 (connected)', false],
    ['mac:02:00:00:00:00:cd', '100 (connected)', true],
    ['driver:igb/6.*', '100 (connected)', true],
    ['dhcp-plugin:internal', '100 (connected)', false],
    ['dhcp-plugin:dhclient', '100 (connected)', true],
    ['Type:ethernet', '100 (connected)', false],
    ['interface-name:a\\,eth0', '100 (connected)', true],
    ['eth0', '100 (connected)', false],
    ['', '100 (connected)', true],
  ])('with unmanaged-devices=%s and eth0 in state %s is safe: %s', async (list, state, isSafe) => {
    const { tree, calls } = startHost();
    using _mac = vi.spyOn(Ethtool.prototype, 'permanentAddress').mockReturnValue('02:00:00:00:00:ab');
    tree.write('devices', shown('eth0', state, 'ethernet'));
    tree.write('configuration', `[keyfile]\nunmanaged-devices=${list}\n`);

    const { notes } = await refreshNetworkManager(new DockerUnit(tree.root), { reloads: true });
    expect(calls()).toBe(isSafe ? RELOAD : '');
    expect(notes).toEqual(isSafe ? [] : [expect.stringContaining('would take down eth0')]);
  });

  test('does not release docker0 if its file was emptied', async () => {
    const { tree, calls } = startHost();
    tree.write(DOCKER0_FILE, '');
    await refreshNetworkManager(new DockerUnit(tree.root), { reloads: true });
    expect(calls()).toBe(RELOAD);
  });
});
