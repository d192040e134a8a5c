/**
 * Real nginx and Traefik on host-a send requests to replicas on host-b and host-c, while those hosts restart
 * Docker, reboot, and follow docs/guides/maintenance.md. All run systemd. Only in the long run.
 */
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { bootDockerHost } from '../support/docker/booted-host.ts';
import type { DebianRoot } from '../support/docker/debian-root.ts';
import { TRAEFIK } from '../support/docker/discovery.ts';
import { Load, NGINX, request } from '../support/docker/shop.ts';
import { becomes, passes, until } from '../support/eventually.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { runbook } from '../support/manual/runbook.ts';
import { repository } from '../support/repository.ts';

const GUIDE = readFileSync(join(repository, 'docs/guides/maintenance.md'), 'utf8');
const MOUNTS = ['/usr', '/lib', '/lib64', '/etc/passwd', '/etc/group', NGINX, TRAEFIK].filter(existsSync);
const VOLUMES = MOUNTS.map((path) => `--volume ${path}:${path}:ro`).join(' ');
const RUN = `docker run --detach --network shop --restart unless-stopped --tmpfs /var/lib/nginx ${VOLUMES}`;
/** The published ports of host-a. */
const PORTS = { 'nginx by service address': 80, 'nginx by DNS name': 81, Traefik: 82 };
/** A cached DNS response may outlast a graceful stop. */
const { 'nginx by DNS name': _, ...UNCACHED } = PORTS;
const REPLICA_HOSTS = ['host-b', 'host-c'];
const PAUSE_MS = 10;

const PROXY = `
  server { listen 80; location / { proxy_pass http://backend:8000; } }
  server { listen 81; resolver 127.0.0.11; set $name api; location / { proxy_pass http://$name:8000; } }`;
/** As in deploy/examples/shop. */
const STOPS_GRACEFULLY = 'sleep 5; kill -QUIT $!; wait';
const STOPS_AT_ONCE = 'exit';

/** Runs nginx with these servers. `onStop` is what the container does at its stop signal. */
async function runNginx(root: DebianRoot, options: string, servers: string, onStop: string): Promise<void> {
  const config = `daemon off; master_process off; user root; pid /pid; events {} http { access_log off; ${servers} }`;
  const script = `${NGINX} -e stderr -c /opt/nginx.conf & trap '${onStop}' TERM; wait`;
  await root.run(['tee', '/opt/nginx.conf'], { input: config });
  await root.run(['tee', '/opt/start.sh'], { input: script });
  await root.shell(`${RUN} --volume /opt:/opt:ro ${options} tools sh /opt/start.sh`);
}

async function deployReplica(root: DebianRoot, onStop: string): Promise<void> {
  const options = [
    '--name shop-api-1 --network-alias api --label io.tsflannel.service=backend --label traefik.enable=true',
    "--label 'traefik.http.routers.shop.rule=PathPrefix(`/`)'",
    '--label traefik.http.services.shop.loadbalancer.server.port=8000',
    "--health-cmd 'busybox wget -qO- http://127.0.0.1:8000' --health-interval 2s --health-start-period 30s",
  ];
  await root.shell('docker rm --force shop-api-1');
  await runNginx(root, options.join(' '), `server { listen 8000; return 200 ${root.host.name}; }`, onStop);
  await until('the replica is healthy', async () => (await root.shell('docker ps')).includes('(healthy)'));
}

describe('patching hosts behind nginx and Traefik', { timeout: 600_000 }, () => {
  let a: DebianRoot;
  let b: DebianRoot;
  let c: DebianRoot;

  useLab(async (lab) => {
    const lan = await lab.l2('lan');
    await lan.ip(`address add 10.99.1.1/24 dev ${lan.bridge}`);
    a = await bootDockerHost(lab, lan, 'host-a', '10.99.1.11');
    b = await bootDockerHost(lab, lan, 'host-b', '10.99.1.12');
    c = await bootDockerHost(lab, lan, 'host-c', '10.99.1.13');
  });

  function allReplicasServe(): Promise<void> {
    return passes('each proxy reaches both replicas', async () => {
      for (const [proxy, port] of Object.entries(PORTS)) {
        const reached = new Set<string | undefined>();
        for (let count = 0; count < 20; count++) reached.add((await request(a.host, '127.0.0.1', port))[0]);
        expect(reached, proxy).toEqual(new Set(REPLICA_HOSTS));
      }
    });
  }

  async function failsNoRequest(
    action: () => Promise<unknown>,
    ports: typeof UNCACHED = PORTS,
  ): Promise<void> {
    await allReplicasServe();
    const loads = Object.entries(ports).map(([proxy, port]) => ({
      proxy,
      load: new Load(a.host, PAUSE_MS, port),
    }));
    try {
      await action();
      await allReplicasServe();
    } finally {
      await Promise.all(loads.map(({ load }) => load[Symbol.asyncDispose]()));
    }
    for (const { proxy, load } of loads) {
      const failures = load.results.filter((result) => !REPLICA_HOSTS.includes(result));
      process.stdout.write(`${proxy}: ${failures.length} of ${load.results.length} requests failed\n`);
      expect.soft(new Set(load.results), proxy).toEqual(new Set(REPLICA_HOSTS));
    }
  }

  async function reboot(root: DebianRoot, whileOff?: () => Promise<void>): Promise<void> {
    await root.shutDown();
    await root.cutPower();
    await whileOff?.();
    await root.boot();
  }

  async function showsMaintenance(name: string): Promise<void> {
    await passes('the paths are down', async () =>
      expect(await a.shell('tsflannel status')).toMatch(new RegExp(`^${name} .* down`, 'm')),
    );
    const words = new RegExp(`${name}\\b.* in maintenance`, 'i');
    for (const command of ['status', 'status --all', 'doctor', 'ps']) {
      const output = await becomes(command, () => a.shell(`tsflannel ${command} 2>&1 || echo FAILED`), words);
      expect.soft(output).not.toMatch(/^FAILED$/m);
    }
  }

  /** Resolves with what the commands have printed. */
  async function followGuide(root: DebianRoot): Promise<string> {
    const { name } = root.host;
    let printed = '';
    for (const { script } of runbook('Drain, reboot and resume', GUIDE)) {
      if (script !== 'systemctl reboot\n') {
        printed += await root.shell(script);
        continue;
      }
      await reboot(root, () => showsMaintenance(name));
      await becomes('the members', () => root.shell('tsflannel members'), /\(drained\)/);
    }
    return printed;
  }

  test('the proxies reach the replicas of two other hosts', async () => {
    const token = /tsf1\.\S+/.exec(await a.shell('tsflannel init --docker'))?.[0];
    for (const root of [b, c]) await root.shell(`tsflannel join ${token} ${a.host.address} --docker`);
    await a.shell('tsflannel network create shop --share-labels traefik --timeout 60s');
    for (const root of [b, c]) await deployReplica(root, STOPS_GRACEFULLY);
    await b.shell(`${RUN} --name shop-db-1 --stop-signal KILL tools sleep infinity`);
    await runNginx(a, '--publish 80:80 --publish 81:81', PROXY, STOPS_AT_ONCE);
    await a.shell(`
      ${RUN} --publish 82:80 --volume /run/tsflannel/docker/shop:/discovery:ro tools ${TRAEFIK} \\
        --entryPoints.web.address=:80 --providers.docker.exposedByDefault=false \\
        --providers.docker.endpoint=unix:///discovery/docker.sock --global.checkNewVersion=false`);
    await allReplicasServe();
    await passes('all hosts vote', async () =>
      expect(await a.shell('tsflannel status')).toContain('1 may fail'),
    );
  });

  test('with a graceful stop, a restart of Docker fails no request', () =>
    failsNoRequest(() => b.shell('systemctl restart docker'), UNCACHED));

  test('with a graceful stop, a reboot of the leader fails no request', async () => {
    await b.shell('tsflannel member transfer-leader host-b');
    await failsNoRequest(() => reboot(b), UNCACHED);
  });

  test('with a replica that stops at once, a restart of Docker on a drained host fails no request', async () => {
    for (const root of [b, c]) await deployReplica(root, STOPS_AT_ONCE);
    await failsNoRequest(() =>
      c.shell('tsflannel member drain; systemctl restart docker; tsflannel member resume'),
    );
  });

  test('with such replicas, following the guide on one host after the other fails no request', () =>
    failsNoRequest(async () => {
      expect(await followGuide(b)).toContain(/```text\n(.*?)```/s.exec(GUIDE)?.[1]);
      expect(await followGuide(c)).not.toMatch(/Still in use|Warning/);
    }));
});
