/**
 * Docker as a service of a real systemd, which listens at Docker's socket and starts it for anybody who connects. The agent
 * must never cause that, and must find Docker again whenever the administrator has started it.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { beforeAll, describe, expect, test } from 'vitest';
import type { Program } from '../support/command.ts';
import { DebianRoot } from '../support/docker/debian-root.ts';
import { ENGINES, pathOf } from '../support/docker/docker-engine.ts';
import { useLab } from '../support/lab/use-lab.ts';

let root: DebianRoot;
/** Follows the agent's log. */
let journal: Program;

useLab(async (lab) => {
  root = await DebianRoot.start(lab, await lab.l2('x'));
  await root.installProgram();
  await root.shell('tsflannel init --iface eth0 --detach');
  journal = root.start(['journalctl', '--follow', '--no-tail', '--unit', 'tsflannel', '--output', 'cat']);
});

/** Runs a command that starts Docker, and waits until the agent has found that engine. */
async function start(line = 'systemctl start docker'): Promise<void> {
  const finds = (): number =>
    journal.stdout.match(/Connected to Docker \S+ at \/run\/docker\.sock/g)?.length ?? 0;
  const before = finds();
  await root.shell(line);
  await journal.until(() => finds() > before || undefined, 'the agent finds Docker');
}

async function expectStopped(): Promise<void> {
  // The agent checks for an engine twice in this time, and a connection would start Docker at once.
  await delay(1_100);
  const state = 'systemctl show --property=ActiveState,SubState --value docker.service docker.socket';
  expect(await root.shell(state)).toMatch(/^(inactive\ndead|failed\nfailed)\n\nactive\nlistening\n$/);
}

describe.each(ENGINES)('Docker $version', (engine) => {
  beforeAll(async () => {
    await root.shell(`
      systemctl stop docker.socket docker
      rm -rf /etc/docker
      mkdir -p /run/systemd/system/docker.service.d
      cat >/run/systemd/system/docker.service.d/engine.conf <<END
[Unit]
StartLimitIntervalSec=0
[Service]
Environment=PATH=${pathOf(engine)}
ExecStart=
ExecStart=/usr/bin/env dockerd --host fd:// --pidfile /run/elsewhere.pid --data-root /var/lib/docker-${engine.release}
Restart=no
END
      systemctl daemon-reload
      systemctl start docker.socket`);
    await start();
    await root.shell(`
      cd "$(mktemp -d)"
      mkdir bin
      cp /bin/busybox bin/sh
      tar -c . | docker import - box`);
  });

  test('stays stopped even if a container is slow to exit, and is detected when it starts', async () => {
    await root.shell(`
      docker run -itd --stop-timeout 1 box sh
      docker run -itd box sh -c "trap exit TERM; while :; do read -t 1 line; done"
      systemctl stop docker
      systemctl restart tsflannel`);
    await expectStopped();
    await start();
  });

  test('is detected after a restart, also with live-restore, and stays down after being killed', async () => {
    await root.shell(`mkdir -p /etc/docker; echo '{"live-restore": true}' >/etc/docker/daemon.json`);
    await start('systemctl restart docker');
    await root.shell('docker run -itd --name lasting box sh; systemctl stop docker');
    await expectStopped();
    await start();
    expect(await root.shell('docker ps --format "{{.Names}}"')).toBe('lasting\n');
    await root.shell('docker rm --force lasting; systemctl kill --signal KILL --kill-who main docker');
    await expectStopped();
    await start();
  });
});
