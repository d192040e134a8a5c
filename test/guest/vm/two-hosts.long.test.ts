/** The shortest way to a working network, on two machines with their own kernels, systemd and Docker: two commands each. */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, join } from 'node:path';
import { afterAll, beforeAll, beforeEach, expect, onTestFailed, test } from 'vitest';
import { run } from '../../support/command.ts';
import { buildArchive, pack } from '../../support/docker/packages.ts';
import { eventually } from '../../support/eventually.ts';
import { freePorts } from '../../support/free-port.ts';
import { repository } from '../../support/repository.ts';
import { testsAreSteps } from '../../support/steps.ts';
import { type Cable, Machine } from './machine.ts';

const SLOW_MS = 300_000;
const directory = mkdtempSync(join(tmpdir(), 'tsflannel-two-hosts-'));
const machines: Machine[] = [];
let archive: string;
let a: Machine;
let b: Machine;

testsAreSteps();
beforeAll(async () => {
  archive = await buildArchive(await pack(join(directory, 'tree')), directory, 'x64');
  await run(['sh', '-c', 'sha256sum *.tar.gz >SHA256SUMS'], { cwd: directory });
  const [first = 0, second = 0] = await freePorts(2);
  // One after the other: two machines that boot at once take several times as long.
  a = await startHost('host-a', { number: 1, port: first, peerPort: second });
  b = await startHost('host-b', { number: 2, port: second, peerPort: first });
});
beforeEach(() =>
  onTestFailed(async () => {
    for (const machine of machines) process.stderr.write(await machine.report());
  }),
);
afterAll(async () => {
  for (const machine of machines) await machine.stop();
  rmSync(directory, { recursive: true });
});

/** Boots a Docker host that has an image and has downloaded the release. */
async function startHost(name: string, cable: Cable): Promise<Machine> {
  const machine = await Machine.start(1, cable);
  machines.push(machine);
  for (const file of [archive, join(directory, 'SHA256SUMS'), join(repository, 'deploy/install.sh')])
    await machine.put(file, basename(file));
  await machine.rename(name);
  await machine.shell('tar -C /bin -c busybox | docker import - busybox');
  return machine;
}

function startContainer(machine: Machine, name: string): Promise<string> {
  return machine.shell(
    `docker run --detach --name ${name} --network tsflannel --restart always --stop-signal KILL busybox /busybox sleep 100000`,
  );
}

/** Waits until the container `from` gets a reply from the address of the container `to`, which it pings by name. */
async function expectPing(source: Machine, from: string, target: Machine, to: string): Promise<void> {
  const ping = async (): Promise<true> => {
    const address = await target.shell(
      `docker inspect --format '{{.NetworkSettings.Networks.tsflannel.IPAddress}}' ${to}`,
    );
    const output = await source.shell(`docker exec ${from} /busybox ping -c 1 -W 10 ${to}`);
    expect(output).toContain(`bytes from ${address.trim()}:`);
    return true;
  };
  await eventually(`${from} pings ${to}`, ping, SLOW_MS);
}

async function expectContainersToPingEachOther(): Promise<void> {
  await expectPing(a, 'web', b, 'db');
  await expectPing(b, 'db', a, 'web');
}

const dockerPids = (): Promise<string[]> =>
  Promise.all(machines.map((machine) => machine.shell('systemctl show --property MainPID docker')));

test('after install.sh and init or join, containers ping each other by name, without a Docker restart', async () => {
  const before = await dockerPids();
  for (const machine of machines) await machine.shell(`sh install.sh ${basename(archive)}`);
  // The default route leads to qemu's network, not to the other machine.
  const output = await a.shell('tsflannel init --docker --iface-can-reach 10.99.1.2 --timeout 300s');
  const [, joinLine = ''] = /^ +(tsflannel join .*)$/m.exec(output) ?? [];
  expect(joinLine).toContain('--docker');
  await b.shell(`${joinLine} --timeout 300s`);
  await startContainer(a, 'web');
  await startContainer(b, 'db');
  await expectContainersToPingEachOther();
  expect(await dockerPids()).toEqual(before);
});

test('after a reboot of both hosts, containers ping each other by name', async () => {
  for (const machine of machines) await machine.reboot();
  await expectContainersToPingEachOther();
  for (const machine of machines)
    expect(await machine.shell('systemctl is-active tsflannel')).toBe('active\n');
});
