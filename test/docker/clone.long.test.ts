/** A clone of a host with docker0 in its subnet becomes a new member by the printed steps. Only in the long run. */
import { describe, expect, test } from 'vitest';
import { shownProblems } from '../../src/api/problems/explain.ts';
import { bootDockerHost } from '../support/docker/booted-host.ts';
import type { DebianRoot } from '../support/docker/debian-root.ts';
import { becomes, eventually } from '../support/eventually.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { importImage } from '../support/manual/manual.ts';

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
