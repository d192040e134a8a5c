/**
 * Three hosts with NetworkManager and the newest firewalld, set up by the README and the printed advice alone. host-b
 * has its interface in the zone internal, and host-c is behind a router. Only in the long run.
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { DebianRoot } from '../support/docker/debian-root.ts';
import { NEWEST_ROOT, startNewestFirewalld } from '../support/docker/firewalld.ts';
import { isManaged, NETWORKING_OFF_AND_ON, startNetworkManager } from '../support/docker/network-manager.ts';
import { buildArchive, packBuilt } from '../support/docker/packages.ts';
import { followAdvice, statusProblems } from '../support/docker/printed-advice.ts';
import { becomes, passes } from '../support/eventually.ts';
import type { L2, Lab } from '../support/lab/lab.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { dropInLine, initAndJoins } from '../support/manual/readme.ts';
import { repository } from '../support/repository.ts';

const DOCKER0_FILE = '/etc/NetworkManager/conf.d/tsflannel-docker0.conf';
const PREAMBLE = 'exec 2>&1; export TSFLANNEL_TIMEOUT=90s';

const directory = mkdtempSync(join(tmpdir(), 'tsflannel-archive-'));
let archive: string;
beforeAll(async () => {
  archive = await buildArchive(await packBuilt(join(directory, 'tree')), directory, process.arch);
}, 600_000);
afterAll(() => rmSync(directory, { recursive: true }));

async function startHost(lab: Lab, name: string, l2: L2, address: string, zone = ''): Promise<DebianRoot> {
  const gateway = address.replace(/\d+\/24$/, '1');
  const root = await DebianRoot.on(await lab.host(name, { l2, address, gateway }), {}, NEWEST_ROOT);
  for (const file of [archive, join(repository, 'deploy/install.sh')]) await root.put(file, '/srv');
  await startNewestFirewalld(root);
  await root.shell(`
    hostname ${name}
    echo ${name} >/etc/hostname
    echo nameserver ${gateway} | install -m 644 /dev/stdin /etc/resolv.conf`);
  await startNetworkManager(root, address, gateway, zone);
  await root.shell(`
    systemctl --quiet enable --now docker
    tar -c -C /usr/bin busybox | docker import - tools
    cd /srv
    sha256sum *.tar.gz >SHA256SUMS`);
  return root;
}

describe('NetworkManager and the newest firewalld', { timeout: 600_000 }, () => {
  const hosts = new Map<string, DebianRoot>();
  let a: DebianRoot;
  let b: DebianRoot;
  let c: DebianRoot;

  useLab(async (lab) => {
    const [near, far] = [await lab.l2('near'), await lab.l2('far')];
    await lab.router('router', [
      { l2: near, address: '10.0.0.1/24' },
      { l2: far, address: '10.0.1.1/24' },
    ]);
    a = await startHost(lab, 'host-a', near, '10.0.0.11/24');
    b = await startHost(lab, 'host-b', near, '10.0.0.12/24', 'internal');
    c = await startHost(lab, 'host-c', far, '10.0.1.13/24');
    for (const root of [a, b, c]) hosts.set(root.host.name, root);
  });

  async function expectConnected(): Promise<void> {
    const addressOf = (root: DebianRoot): Promise<string> =>
      root.shell("docker inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' web");
    for (const server of hosts.values())
      for (const client of hosts.values())
        await passes(`${client.host.name} reaches the container of ${server.host.name}`, async () => {
          const address = (await addressOf(server)).trim();
          expect(await client.shell(`docker exec web /busybox nc -w 3 ${address} 80`)).toBe('hello\n');
        });
    for (const root of hosts.values()) await becomes('the problems', () => statusProblems(root), []);
  }

  const startServer = (root: DebianRoot, options = ''): Promise<string> =>
    root.shell(
      `docker run -d --name web --restart always --stop-signal KILL ${options} tools /busybox nc -ll -p 80 -e /busybox echo hello`,
    );

  test('the installation leaves docker0 to NetworkManager', async () => {
    for (const root of hosts.values()) {
      await root.shell('sh /srv/install.sh /srv');
      expect(await isManaged(root, 'docker0')).toBe(true);
    }
  });

  test("the README's commands and their advice connect the containers", async () => {
    let token = '';
    for (const { host, line } of initAndJoins()) {
      const root = hosts.get(host) as DebianRoot;
      const output = await root.shell(`${PREAMBLE}\n${line.replace('TOKEN', token)}`);
      token ||= /tsf1\.\S+/.exec(output)?.[0] ?? '';
      await followAdvice(root, output);
    }
    for (const root of hosts.values()) {
      await root.shell(dropInLine());
      await startServer(root);
      for (const device of ['docker0', 'flannel.1']) expect(await isManaged(root, device)).toBe(false);
    }
    await expectConnected();
    expect(await b.shell('firewall-cmd --zone=public --list-all')).not.toMatch(/6473|8472|tsflannel/);
  });

  test('they stay connected when networking is turned off and on', async () => {
    for (const root of hosts.values()) await root.shell(NETWORKING_OFF_AND_ON);
    await expectConnected();
  });

  test('they are connected after a reboot of all hosts', async () => {
    for (const root of hosts.values()) await root.cutPower();
    await Promise.all([a, b, c].map((root) => root.boot()));
    await expectConnected();
  });

  test.each([
    ['doctor --fix', 'tsflannel doctor --fix'],
    ['the last step of an upgrade', 'tsflannel service install'],
    ['a restart of Docker', 'systemctl restart docker'],
  ])('doctor reports a managed docker0, and %s ends that', async (_, command) => {
    await a.shell(`rm ${DOCKER0_FILE}; nmcli general reload conf; nmcli device set docker0 managed yes`);
    await becomes('the report', () => a.shell('tsflannel doctor'), /NetworkManager manages docker0/);
    await a.shell(command);
    expect(await isManaged(a, 'docker0')).toBe(false);
    await passes('the report ends', async () =>
      expect(await a.shell('tsflannel doctor')).not.toContain('NetworkManager'),
    );
    await expectConnected();
  });

  test('a host that switches to the network tsflannel releases docker0, and stays connected', async () => {
    await c.shell(`
      docker rm --force web
      rm /etc/systemd/system/docker.service.d/tsflannel.conf
      echo '{ "bip": "172.17.0.1/16" }' | install -D -m 644 /dev/stdin /etc/docker/daemon.json
      systemctl daemon-reload
      systemctl restart docker
      tsflannel docker-opts --apply
      test ! -e ${DOCKER0_FILE}`);
    await startServer(c, '--network tsflannel');
    await c.shell(NETWORKING_OFF_AND_ON);
    await expectConnected();
  });

  test('a host that leaves releases docker0', async () => {
    await b.shell('docker rm --force web');
    expect(await b.shell('tsflannel leave --yes --json')).toContain(DOCKER0_FILE);
    await b.shell(`test ! -e ${DOCKER0_FILE}`);
  });
});
