/**
 * Podman 5 on a host with systemd and firewalld that has nftables and no iptables, through a reboot. Its peer
 * has no runtime. Also an upgrade and a downgrade without the modules of iptables. Only in the long run.
 */
import { join } from 'node:path';
import { expect, test } from 'vitest';
import type { Status } from '../../src/api/status.ts';
import { DebianRoot } from '../support/docker/debian-root.ts';
import { startFirewalld } from '../support/docker/firewalld.ts';
import { installPodman } from '../support/docker/podman.ts';
import { becomes, passes } from '../support/eventually.ts';
import { Agent, executable } from '../support/lab/agent.ts';
import { configFile } from '../support/lab/cluster.ts';
import { installTools, WITHOUT_MODULES } from '../support/lab/firewall-tools.ts';
import { siteWithClient } from '../support/lab/forwarded-ports.ts';
import type { Container, Host, Lab } from '../support/lab/lab.ts';
import { arrives, isBlocked, listen, PORT, seenAs } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { unpackReleasedBuild } from '../support/releases/build.ts';

const PUBLISHED_PORT = 7000;
const STEP = { timeout: 400_000 };

let lab: Lab;
let root: DebianRoot;
let peer: Agent;
let remote: Container;
let external: Host;

useLab(async (created) => {
  lab = created;
  const site = await siteWithClient(lab);
  root = await DebianRoot.on(await site.host('podman', 11, 'trixie'));
  external = await site.host('external', 20);
  peer = new Agent(site.client);
});

async function status(): Promise<Status> {
  return JSON.parse((await root.tryRun(['tsflannel', 'status', '--json'])).stdout);
}

async function expectWorkingHost(): Promise<void> {
  const format = '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}';
  const address = (await root.run(['podman', 'inspect', '--format', format, 'web'])).trim();
  const seenBy = async (server: string): Promise<string> =>
    (await root.shell(`podman exec web nc -w 5 ${server} ${PORT}`)).trim();

  await passes('the remote container reaches the local one', () => seenAs(remote, address));
  expect(await seenBy(remote.address)).toBe(address);
  expect(await seenBy(external.address)).toBe(root.host.address);
  await passes('DNS has the container', async () =>
    expect(await root.shell('podman exec web nslookup -type=a web.tsflannel.internal.')).toContain(address),
  );

  expect(await seenAs(external, root.host.address, PUBLISHED_PORT)).toBe('hello\n');
  await external.ip(`route replace ${address} via ${root.host.address}`);
  expect(await isBlocked(external, address)).toBe(true);

  await becomes('the status', status, { problems: [], iptablesLacks: 'program' });
  expect(await root.shell('tsflannel doctor')).toContain('uses only nftables');
}

test('Podman and firewalld start without iptables', STEP, async () => {
  await installPodman(root, 'trixie');
  await root.installProgram();
  await root.shell(`
    rm /usr/sbin/iptables* /usr/sbin/ip6tables*
    echo 'firewall_driver = "nftables"' >>/etc/containers/containers.conf
    echo 'nameserver 10.99.1.1' | install -m 644 /dev/stdin /etc/resolv.conf
    systemctl --quiet enable --now podman.socket`);
  await startFirewalld(root, 'trixie');

  expect(await root.shell('firewall-cmd --state')).toBe('running\n');
  expect((await root.tryRun(['sh', '-c', 'command -v iptables-save'])).stdout).toBe('');
});

test('after join and its advice, containers are connected and closed to external hosts', STEP, async () => {
  const config = configFile(peer.host, { Network: '10.5.0.0/16', AllowUnencrypted: true });
  const { token } = await peer.init(['--config', config]);
  remote = await peer.container(lab);
  for (const server of [remote, external]) await listen(server);

  const advice = await root.shell(
    `tsflannel join ${token} ${peer.host.address} --docker --timeout 180s 2>&1`,
  );
  for (const command of advice.match(/(?<="|^ *(?:sudo )?)firewall-cmd [^"\n]*/gm) ?? [])
    await root.shell(command);
  const server = `nc -ll -p ${PORT} -e /bin/busybox echo hello`;
  await root.shell(
    `podman run -d --name web --network tsflannel -p ${PUBLISHED_PORT}:${PORT} busybox ${server}`,
  );

  await expectWorkingHost();
});

test('they still are after a reboot', STEP, async () => {
  await root.powerCycle();
  await root.shell('podman start web');

  await expectWorkingHost();
  expect(await root.shell('nft list tables')).toContain('table ip tsflannel-routing');
});

test('without the modules, the LANs stay apart through an upgrade and a downgrade', STEP, async () => {
  await using released = await unpackReleasedBuild('0.10.0');
  const front = await lab.l2('front');
  const host = await lab.host('lean', { l2: front, address: '10.98.1.1/24' });
  const client = await lab.host('front-host', { l2: front, address: '10.98.1.2/24', gateway: '10.98.1.1' });
  const server = await lab.namespace('back-host');
  await host.configure([
    `link add eth1 up type veth peer name eth0 netns ${server.netns}`,
    'address add 10.98.2.1/24 dev eth1',
  ]);
  await server.configure([
    'link set eth0 up',
    'address add 10.98.2.2/24 dev eth0',
    'route add default via 10.98.2.1',
  ]);
  const crosses = (): Promise<boolean> =>
    arrives({ from: client, to: server, destination: '10.98.2.2' }, false);

  const PATH = installTools(join(host.directory, 'tools'), { iptables: WITHOUT_MODULES, lacksLegacy: true });
  const agent = new Agent(host, released.executable, { PATH });
  await agent.init(['--ip-masq', '--iface', 'eth0']);
  const container = await agent.container(lab);
  await listen(client);
  expect([await host.sysctl('net.ipv4.ip_forward'), await crosses()]).toEqual(['1', false]);

  for (const build of [executable(), released.executable, executable()]) {
    agent.executable = build;
    await agent.restart();
    expect(await crosses()).toBe(false);
  }
  await passes('the container gets replies', () => seenAs(container, client.address));
  expect(await host.run(['iptables-save'])).not.toContain('TSFLANNEL');
});
