/**
 * `uninstall` on simulated hosts: its obstacles, its plan, and the order of its steps. The service and the program are fakes,
 * so nothing outside the hosts' temporary directories can be removed. test/docker/packages has the real ones.
 */
import { existsSync, readdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { beforeEach, expect, onTestFinished, test, vi } from 'vitest';
import type { Uninstaller } from '../../../src/cli/uninstall/uninstaller.ts';
import type { CliOptions } from '../../support/cli-harness.ts';
import { becomes } from '../../support/eventually.ts';
import { type TestCluster, testCluster, useCluster } from '../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../support/in-process/test-host.ts';
import { testsAreSteps } from '../../support/steps.ts';

let vps: TestHost;
let nas: TestHost;
let cluster: TestCluster;
useCluster(['vps', 'nas'], async (hosts) => {
  ({ vps, nas, cluster } = hosts);
  await vps.text('network create shop');
});
testsAreSteps();

const removeService = vi.fn<Uninstaller['removeService']>();
const removeProgram = vi.fn<Uninstaller['removeProgram']>();
beforeEach(() => {
  removeService.mockReset().mockResolvedValue({ removed: [], stays: [] });
  removeProgram.mockReset().mockResolvedValue([]);
});

function on({ system }: TestHost, more: Partial<Uninstaller> = {}): CliOptions {
  const installation = { kind: 'debian', directory: '/usr/lib/tsflannel' } as const;
  const fake = { installation, isRoot: true, system, findObstacles: async () => [] };
  return { uninstaller: async () => ({ ...fake, removeService, removeProgram, ...more }) };
}

/** The text of the error, after which the host must still have its key, its service and its program. */
async function obstaclesOn(host: TestHost, more?: Partial<Uninstaller>): Promise<string> {
  const { code, text, fix } = await host.error('uninstall --yes', on(host, more));
  expect(code).toBe('cannot-uninstall');
  expect(readdirSync(host.dataDir)).toEqual(expect.arrayContaining(['cluster.json', 'identity.json']));
  expect([removeService.mock.calls, removeProgram.mock.calls]).toEqual([[], []]);
  return `${text}\n${fix}`;
}

function addFile({ system }: TestHost, path: string, text = ''): void {
  system.writeFile(path, text);
  onTestFinished(() => rmSync(join(system.root, path), { force: true }));
}

test('a test that injects no uninstaller cannot uninstall', async () => {
  expect(await nas.error('uninstall --yes')).toMatchObject({ code: 'internal' });
  expect(await vps.json('members')).toHaveLength(2);
});

test('it shows the plan and asks', async () => {
  await becomes('the networks', () => nas.docker.networks.map(({ Name }) => Name), ['bridge', 'shop']);
  expect(await nas.error('uninstall', on(nas))).toMatchObject({
    code: 'needs-yes',
    text: expect.stringMatching(/leave the cluster.*network shop\n.*docker0 keeps 10\.5\./s),
  });
  expect(await nas.run('uninstall', { ...on(nas), isTTY: true, stdin: 'no\n' })).toMatchObject({ code: 9 });
  expect(await vps.json('members')).toHaveLength(2);
});

test('one error names every obstacle, including stopped containers and the quorum', async () => {
  await vps.docker.run('web', { networks: ['bridge'] });
  await vps.docker.run('db', { networks: ['shop'] });
  vps.docker.stopContainer('db');
  vps.docker.createProjectNetwork('other', '172.20.0.0/16');
  await vps.docker.run('bystander', { networks: ['other_default'] });
  addFile(vps, '/var/lib/tsflannel-spread/visits/placement.json');
  addFile(vps, '/lib/systemd/system/docker.service', '[Service]\nExecStart=dockerd\n');
  addFile(
    vps,
    '/etc/systemd/system/docker.service.d/mine.conf',
    `[Service]\nEnvironmentFile=${vps.subnetFile}\n`,
  );

  const text = await obstaclesOn(vps);
  for (const part of [
    '5 obstacles',
    'visits',
    'subnet: web.',
    'shop: db.',
    'mine.conf',
    'the learners first',
  ])
    expect(text).toContain(part);
  expect(text).not.toContain('bystander');
  for (const name of ['web', 'db']) vps.docker.removeContainer(name);
});

test('a drop-in that needs a file of the data directory is an obstacle', async () => {
  addFile(
    nas,
    '/lib/systemd/system/docker.service',
    `[Unit]\nConditionPathExists=${nas.dataDir}/cluster.json\n`,
  );
  expect(await obstaclesOn(nas)).toContain(`depend on ${nas.dataDir}/cluster.json`);
});

test('a Docker that does not run is an obstacle', async () => {
  await nas.docker.stop();
  addFile(nas, '/bin/dockerd');
  const environment = { PATH: join(nas.system.root, 'bin') };
  expect((await nas.error('uninstall --yes', { ...on(nas), environment })).text).toContain(
    'Docker is not running',
  );
  await nas.docker.listen();
});

test('the container image and a Kubernetes node only name the guide', async () => {
  const image = { installation: { kind: 'image', directory: '/usr/lib/tsflannel' } } as const;
  expect(await obstaclesOn(nas, image)).toContain('removing.md#container-image');
  addFile(nas, '/../run/kubernetes/node.json');
  expect(await obstaclesOn(nas, image)).toContain('kubernetes.md#remove');
  rmSync(join(nas.runDir, 'kubernetes'), { recursive: true });
});

test('another data directory than that of the agent is an obstacle', async () => {
  const other = `uninstall --yes --data-dir ${join(nas.system.root, 'mistyped')}`;
  expect((await nas.error(other, on(nas))).text).toContain('An agent with another data directory');
  addFile(nas, '/var/lib/tsflannel/cluster.json');
  expect((await nas.error(other, on(nas))).text).toContain('Omit --data-dir');
});

test('a member whose agent is stopped must start it, or run "down --purge" first', async () => {
  const pi = await cluster.join('pi');
  await pi.stop();
  expect(await obstaclesOn(pi)).toMatch(/cannot leave.*Start it with.*down --purge/s);

  await pi.text('down --purge --yes');
  expect(await pi.json('uninstall --yes', on(pi))).toMatchObject({ left: null, deletedCluster: false });
  await vps.text('member rm pi --yes');
});

test('after a leave, it removes the networks and the data, and says what remains', async () => {
  await nas.ask('leave', { yes: false });
  await nas.stopped();
  nas.docker.images = [
    { RepoTags: ['postgres:18', 'tsflannel-kept:shop-db-1-0123456789ab'] },
    { RepoTags: null },
  ];
  const { removed, stays } = await nas.json('uninstall --yes', on(nas));
  expect(removed).toEqual(expect.arrayContaining(['Docker network shop', nas.dataDir]));
  expect(stays).toEqual(
    expect.arrayContaining([
      expect.stringMatching(/^docker0 keeps 10\.5\..*"bip": "172\.16\.0\.1\/24"/),
      expect.stringContaining('"docker rmi tsflannel-kept:shop-db-1-0123456789ab"'),
      expect.stringMatching(/"apt purge tsflannel".* all of \/var\/lib\/tsflannel/),
    ]),
  );
  expect(stays.join()).not.toMatch(/"tsflannel |postgres/);
  expect(nas.docker.networks.map(({ Name }) => Name)).toEqual(['bridge']);
});

test('the last host deletes its cluster without an agent, and keeps the program until all else is done', async () => {
  await vps.stop();
  expect((await vps.error('uninstall', on(vps))).text).toContain('delete the cluster');

  removeService.mockRejectedValueOnce(new Error('interrupted'));
  await vps.error('uninstall --yes', on(vps));
  expect(removeProgram).not.toHaveBeenCalled();

  await vps.json('uninstall --yes', on(vps));
  expect(removeProgram).toHaveBeenCalledOnce();
  expect(existsSync(vps.dataDir)).toBe(false);
  expect(vps.docker.networks.map(({ Name }) => Name)).toEqual(['bridge', 'other_default']);
  expect(vps.docker.running).toHaveLength(1);
});

test('the only voter can uninstall once two other hosts are promoted, as advised', async () => {
  const { old } = await testCluster(['old', 'one', 'two']);
  expect(await obstaclesOn(old)).toMatch(
    /only voter of (one, two|two, one)\..*"tsflannel member promote HOST"/s,
  );
  for (const name of ['one', 'two']) await old.text(`member promote ${name}`);
  expect((await old.error('uninstall', on(old))).text).toContain('leave the cluster, and release');
});

test('without its agent, a host deletes the cluster only if all other members were removed', async () => {
  const { last, gone } = await testCluster(['last', 'gone']);
  await gone.stop();
  await last.stop();
  expect(await obstaclesOn(last)).toContain('cannot leave');

  await last.start();
  await last.text('member rm gone');
  expect(await last.text('leases')).toContain(gone.subnet);
  await last.stop();
  expect(await last.json('uninstall --yes', on(last))).toMatchObject({ deletedCluster: true });
});

test("docker0 is named before any change also with --json, and again once the host's data is gone", async () => {
  const { solo } = await testCluster(['solo']);
  await solo.stop();
  const note = `docker0 keeps ${solo.subnet}`;
  removeService.mockRejectedValueOnce(new Error('interrupted'));
  expect((await solo.run('uninstall --yes --json', on(solo))).stderr).toContain(note);
  expect(existsSync(solo.dataDir)).toBe(false);

  expect((await solo.json('uninstall --yes', on(solo))).stays).toContainEqual(expect.stringContaining(note));
});
