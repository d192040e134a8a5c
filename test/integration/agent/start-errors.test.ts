/** `init`, `join` and `agent` with input or a data directory that they cannot use. */
import { existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { expect, test } from 'vitest';
import { errorOf } from '../../support/expect-errors.ts';
import { type TestCluster, useCluster } from '../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../support/in-process/test-host.ts';
import { configOf } from '../../support/samples/cluster-state.ts';

const OTHER_NETWORK = configOf('{"Network": "10.6.0.0/16"}');

let vps: TestHost;
let cluster: TestCluster;
useCluster(['vps'], (hosts) => ({ vps, cluster } = hosts));

const newToken = async (): Promise<string> => (await vps.json('token create')).token;
const contents = ({ dataDir }: TestHost) => readdirSync(dataDir, { recursive: true }).sort();

/** What a failed start has left, apart from its lock. */
function leftovers(host: TestHost): readonly unknown[] {
  const files = existsSync(host.dataDir) ? contents(host).filter((name) => name !== 'lock') : [];
  return [...files, ...[host.subnetFile].filter(existsSync)];
}

function plant({ dataDir }: TestHost, files: readonly string[]): void {
  for (const path of files.map((file) => join(dataDir, file))) {
    mkdirSync(dirname(path), { recursive: true });
    writeFileSync(path, 'precious');
  }
}

test('a configuration file that is missing or malformed exits 2, and is named in the error', async () => {
  const host = cluster.addHost('misconfigured');
  const file = join(dirname(host.dataDir), 'config.json');
  const error = { exitCode: 2, text: expect.stringContaining(file) };
  expect(await host.error(['init', '--config', file])).toMatchObject(error);
  writeFileSync(file, '{"Network": "10.2.0.0/16"');
  expect(await host.error(['init', '--config', file])).toMatchObject(error);
  expect(leftovers(host)).toEqual([]);
});

test('config validate needs a network, but not the IPv6 address that init would need', async () => {
  const file = join(dirname(vps.dataDir), 'config.json');
  writeFileSync(file, '{"Network": "10.2.0.0/16", "EnableIPv6": true, "IPv6Network": "fd00:2::/48"}');
  expect(await vps.run(['config', 'validate', file])).toMatchObject({ code: 0 });
  writeFileSync(file, '{}');
  expect(await vps.error(['config', 'validate', file])).toMatchObject({
    exitCode: 2,
    text: expect.stringContaining('please define a correct Network parameter in the flannel config'),
  });
});

test('agent on an uninitialised host names the commands that initialise it', async () => {
  const { fix } = await errorOf(cluster.addHost('new').start());
  expect(fix).toMatch(/init.*join/);
});

test("joining this host's own address exits 2", async () => {
  const host = cluster.addHost('own-contact');
  expect(await errorOf(host.join(await newToken(), host))).toMatchObject({
    exitCode: 2,
    text: expect.stringContaining(host.address),
  });
  expect(leftovers(host)).toEqual([]);
});

test("requesting another host's subnet exits 7", async () => {
  const host = cluster.addHost('latecomer');
  const joining = host.join(await newToken(), vps, { subnets: [vps.subnet] });
  expect(await errorOf(joining)).toMatchObject({ exitCode: 7 });
  expect(leftovers(host)).toEqual([]);
});

test('joining with the data directory of another cluster exits 7, or 2 through the own address', async () => {
  const host = cluster.addHost('other-member');
  await host.init(OTHER_NETWORK);
  await host.stop();
  const token = await newToken();
  expect(await errorOf(host.join(token, vps))).toMatchObject({ exitCode: 7 });
  expect(await errorOf(host.join(token, host))).toMatchObject({ exitCode: 2 });
});

test('a corrupt state file exits 1, is named in the error, and is not overwritten', async () => {
  const host = await cluster.join('damaged');
  await host.stop();
  const path = join(host.dataDir, 'identity.json');
  const intact = readFileSync(path, 'utf8');
  const truncated = intact.slice(0, intact.length / 2);
  writeFileSync(path, truncated);
  expect(await errorOf(host.start())).toMatchObject({ exitCode: 1, text: expect.stringContaining(path) });
  expect(readFileSync(path, 'utf8')).toBe(truncated);
  writeFileSync(path, intact);
  await host.start();
});

test('init refuses a directory in which foreign files have our names, and a purge keeps them', async () => {
  const host = cluster.addHost('foreign');
  plant(host, ['ca.key', 'raft/peers']);
  const before = contents(host);
  expect(await errorOf(host.init(OTHER_NETWORK))).toMatchObject({ code: 'foreign-data-directory' });
  expect(await host.text('down --purge --yes')).toContain(`Kept ${host.dataDir},`);
  expect(contents(host)).toEqual(before);
});

test('init shares a directory with other foreign files, and a purge leaves only those', async () => {
  const host = cluster.addHost('sharing');
  plant(host, ['backups/dump.sql', 'ca.crt', 'db/table']);
  const before = contents(host);
  await host.init(OTHER_NETWORK);
  await host.stop();
  expect(await host.text('down --purge --yes')).toContain(`Kept ${host.dataDir},`);
  expect(contents(host)).toEqual(before);
});
