/**
 * What `status` prints in common situations, on three hosts with systemd. The files beside this one have the
 * texts, and each test follows the first step of its text until all hosts are healthy. After an intended
 * change, `UPDATE_GOLDEN=1` rewrites the files; then read the difference. Only in the long run.
 */
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import type { Status } from '../../../src/api/status.ts';
import { bootWithDocker } from '../../support/docker/booted-host.ts';
import { DebianRoot } from '../../support/docker/debian-root.ts';
import { startFirewalld } from '../../support/docker/firewalld.ts';
import { startUfw } from '../../support/docker/ufw.ts';
import { becomes, passes } from '../../support/eventually.ts';
import { Disk } from '../../support/lab/disk.ts';
import type { Host } from '../../support/lab/lab.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { firstCommands, recordedText } from './recorded-text.ts';

const GATEWAY = '10.0.0.1';
const SLOW_MS = 180_000;
const BOX = '--detach --name box --restart always --stop-signal KILL --volume /bin/busybox:/busybox:ro';

let a: DebianRoot;
let b: DebianRoot;
let c: DebianRoot;
let diskOfB: Disk;

async function bootWithoutDocker(host: Host, mounts: Record<string, string> = {}): Promise<DebianRoot> {
  const root = await DebianRoot.on(host, mounts);
  await root.installProgram();
  await root.shell(`echo ${host.name} >/etc/hostname; hostname ${host.name}`);
  return root;
}

async function switchOff(root: DebianRoot): Promise<void> {
  await root.cutPower();
  await root.host.run(['ip', 'link', 'set', 'eth0', 'down']);
}

async function switchOn(root: DebianRoot): Promise<void> {
  await root.host.run(['sh', '-ec', `ip link set eth0 up; ip route replace default via ${GATEWAY}`]);
  await root.boot();
}

async function statusOf(root: DebianRoot): Promise<Status> {
  return JSON.parse((await root.tryRun(['tsflannel', 'status', '--json'])).stdout);
}

/** Waits until `status` on the host prints the recorded text, which has to name the cause. */
function shows(root: DebianRoot, situation: string, cause: RegExp): Promise<string> {
  const read = (): Promise<string> => root.shell('tsflannel status 2>&1 || echo "[exit code $?]"');
  return recordedText(situation, cause, read);
}

async function runFirstCommands(root: DebianRoot, text: string): Promise<void> {
  const commands = firstCommands(text);
  expect(commands).not.toEqual([]);
  for (const command of commands) await root.shell(command);
}

async function allAreHealthy(): Promise<void> {
  const peers = [{ path: 'vxlan' }, { path: 'vxlan' }] as const;
  const healthy = { health: 'healthy', problems: [], raft: { failureTolerance: 1 }, peers } as const;
  for (const root of [a, b, c])
    await becomes(`the status of ${root.host.name}`, () => statusOf(root), healthy, SLOW_MS);
}

async function containerIsReachable(): Promise<void> {
  const inspect = "docker inspect --format '{{.NetworkSettings.Networks.bridge.IPAddress}}' box";
  await passes('host-b reaches the container on host-a', async () => {
    await b.shell(`busybox ping -c 1 -W 2 ${await a.shell(inspect)}`);
  });
}

describe('the recorded text of status, and its first step', { timeout: 600_000 }, () => {
  useLab(async (lab) => {
    const l2 = await lab.l2('lan');
    const host = (name: string, address: string): Promise<Host> =>
      lab.host(name, { l2, address, gateway: GATEWAY, tools: 'bookworm' });

    diskOfB = await Disk.create(join(lab.directory, 'disk'));
    a = await bootWithDocker(await host('host-a', '10.0.0.11/24'), GATEWAY);
    b = await bootWithoutDocker(await host('host-b', '10.0.0.12/24'), { '/var/lib/tsflannel': diskOfB.path });
    c = await bootWithoutDocker(await host('host-c', '10.0.0.21/24'));
    await c.shell('mkdir -p /var/lib/docker /var/lib/containerd');
  });

  test('a host that is no member yet', async () => {
    await runFirstCommands(a, await shows(a, 'no-member', /not in a cluster/));
    await becomes('the status of host-a', () => statusOf(a), { health: 'healthy' });

    // With VXLAN a closed port cuts containers off, as it does between clouds.
    await a.shell('tsflannel config set Backend.Type=vxlan --yes');
    const token = /tsf1\.\S+/.exec(await a.shell('tsflannel token create --uses 2'))?.[0];
    for (const root of [b, c]) await root.shell(`tsflannel join ${token} 10.0.0.11 --detach --timeout 90s`);
    await allAreHealthy();
  });

  test('Docker without the subnet', async () => {
    await a.shell(`docker run ${BOX} tools /busybox sleep inf`);

    await runFirstCommands(a, await shows(a, 'docker-without-subnet', /not in this host's subnet/));
    await allAreHealthy();
    await containerIsReachable();
  });

  test('init --docker then exits 7, and says to omit the network', async () => {
    const { code, stderr } = await a.tryRun(['tsflannel', 'init', '--docker']);
    expect(stderr).toContain('omit "--network tsflannel"');
    expect(code).toBe(7);
  });

  test('a Docker network that covers the address of a host', async () => {
    const cause = /network legacy .* covers the address of host-c/;
    await a.shell('docker network create --subnet 10.0.0.16/28 legacy');

    const text = await shows(a, 'covered-host', cause);
    for (const command of ['doctor', 'why host-c'])
      await passes(`tsflannel ${command}`, async () => {
        expect((await a.shell(`tsflannel ${command} || true`)).replace(/\s+/g, ' ')).toMatch(cause);
      });
    await runFirstCommands(a, text);
    await allAreHealthy();
  });

  test('a stopped Docker', async () => {
    await a.shell('systemctl stop docker.socket docker');

    await runFirstCommands(a, await shows(a, 'docker-stopped', /Docker is not running/));
    await allAreHealthy();
    await containerIsReachable();
  });

  test('a stopped agent', async () => {
    await b.shell('systemctl stop tsflannel');

    await runFirstCommands(b, await shows(b, 'agent-stopped', /agent/));
    await allAreHealthy();
  });

  test('a host that is off', async () => {
    await switchOff(c);

    await shows(a, 'host-off', /host-c.* not respond/);
    await switchOn(c);
    await allAreHealthy();
  });

  test('a missing quorum after a boot', async () => {
    for (const root of [a, b, c]) await switchOff(root);
    await switchOn(a);

    const text = await shows(a, 'no-quorum-after-boot', /host-b, host-c|host-c, host-b/);
    expect(text).not.toContain('--force-new-cluster');
    await switchOn(b);
    await a.shell('tsflannel status --wait quorum --timeout 90s');

    await switchOn(c);
    await allAreHealthy();
    await containerIsReachable();
  });

  test('a full disk', async () => {
    await diskOfB.fill();
    // The agent notices with its next write that needs a new block.
    await a.shell('for i in $(seq 8); do tsflannel token create; done');

    await shows(b, 'disk-full', /cannot be written/);
    diskOfB.free();
    await allAreHealthy();
  });

  test('a restored host', async () => {
    await c.backUp();
    await a.shell('tsflannel network create shop --timeout 90s');
    // A rollback shows only if the host had the lost change for more than a second.
    await passes('host-c has the network', () => c.shell('tsflannel network ls | grep -w shop && sleep 3'));
    await c.cutPower();
    await c.restore();
    await c.boot();

    await runFirstCommands(c, await shows(c, 'host-restored', /rolled back/));
    await allAreHealthy();
  });

  test('ports that ufw closes', async () => {
    await startUfw(c, 'true');

    await runFirstCommands(c, await shows(c, 'ufw', /ufw is active.* cannot reach/));
    await allAreHealthy();
  });

  test('ports that firewalld closes', async () => {
    await startFirewalld(b);

    await runFirstCommands(b, await shows(b, 'firewalld', /firewalld is active.* cannot reach/));
    await allAreHealthy();
  });
});
