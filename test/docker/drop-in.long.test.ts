/**
 * The lifecycle of Docker's drop-in on a host with systemd, from an upgrade to undoing the move of docker0. Only in the long
 * run.
 */
import { describe, expect, test } from 'vitest';
import { OPTIONS_FILE } from '../../src/runtime/startup/drop-in.ts';
import { bootDockerHost } from '../support/docker/booted-host.ts';
import { type DebianRoot, PROGRAM } from '../support/docker/debian-root.ts';
import { becomes, eventually, until } from '../support/eventually.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { importImage, readPage } from '../support/manual/manual.ts';
import { oldDropIn, wrappingDropIn } from '../support/releases/old-drop-in.ts';
import { OLDEST_SUPPORTED, releasePath } from '../support/releases/releases.ts';

const DROP_INS = '/etc/systemd/system/docker.service.d';
const DROP_IN = `${DROP_INS}/tsflannel.conf`;
const APPLY = 'tsflannel docker-opts --format dropin --apply';
const RESTART = 'systemctl daemon-reload; systemctl reset-failed; systemctl restart docker';
const OLD_PROGRAM = '/usr/local/package';
const TCP = '-H tcp://127.0.0.1:2375';
const PLACES = { dataDir: '/var/lib/tsflannel', subnetFile: '/run/flannel/other.env' };

let root: DebianRoot;
let probes = 0;

const useProgram = (folder: string) =>
  root.shell(`ln -sf ${folder}/dist/src/main.js /usr/local/bin/tsflannel`);
const override = (options: string) =>
  root.shell(
    `printf '[Service]\nExecStart=\nExecStart=dockerd -H fd:// ${options}\n' >${DROP_INS}/override.conf`,
  );
const setDaemonJson = (keys: string) => root.shell(`echo '{${keys}}' >/etc/docker/daemon.json`);

async function commandAfterRestart(): Promise<string> {
  await root.shell(RESTART);
  const command = await root.dockerCommand();
  expect(command).toContain('--bip=10.5.1.1/24');
  return command;
}

/** Removes the network tsflannel once the agent has reconnected to Docker. It would recreate one whose removal it missed. */
async function removeNetwork(): Promise<void> {
  const name = `probe-${++probes}`;
  await root.shell(`docker run --detach --name ${name} --network tsflannel box sleep 1d`);
  await until(`ps lists ${name}`, async () => (await root.shell('tsflannel ps --json')).includes(name));
  await root.shell(`docker rm --force ${name}; docker network rm tsflannel`);
}

async function bothReport(words: string, exitCode: number): Promise<void> {
  for (const command of ['status', 'doctor'])
    await becomes(command, () => root.tryRun(['tsflannel', command, '--json']), {
      code: exitCode,
      stdout: new RegExp(words),
    });
}

describe("Docker's drop-in", { timeout: 300_000 }, () => {
  useLab(async (lab) => {
    root = await bootDockerHost(lab, await lab.l2('x'), 'a', '10.99.1.11');
    await importImage(root, 'box', [], ['/bin/busybox']);
    await root.put(releasePath(OLDEST_SUPPORTED, 'build.tgz'), '/usr/local');
    await root.shell(`
      tar -xzf /usr/local/build.tgz -C /usr/local
      ln -s ${PROGRAM}/node_modules ${OLD_PROGRAM}
      chmod +x ${OLD_PROGRAM}/dist/src/main.js
      mkdir -p ${DROP_INS} /etc/docker`);
    await useProgram(OLD_PROGRAM);
    await override(TCP);
    await root.shell(`tsflannel init --detach --subnet-file ${PLACES.subnetFile} --timeout 120s; ${APPLY}`);
    await root.run(['tee', DROP_IN], { input: oldDropIn(`dockerd -H fd:// ${TCP}`, PLACES) });
    await root.shell(RESTART);
  });

  test('an upgrade prints a change that the drop-in of 0.8.0 hides, and leaves it to the user', async () => {
    await override('');
    await useProgram(PROGRAM);
    expect(await root.shell('tsflannel service install')).toMatch(new RegExp(`${TCP}.*\n.*${APPLY}`));
    expect(await commandAfterRestart()).toContain(TCP);
    await bothReport('docker-drop-in-outdated', 0);
  });

  test('an upgrade converts a drop-in that hides nothing, without restarting Docker', async () => {
    await override(TCP);
    const pid = await root.shell('cat /run/docker.pid');
    expect(await root.shell('tsflannel service install')).toContain(`Updated ${DROP_IN}`);
    expect(await root.shell('cat /run/docker.pid')).toBe(pid);
  });

  test('a start of Docker converts the drop-in of 0.9.0, and that start has the lease', async () => {
    await root.run(['tee', DROP_IN], { input: wrappingDropIn(`dockerd -H fd:// ${TCP}`, PLACES) });
    await root.shell(`rm -f ${OPTIONS_FILE}`);
    expect(await commandAfterRestart()).toContain(TCP);
    expect(await root.shell('systemctl show --value --property ExecStart docker')).toContain('path=dockerd ');
  });

  test('after a downgrade Docker starts with --bip, and takes up a changed override', async () => {
    await useProgram(OLD_PROGRAM);
    await override('--label rack=6');
    expect(await commandAfterRestart()).toMatch(/ --label rack=6 --bip=\S+ --mtu=\d+\n$/);
    await useProgram(PROGRAM);
  });

  test('a boot takes up a changed override, and the drop-in keeps its subnet.env', async () => {
    await override('--label rack=7');
    await root.powerCycle();
    expect(await root.dockerCommand()).toContain('fd:// --label rack=7 --bip=10.5.1.1/24');
    expect(await root.shell(`cat ${DROP_IN}`)).toContain('EnvironmentFile=-/run/flannel/other.env');
  });

  test('with a read-only /etc Docker starts with its last command, which is reported', async () => {
    await root.shell(`rm ${DROP_INS}/override.conf; mount --bind --read-only ${DROP_INS} ${DROP_INS}`);
    expect(await commandAfterRestart()).toContain('rack=7');
    await bothReport('docker-drop-in-outdated', 0);
    await root.shell(`umount ${DROP_INS}`);
  });

  test('Docker starts although tsflannel hangs, and logs that', async () => {
    const warnings = () => root.shell('journalctl --sync; journalctl --priority warning --output cat');
    expect(await warnings()).not.toContain('timed out, so Docker');
    expect(await root.shell('systemctl status --full --lines 0 docker')).not.toContain('timed out');
    await root.shell(
      `printf '#!/bin/sh\nexec sleep infinity\n' | install /dev/stdin /usr/local/bin/tsflannel`,
    );
    expect(await commandAfterRestart()).toContain('rack=7');
    await becomes('the warnings', warnings, /The refresh of the drop-in timed out, so Docker/);
    await useProgram(PROGRAM);
  });

  test('Docker starts after a package has moved dockerd', async () => {
    await root.shell(
      'mv /usr/sbin/dockerd /usr/bin; sed -i s,sbin/dockerd,bin/dockerd, /lib/systemd/system/docker.service',
    );
    expect(await commandAfterRestart()).toMatch(/^\/usr\/bin\/dockerd /);
  });

  test('the copy for configuration management stays as it is until the unit changes', async () => {
    const shipped = `${PROGRAM}/deploy/docker-tsflannel.conf`;
    await root.shell(`cp ${shipped} ${DROP_IN}; ${RESTART}; cmp ${shipped} ${DROP_IN}`);
    await override('--label rack=8');
    expect(await commandAfterRestart()).toContain('rack=8');
  });

  test('a key that is added to daemon.json is advisory until Docker is down', async () => {
    // After so many restarts of Docker, the agent warns for a minute that a program keeps changing its rules.
    await root.shell('systemctl restart tsflannel');
    await setDaemonJson('"mtu": 1450');
    await bothReport('docker-settings-conflict', 0);
    await expect(root.shell(RESTART)).rejects.toThrow();
    // The file of the socket stays, although systemd has given up.
    await eventually('the socket unit has failed', () => root.shell('systemctl is-failed docker.socket'));
    await bothReport('Docker cannot start', 3);
  });

  test('icc=false gets a warning, whose advice keeps containers apart', async () => {
    await setDaemonJson('"icc": false');
    const warning = await root.shell(`${APPLY} 2>&1; ${RESTART}`);
    await bothReport('docker-icc-overridden', 0);
    await root.shell(`${/docker network create[^"]+/.exec(warning)}`);
    const pingOn = (network: string) =>
      root.shell(`
        id=$(docker run --detach --network ${network} box sleep 1d)
        docker run --rm --network ${network} box ping -c1 -W2 $(docker inspect --format '{{.NetworkSettings.Networks.${network}.IPAddress}}' $id) || true
        docker rm --force $id`);
    expect(await pingOn('bridge')).toContain('1 packets received');
    expect(await pingOn('private')).toContain('0 packets received');
  });

  test("Docker starts with the guide's range, although another network has docker0's first one", async () => {
    expect(await root.shell('docker network inspect private')).toContain('172.17.0.0/16');
    await setDaemonJson(`${/"bip": "[^"]+"/.exec(readPage('docker.md'))}`);
    expect(await root.shell(`rm ${DROP_IN}; ${RESTART}; tsflannel docker-opts --apply`)).toContain(
      'network tsflannel has',
    );
  });

  test('undoing the move works as docker-opts --apply prints it', async () => {
    await setDaemonJson('');
    await removeNetwork();
    await root.shell(`${APPLY}; ${RESTART}`);
    const advice = await root.shell('tsflannel docker-opts --apply');
    await setDaemonJson(`${/"bip": "[^"]+"/.exec(advice)}`);
    await root.shell(`rm ${DROP_IN}; ${/systemctl [^"]+/.exec(advice)}`);
    expect(await root.shell('tsflannel docker-opts --apply >&2; docker network inspect tsflannel')).toContain(
      '10.5.1.0/24',
    );
  });

  test("the range that down names avoids Docker's networks and the host's routes", async () => {
    await setDaemonJson('');
    await removeNetwork();
    const advice = await root.shell(`
      ${APPLY}; ${RESTART}
      docker network create --subnet 172.16.0.0/24 blog
      ip route add 172.16.1.0/24 via 10.99.1.1
      tsflannel down --purge --yes`);
    await setDaemonJson(`${/"bip": "[^"]+"/.exec(advice)}`);
    expect(await root.shell(`${RESTART}; docker run --rm box ip address`)).toContain('172.16.2.2/24');
  });
});
