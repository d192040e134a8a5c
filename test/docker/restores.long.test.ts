/**
 * Three voters with systemd and Docker return from backups of their running disks, by the runbooks of operations.md and backup.md.
 * Docker uses docker0 on host-a, where it has the drop-in, and the network tsflannel on the others. Only in the long run.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { describe, expect, test } from 'vitest';
import type { Status } from '../../src/api/status.ts';
import { bootWithDocker } from '../support/docker/booted-host.ts';
import type { DebianRoot } from '../support/docker/debian-root.ts';
import { becomes, passes } from '../support/eventually.ts';
import { byName, type Named } from '../support/lab/cluster.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { follow, type Shell } from '../support/manual/runbook.ts';

const GATEWAY = '10.0.0.1';
const SLOW_MS = 180_000;
/** Twice the time within which a rollback cannot be detected. No event marks its end. */
const WINDOW_MS = 2_600;
const PAUSE_FILE = '/run/systemd/system/tsflannel.service.d/marked.conf';
const BOX = '--detach --name box --restart always --stop-signal KILL --volume /bin/busybox:/busybox:ro';

const ROLLED_BACK = /is older than host-[abc] expects: it was rolled back or copied\./;
const RECOVER = 'Run "tsflannel recover --force-new-cluster" on host-c, then the "tsflannel join" line';

/** Undoes the line breaks of a report. */
function unwrapped(text: string): string {
  return text.replaceAll(/\s+/g, ' ');
}

/** What a command prints, whatever its exit code. */
async function printedBy(root: DebianRoot, command: string): Promise<string> {
  return unwrapped(await root.shell(`${command} 2>&1 || true`));
}

async function statusOf(root: DebianRoot): Promise<Status> {
  return JSON.parse(await root.shell('tsflannel status --json || true'));
}

/** Waits until `status` and `doctor` both print all these parts. */
async function reports(root: DebianRoot, ...parts: readonly (string | RegExp)[]): Promise<void> {
  for (const command of ['tsflannel status', 'tsflannel doctor']) {
    const check = async (): Promise<void> => {
      const printed = await printedBy(root, command);
      for (const part of parts) expect(printed).toMatch(part);
    };
    await passes(`${command} on ${root.host.name}`, check, SLOW_MS);
  }
}

async function serviceBecomes(root: DebianRoot, expected: Readonly<Record<string, string>>): Promise<void> {
  const read = async (): Promise<Record<string, string>> => {
    const lines = await root.shell(`systemctl show --property=${Object.keys(expected).join()} tsflannel`);
    return Object.fromEntries(
      lines
        .trim()
        .split('\n')
        .map((line) => line.split('=')),
    );
  };
  await becomes(`the service on ${root.host.name}`, read, expected, SLOW_MS);
}

function isPaused(root: DebianRoot, pause = '30s'): Promise<void> {
  return serviceBecomes(root, { SubState: 'auto-restart', ExecMainStatus: '6', RestartUSec: pause });
}

function hasUsualPace(root: DebianRoot): Promise<void> {
  return serviceBecomes(root, { SubState: 'running', RestartUSec: '100ms' });
}

/** Makes the pause outlast the test, so that a command that waits for its end fails. */
async function prolongPause(root: DebianRoot): Promise<void> {
  await root.shell(`sed -i 's/^RestartSec=.*/RestartSec=1h/' ${PAUSE_FILE}; systemctl daemon-reload`);
  await isPaused(root, '1h');
}

function shellOf(root: DebianRoot): Shell {
  return { sh: (script) => root.shell(script) };
}

async function containersConnect(roots: readonly DebianRoot[]): Promise<void> {
  for (const target of roots) {
    const format = '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}';
    const address = (await target.shell(`docker inspect --format '${format}' box`)).trim();
    for (const source of roots.filter((root) => root !== target))
      await passes(`the container on ${source.host.name} reaches ${address}`, () =>
        source.shell(`docker exec box /busybox ping -c 1 -W 2 ${address}`),
      );
  }
}

describe('three voters that return from backups', { timeout: 600_000 }, () => {
  let host: Named<DebianRoot>;
  let boot: (name: string, address: string) => Promise<DebianRoot>;
  let a: DebianRoot;
  let b: DebianRoot;
  let c: DebianRoot;
  let subnets: readonly string[];

  const all = (): readonly DebianRoot[] => [a, b, c];
  const readSubnets = (): Promise<string[]> =>
    Promise.all(all().map((root) => root.shell('grep FLANNEL_SUBNET /run/flannel/subnet.env')));

  useLab(async (lab) => {
    const lan = await lab.l2('lan');
    boot = async (name, address) =>
      await bootWithDocker(await lab.host(name, { l2: lan, address, gateway: GATEWAY }), GATEWAY);
    a = await boot('host-a', '10.0.0.11/24');
    b = await boot('host-b', '10.0.0.12/24');
    c = await boot('host-c', '10.0.0.13/24');
    host = byName(all().map((root) => [root.host.name, root]));
  });

  /** Commits a change, which every host then has for long enough to notice another's loss of it. */
  async function createNetwork(name: string): Promise<void> {
    await c.shell(`tsflannel network create ${name} --timeout 60s`);
    await allHaveNetwork(name);
    await delay(WINDOW_MS);
  }

  async function allHaveNetwork(name: string): Promise<void> {
    for (const root of all())
      await passes(`${root.host.name} has ${name}`, () =>
        root.shell(`tsflannel network ls | grep -w ${name}`),
      );
  }

  async function isWhole(): Promise<void> {
    for (const root of all()) {
      const whole = { raft: { voters: 3, failureTolerance: 1 } };
      await becomes(`the status of ${root.host.name}`, () => statusOf(root), whole, SLOW_MS);
      await hasUsualPace(root);
    }
    await containersConnect(all());
  }

  test('containers reach each other before the backups', async () => {
    const token = /tsf1\.\S+/.exec(await a.shell('tsflannel init --detach --timeout 60s'))?.[0];
    await a.shell(`
      tsflannel docker-opts --format dropin --apply
      systemctl daemon-reload
      systemctl restart docker
      docker run ${BOX} tools /busybox sleep inf`);
    for (const root of [b, c])
      await root.shell(`
        tsflannel join ${token} 10.0.0.11 --detach --timeout 60s
        tsflannel docker-opts --apply
        docker run ${BOX} --network tsflannel tools /busybox sleep inf`);
    await isWhole();
    subnets = await readSubnets();
  });

  test('the hosts with the older backups exit with code 6, and all name the newest one', async () => {
    await a.backUp();
    await createNetwork('blog');
    await b.backUp();
    await createNetwork('shop');
    await c.backUp();
    for (const root of all()) await root.cutPower();
    for (const root of all()) await root.restore();
    await Promise.all(all().map((root) => root.boot()));

    for (const root of [a, b]) {
      await isPaused(root);
      await reports(root, ROLLED_BACK, RECOVER);
    }
    await reports(c, /Host host-[ab] was rolled back/, RECOVER);
    await hasUsualPace(c);
  });

  test('after a reboot, a marked host has no routes, and says that its containers are cut off', async () => {
    await a.powerCycle();
    await isPaused(a);
    expect(await a.shell('ip route show proto 139')).toBe('');
    await reports(a, ROLLED_BACK, 'containers here are cut off from the cluster', RECOVER);
    for (const command of ['tsflannel status', 'tsflannel doctor'])
      expect(await printedBy(a, command)).not.toMatch(/stay connected/);
  });

  test('the exit message in the journal has the recovery plan', async () => {
    const check = async (): Promise<void> => {
      const journal = await printedBy(a, 'journalctl --unit tsflannel --output cat');
      expect(journal).toMatch(ROLLED_BACK);
      expect(journal).toContain(RECOVER);
    };
    await passes('the journal of host-a', check, SLOW_MS);
  });

  test('a restart of Docker does not wait for the next start of the agent', async () => {
    for (const root of [a, b]) {
      await prolongPause(root);
      await root.shell('systemctl restart docker');
      await isPaused(root, '1h');
    }
  });

  test('the runbook restarts the agent that recovers, and joins the others during their pause', async () => {
    const before = await c.unitProperty('InvocationID');
    const [recovered] = await follow('Restore all hosts from backups', (name) => shellOf(host(name)));
    expect(recovered).toMatch(/^ {2}tsflannel join tsf1\.\S+ 10\.0\.0\.13 --detach$/m);
    expect(await c.unitProperty('InvocationID')).not.toBe(before);
    await isWhole();
    await allHaveNetwork('shop');
    expect(await readSubnets()).toEqual(subnets);
  });

  test('a host that alone returns from a backup rejoins during its pause', async () => {
    await b.backUp();
    await createNetwork('wiki');
    await b.cutPower();
    await b.restore();
    await b.boot();
    await isPaused(b);
    await prolongPause(b);
    for (const root of all()) await reports(root, 'Run on host-b: tsflannel rejoin ');

    await follow('A host went back to a VM snapshot', () => shellOf(b));
    await isWhole();
    await allHaveNetwork('wiki');
    expect(await readSubnets()).toEqual(subnets);
  });

  test('two survivors recover, and the lost host joins them when it comes back', async () => {
    await b.cutPower();
    // host-a stands in for the runbook's second survivor.
    await follow('The quorum is lost permanently', (name) => shellOf(name === 'host-d' ? a : host(name)));
    await b.boot();
    await b.shell(JSON.parse(await c.shell('tsflannel token create --json')).joinCommand);
    await isWhole();
    expect(await readSubnets()).toEqual(subnets);
  });

  test('a snapshot is restored on a new machine, whose container reaches those of the old hosts', async () => {
    await follow('Back up', () => shellOf(a));
    const f = await boot('host-f', '10.0.0.16/24');
    await f.put(a.pathOf('/root/cluster.snapshot'), '/root');
    const eachOldHost: Shell = {
      async sh(script) {
        for (const root of all()) await root.shell(script);
        return '';
      },
    };
    await follow('Restore into a new cluster', (name) => (name === 'host-f' ? shellOf(f) : eachOldHost));
    await f.shell(`docker run ${BOX} --network tsflannel tools /busybox sleep inf`);
    await containersConnect([...all(), f]);
    expect(await readSubnets()).toEqual(subnets);
  });
});
