/**
 * Podman 5 on a host with systemd and firewalld that has nftables and no iptables, through a reboot. Its peer
 * has no runtime. Only in the long run.
 */
import { expect, test } from 'vitest';
import type { Status } from '../../src/api/status.ts';
import { DebianRoot } from '../support/docker/debian-root.ts';
import { startFirewalld } from '../support/docker/firewalld.ts';
import { installPodman } from '../support/docker/podman.ts';
import { becomes, passes } from '../support/eventually.ts';
import { Agent } from '../support/lab/agent.ts';
import { configFile } from '../support/lab/cluster.ts';
import { siteWithClient } from '../support/lab/forwarded-ports.ts';
import type { Container, Host, Lab } from '../support/lab/lab.ts';
import { isBlocked, listen, PORT, seenAs } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';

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
