/** The CNI configuration of a host, as a printed copy and once the agent keeps it. */

import {
  existsSync,
  lstatSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { join } from 'node:path';
import { expect, test, vi } from 'vitest';
import { cidrBase } from '../../../../src/lib/net/cidr.ts';
import { ipAdd, toIp } from '../../../../src/lib/net/ip.ts';
import { CNI_DROP_IN } from '../../../../src/runtime/cni/applied.ts';
import { becomes, until } from '../../../support/eventually.ts';
import { useCluster } from '../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../support/in-process/test-host.ts';
import { testsAreSteps } from '../../../support/steps.ts';

const PATH = '/etc/cni/net.d/10-tsflannel.conflist';
const FLANNEL_PATH = '/etc/cni/net.d/10-flannel.conflist';
const FLANNEL = JSON.stringify({ name: 'cbr0', plugins: [{ type: 'flannel' }, { type: 'bandwidth' }] });
const APPLY = 'docker-opts --format cni --apply';
const MASQUERADE = /ip saddr 10\.5\.2\.0\/24 .* masquerade/;

let voter: TestHost;
let node: TestHost;
useCluster(['voter', 'node'], (hosts) => {
  ({ voter, node } = hosts);
  node.docker.removeNetwork('bridge');
});
testsAreSteps();

const onNode = (path: string): string => join(node.system.root, path);
const config = (path = PATH) =>
  existsSync(onNode(path)) ? JSON.parse(readFileSync(onNode(path), 'utf8')) : null;
const fileVersion = (): bigint => lstatSync(onNode(PATH), { bigint: true }).ctimeNs;
const ranges = (): readonly unknown[] => config().plugins[0].ipam.ranges;
const interfaces = () => node.system.kernel.read();

/** Returns the link's target, which does not exist. */
function linkAsInVersion7(): string {
  const target = join(node.runDir, 'cni.conflist');
  rmSync(onNode(PATH));
  symlinkSync(onNode(target), onNode(PATH));
  return target;
}

function reports(...texts: readonly RegExp[]): Promise<unknown> {
  const read = async () => (await node.problems()).filter(({ code }) => code.startsWith('cni-'));
  return becomes(
    'the problems',
    read,
    texts.map((text) => ({ text })),
  );
}

test('--apply leaves the cni0 of another network alone', async () => {
  node.system.kernel.addInterface('cni0', 'bridge', toIp('10.42.0.1'), 24);
  expect(await node.error(APPLY, { interfaces })).toMatchObject({ code: 'device-in-use' });
  node.system.kernel.removeInterface('cni0');
});

test('--apply is undone if the agent cannot write the file', async () => {
  mkdirSync(onNode(PATH), { recursive: true });
  expect(await node.error(APPLY)).toMatchObject({ code: 'cni-config-failed' });
  rmSync(onNode(PATH), { recursive: true });
  expect(readdirSync(onNode('/etc/cni/net.d'))).toEqual([]);
  expect(node.nftables.text('tsflannel')).not.toMatch(MASQUERADE);
});

test('a printed copy is reported once it is outdated, and when another file sorts first', async () => {
  node.system.writeFile(PATH, await node.text('docker-opts --format cni'));
  await reports();
  await voter.text('config set Backend.Type=vxlan');
  node.system.writeFile(FLANNEL_PATH, FLANNEL);
  await reports(/MTU 1500 instead of 1450/, /sorts after .*10-flannel/);
});

test("printing warns of the addresses that flannel's pods have", async () => {
  node.system.writeFile('/var/lib/cni/networks/cbr0/10.5.2.2', 'pod');
  expect((await node.run('docker-opts --format cni')).stderr).toContain('networks/cbr0');
});

test("--apply replaces the copy, continues flannel's network, and masquerades", async () => {
  expect(await node.run(APPLY)).toMatchObject({ code: 0, stderr: expect.stringContaining(FLANNEL_PATH) });
  expect(config()).toMatchObject({
    name: 'cbr0',
    plugins: [
      { mtu: 1450, ipMasq: false, ipam: { routes: [{ dst: '10.5.0.0/16', gw: '10.5.2.1' }] } },
      { type: 'bandwidth' },
    ],
  });
  expect(node.nftables.text('tsflannel')).toMatch(MASQUERADE);
  await reports(/sorts after/);
  rmSync(onNode(FLANNEL_PATH));
  await reports();
  expect(await node.json(APPLY)).toEqual({ applied: 'cni', path: PATH, name: 'cbr0', changed: false });
});

test('Docker cannot get the subnet, even before the first pod', async () => {
  expect(await node.error('docker-opts --apply')).toMatchObject({ code: 'subnet-on-bridge' });
});

test('a restart touches neither the file nor the masquerade', async () => {
  const before = fileVersion();
  const { exec } = node.system;
  const tables: unknown[] = [];
  const spy = vi.spyOn(node.system, 'exec').mockImplementation((argv, input) => {
    tables.push(node.nftables.text('tsflannel'));
    return exec(argv, input);
  });
  await node.restart();
  await node.ask('resync', {});
  spy.mockRestore();
  for (const table of tables) expect(table).toMatch(MASQUERADE);
  expect(fileVersion()).toBe(before);
});

test('a deleted configuration returns with its name, and only after the firewall', async () => {
  await node.stop();
  rmSync(onNode(PATH));
  const logged = node.log.length;
  await node.start();
  const written = () =>
    node.log
      .slice(logged)
      .join('')
      .match(/(subnet-file|cni-config)-written/g)
      ?.join();
  await becomes('the order of the files', written, 'subnet-file-written,cni-config-written');
  expect(config().name).toBe('cbr0');
});

test('after a boot while the only voter is off, the agent lets pods start again', async () => {
  const readyFile = config().plugins[0].ipam.resolvConf;
  await Promise.all([node.stop(), voter.stop()]);
  rmSync(readyFile);
  await node.start();
  expect(existsSync(readyFile)).toBe(true);
  await voter.start();
});

test('a plugin that another program chains is kept, without a write', async () => {
  const edited = config();
  edited.plugins.push({ type: 'mesh' });
  node.system.writeFile(PATH, JSON.stringify(edited));
  await node.ask('resync', {});
  expect(readFileSync(onNode(PATH), 'utf8')).toBe(JSON.stringify(edited));
});

test("an upgrade replaces 0.7.0's link with a file, and orders the kubelet after the agent", async () => {
  const before = config();
  const head = `# Written by tsflannel for ${node.dataDir}/cni.json, and removed by "tsflannel leave".\n`;
  await node.stop();
  node.system.writeFile(CNI_DROP_IN, head);
  node.system.writeFile(linkAsInVersion7(), JSON.stringify({ ...before, tsflannel: undefined }));
  await node.start();
  expect([lstatSync(onNode(PATH)).isFile(), config()]).toEqual([true, before]);
  expect(readFileSync(onNode(CNI_DROP_IN), 'utf8')).toMatch(/^Before=.* kubelet\.service/m);
  rmSync(onNode(CNI_DROP_IN));
});

test('down withdraws the configuration, and a ready agent has restored it with the chained plugin', async () => {
  const before = config();
  await node.stop();
  await node.text('down');
  expect(ranges()).toEqual([]);
  await node.start();
  expect(config()).toEqual(before);
});

test.each(['the file', "0.7.0's link"])('a lost record is rebuilt from %s', async (state) => {
  await node.stop();
  rmSync(join(node.dataDir, 'cni.json'));
  if (state !== 'the file') linkAsInVersion7();
  await node.start();
  expect(config().name).toBe('cbr0');
  expect(node.nftables.text('tsflannel')).toMatch(MASQUERADE);
});

test('a damaged record is reported, keeps the masquerade, and is replaced by --apply', async () => {
  writeFileSync(join(node.dataDir, 'cni.json'), '{');
  await node.restart();
  await reports(/cni\.json is damaged/);
  expect(node.nftables.text('tsflannel')).toMatch(MASQUERADE);
  expect(await node.json(APPLY)).toMatchObject({ name: 'cbr0' });
  await reports();
});

test.each([
  ['Backend.Type=alloc', { ipMasq: true }],
  ['Backend.Type=host-gw', { ipMasq: false, mtu: 1500 }],
  ['Network=10.200.0.0/16', { ipam: { ranges: [[{ subnet: /^10\.200\./ }]] } }],
])('the configuration follows %s', async (setting, bridge) => {
  await voter.text(`config set ${setting} --yes`);
  await becomes('the bridge plugin', () => config()?.plugins[0], bridge);
});

test('a host without a lease has no subnet in its configuration', async () => {
  const { network } = node.agent;
  const { snapshot } = network.dataPlane;
  if (snapshot === null) throw new Error('the node has no leases');
  await until('the subnet is gone', () => {
    // A new log entry would restore the lease.
    network.setLeases({ ...snapshot, own: null });
    return ranges().length === 0;
  });
  network.setLeases(snapshot);
  await until('the subnet is back', () => ranges().length === 1);
});

test('--cni-dir moves the configuration, and is remembered', async () => {
  await node.text(`${APPLY} --cni-dir /opt/cni/config`);
  expect(readdirSync(onNode('/etc/cni/net.d'))).toEqual([]);
  expect(config((await node.json(APPLY)).path).name).toBe('cbr0');
});

test('leaving removes the kept configuration, and names a printed copy', async () => {
  node.system.writeFile(PATH, await node.text('docker-opts --format cni'));
  await node.ask('leave', { yes: false });
  await node.stop();
  expect(await node.text('down')).toContain(`Kept the CNI configuration ${PATH}`);
  expect(readdirSync(onNode('/opt/cni/config'))).toEqual([]);
  expect(readdirSync(node.dataDir)).not.toContain('cni.json');
});

test('after the next join, pods without a configuration are reported', async () => {
  rmSync(onNode(PATH));
  const { token } = await voter.ask('tokenCreate', { role: 'learner', ttlMs: 60_000, uses: 1 });
  await node.join(token, voter);
  const gateway = ipAdd(cidrBase(node.subnet), 1);
  node.system.kernel.addInterface('cni0', 'bridge', gateway, 24);
  node.system.writeFile(`/var/lib/cni/networks/tsflannel/${ipAdd(gateway, 1)}`, 'pod');
  await reports(/no configuration was found/);
});

test('--apply finds the folder of an edited copy, saves the copy, and names what it drops', async () => {
  const path = '/opt/cni/config/10-tsflannel.conflist';
  const edited = await node.json('docker-opts --format cni');
  edited.plugins[0].mtu = 1300;
  edited.plugins[0].ipam.ranges[0][0].rangeStart = ipAdd(cidrBase(node.subnet), 100);
  node.system.writeFile(path, JSON.stringify(edited));
  node.system.writeFile(`${path}.bak`, '{}');
  expect((await node.run(APPLY)).stderr).toContain('rangeStart, mtu 1300');
  expect([config(`${path}.bak`), config(`${path}.bak.2`)]).toEqual([{}, edited]);
  expect(config(path).plugins[0].mtu).toBe(1500);
});

test('removing the record under a running agent removes the configuration', async () => {
  rmSync(join(node.dataDir, 'cni.json'));
  await node.ask('resync', {});
  expect(readdirSync(onNode('/opt/cni/config'))).toEqual([
    '10-tsflannel.conflist.bak',
    '10-tsflannel.conflist.bak.2',
  ]);
});
