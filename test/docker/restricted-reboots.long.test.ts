/**
 * Two applications behind real Traefik on an enforced network, from the current Compose, through a reboot of each host.
 * Each application connects to its database once, as it starts. Only in the long run.
 */
import { existsSync } from 'node:fs';
import { describe, expect, test } from 'vitest';
import { bootDockerHost } from '../support/docker/booted-host.ts';
import { CURRENT_COMPOSE } from '../support/docker/compose.ts';
import type { DebianRoot } from '../support/docker/debian-root.ts';
import { TRAEFIK } from '../support/docker/discovery.ts';
import { passes } from '../support/eventually.ts';
import { useLab } from '../support/lab/use-lab.ts';

const PROJECTS = ['blog', 'shop'];
const MOUNTS = ['/usr', '/lib', '/lib64', TRAEFIK].filter(existsSync).map((path) => `${path}:${path}:ro`);
const BOX = { image: 'tools', restart: 'unless-stopped', stop_signal: 'KILL', volumes: MOUNTS };
/** Docker's API waits for a container with this runtime, as it would for a network volume. */
const SLOW_RUNTIME = '#!/bin/sh\ncase "$*" in *" create "*) sleep 8;; esac\nexec runc "$@"\n';

function application(project: string): object {
  // Names on other hosts wait for Docker's API, so the lookup is repeated. The connection is not.
  const start = `
    until getent hosts db; do sleep 1; done
    { cat /data/migrated; busybox wget -qO- db; } >/index.html 2>&1
    exec busybox httpd -f`;
  return {
    db: { ...BOX, command: ['sh', '-c', `echo ${project} >/index.html; exec busybox httpd -f`] },
    app: {
      ...BOX,
      volumes: [...MOUNTS, '/data'],
      pre_start: [{ command: ['sh', '-c', 'busybox timeout 30 busybox wget -qO /data/migrated db'] }],
      command: ['sh', '-c', start],
      expose: [80],
      labels: ['traefik.enable=true', `traefik.http.routers.${project}.rule=Host(\`${project}\`)`],
    },
  };
}

const PROXY = {
  traefik: {
    ...BOX,
    volumes: [...MOUNTS, '/run/tsflannel/docker/web:/discovery:ro'],
    ports: ['80:80'],
    command: [
      TRAEFIK,
      '--entryPoints.web.address=:80',
      '--providers.docker.exposedByDefault=false',
      '--providers.docker.endpoint=unix:///discovery/docker.sock',
      '--global.checkNewVersion=false',
    ],
  },
};

async function up(root: DebianRoot, name: string, services: object, service: string): Promise<void> {
  const file = { name, services, networks: { default: { name: 'web', external: true } } };
  await root.run([CURRENT_COMPOSE, '--file=-', 'up', '--detach', service], { input: JSON.stringify(file) });
}

describe('applications behind Traefik on an enforced network', { timeout: 400_000 }, () => {
  let a: DebianRoot;
  let b: DebianRoot;

  useLab(async (lab) => {
    const lan = await lab.l2('lan');
    await lan.ip(`address add 10.99.1.1/24 dev ${lan.bridge}`);
    a = await bootDockerHost(lab, lan, 'host-a', '10.99.1.11');
    b = await bootDockerHost(lab, lan, 'host-b', '10.99.1.12');
  });

  async function bothServe(): Promise<void> {
    for (const project of PROJECTS) {
      const request = `busybox timeout 5 busybox wget -Y off -qO- --header 'Host: ${project}' ${a.host.address}`;
      await passes(
        `${project} serves`,
        async () => expect(await b.shell(request)).toBe(`${project}\n${project}\n`),
        120_000,
      );
    }
  }

  test('each init container and application reaches its own database', async () => {
    const token = /tsf1\.\S+/.exec(await a.shell('tsflannel init --docker --timeout 60s'))?.[0];
    await b.shell(`tsflannel join ${token} ${a.host.address} --docker --timeout 60s`);
    await a.shell(
      'tsflannel network create web --share-labels traefik --policy enforce --allow-from edge/traefik --timeout 60s',
    );
    for (const project of PROJECTS) await up(a, project, application(project), 'db');
    await up(a, 'edge', PROXY, 'traefik');
    await passes('the databases are known', () => b.shell('tsflannel names | grep shop-db-1'));
    for (const project of PROJECTS) await up(b, project, application(project), 'app');
    await bothServe();
  });

  test.each(['host-b', 'host-a'])(
    'they come back after a reboot of %s, beside a slow container',
    async (name) => {
      const root = name === 'host-a' ? a : b;
      await root.run(['tee', '/usr/local/bin/slow-runc'], { input: SLOW_RUNTIME });
      await root.shell(`
      chmod +x /usr/local/bin/slow-runc
      echo '{"runtimes": {"slow": {"path": "/usr/local/bin/slow-runc"}}}' >/etc/docker/daemon.json
      systemctl reload docker`);
      await passes('Docker has the runtime', () => root.shell('docker info | grep slow'));
      const volumes = MOUNTS.map((mount) => `--volume ${mount}`).join(' ');
      await root.shell(
        `docker run -d --restart always --stop-signal KILL --runtime slow --network none ${volumes} tools sleep inf`,
      );

      await root.shutDown();
      await root.cutPower();
      await root.boot();
      await bothServe();
      for (const project of PROJECTS) {
        const query = `docker exec ${project}-app-1 busybox timeout 5 busybox wget -qO- db`;
        await passes('the database responds', async () => expect(await b.shell(query)).toBe(`${project}\n`));
      }
    },
  );
});
