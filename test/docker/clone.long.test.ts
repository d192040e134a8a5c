/** A clone of a Docker host becomes a new member, by the printed steps and by the runbook. Only in the long run. */
import { describe, expect, test } from 'vitest';
import { shownProblems } from '../../src/api/problems/explain.ts';
import { bootDockerHost, bootWithDocker } from '../support/docker/booted-host.ts';
import type { DebianRoot } from '../support/docker/debian-root.ts';
import { becomes, eventually, passes } from '../support/eventually.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { codeBlock, importImage } from '../support/manual/manual.ts';
import { follow } from '../support/manual/runbook.ts';

const WAIT = '--detach --timeout 120s';

let original: DebianRoot;
let clone: DebianRoot;

/** The output of a command, whatever its exit code, on one line. */
async function printed(root: DebianRoot, command: string): Promise<string> {
  return (await root.shell(`${command} 2>&1 || true`)).replace(/\s+/g, ' ');
}

async function join(options: string): Promise<string> {
  const { joinCommand } = JSON.parse(await original.shell('tsflannel token create --json'));
  return await printed(clone, `${joinCommand} ${options} ${WAIT}`);
}

describe('a clone that has kept its host name', { timeout: 300_000 }, () => {
  useLab(async (lab) => {
    const l2 = await lab.l2('x');
    original = await bootDockerHost(lab, l2, 'a', '10.99.1.11');
    clone = await bootDockerHost(lab, l2, 'b', '10.99.1.12');
    for (const root of [original, clone]) await importImage(root, 'box', [], ['/bin/busybox']);
    await original.shell(`
      tsflannel init ${WAIT}
      tsflannel docker-opts --format dropin --apply
      systemctl daemon-reload
      systemctl restart docker
      docker run --detach --name web box sleep 1d
      systemctl stop tsflannel
      tar -cf /usr/local/disk.tar -C / var/lib/tsflannel etc/systemd/system etc/hostname
      systemctl start tsflannel`);
    await clone.put(original.pathOf('/usr/local/disk.tar'), '/usr/local');
    await clone.shell('tar -xf /usr/local/disk.tar -C /');
    await clone.powerCycle();
  });

  test('is asked for another name, and joins under that', async () => {
    expect(await printed(clone, 'tsflannel down --purge --yes')).toContain('follow what "tsflannel join"');
    expect(await join('')).toContain('again with "--name NEW-NAME"');
    expect(await join('--name b')).toContain('tsflannel docker-opts --format dropin --apply');
  });

  test("gets docker0 out of the original's subnet with the commands that status prints", async () => {
    const fix = await eventually('status names docker0', async () => {
      const { stdout } = await clone.tryRun(['tsflannel', 'status', '--json']);
      const [first] = shownProblems(JSON.parse(stdout).problems);
      expect(first).toMatchObject({ code: 'bridge-on-foreign-subnet' });
      return first?.fix;
    });
    for (const [, command = ''] of fix.matchAll(/"([^"]+)"/g)) await clone.shell(command);
    await becomes(
      'the ping',
      () => printed(clone, 'docker run --rm box ping -c1 -W2 10.5.1.2'),
      /1 packets received/,
    );
    await becomes('status', () => clone.tryRun(['tsflannel', 'status']), { code: 0 });
  });

  test('is not told to restart Docker when it joins again after a recovery', async () => {
    await original.shell(`
      systemctl stop tsflannel
      tsflannel recover --force-new-cluster --yes
      systemctl start tsflannel`);
    await clone.shell('systemctl stop tsflannel');
    expect(await join('')).toMatch(/docker0 already has this host's subnet, so Docker needs no restart\. $/);
  });
});

describe.each([
  { way: 'the network tsflannel', setUp: 'tsflannel docker-opts --apply', network: 'tsflannel' },
  {
    way: 'docker0',
    setUp: 'tsflannel docker-opts --format dropin --apply; systemctl daemon-reload; systemctl restart docker',
    network: 'bridge',
  },
])('a clone with running containers on $way', { timeout: 300_000 }, ({ setUp, network }) => {
  const containers = { web: network, db: 'shop' };

  useLab(async (lab) => {
    const l2 = await lab.l2('lan');
    const gateway = '10.0.0.1';
    const boot = async (name: string, address: string): Promise<DebianRoot> =>
      await bootWithDocker(await lab.host(name, { l2, address, gateway }), gateway);
    original = await boot('host-a', '10.0.0.11/24');
    clone = await boot('host-f', '10.0.0.16/24');
    await importImage(original, 'box', [], ['/bin/busybox']);
    await original.shell(`tsflannel init ${WAIT}; ${setUp}; tsflannel network create shop --timeout 60s`);
    for (const [name, on] of Object.entries(containers))
      await original.shell(
        `docker run -d --name ${name} --network ${on} --restart always --stop-signal KILL box sleep 1d`,
      );
    await original.shell(`
      systemctl stop tsflannel docker.socket docker
      tar -cf /usr/local/disk.tar -C / var/lib/tsflannel var/lib/docker etc/systemd/system
      systemctl start tsflannel docker`);
    await clone.put(original.pathOf('/usr/local/disk.tar'), '/usr/local');
    await clone.shell(`
      systemctl stop docker.socket docker
      find /var/lib/docker -mindepth 1 -delete
      tar -xf /usr/local/disk.tar -C /`);
    await clone.powerCycle();
  });

  test("reaches the original's containers by name after the runbook", async () => {
    await becomes('the status', () => printed(clone, 'tsflannel status'), /rolled back or copied/);
    expect(await clone.shell('docker ps --all --format {{.Names}} | sort')).toBe('db\nweb\n');

    const { token } = JSON.parse(await original.shell('tsflannel token create --json'));
    const forDocker0 = codeBlock('operations.md', '--format dropin').replace('TOKEN', token);
    await follow('A data directory was copied to a second host', (name) => ({
      sh(script) {
        const typed = network === 'bridge' && script.includes('--docker') ? forDocker0 : script;
        return (name === 'host-a' ? original : clone).shell(`export TSFLANNEL_TIMEOUT=60s\n${typed}`);
      },
    }));

    for (const [name, on] of Object.entries(containers))
      await passes(`a ping to ${name}`, () =>
        clone.shell(`docker run --rm --network ${on} box ping -c1 -W2 ${name}`),
      );
  });
});
