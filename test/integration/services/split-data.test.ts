/** The reports about a Compose project's data on several hosts. */

import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { parseDataMount } from '../../../src/runtime/containers/data-mounts.ts';
import type { CatalogHost } from '../../../src/services/catalog/catalog.ts';
import { published } from '../../../src/services/catalog/local/published.ts';
import { NO_LOCAL_DATA } from '../../../src/services/data/local-data.ts';
import {
  type PlacementRecord,
  placementsDirectory,
  RECORD_FILE,
} from '../../../src/services/data/placement-record.ts';
import { dataDigests, splitDataProblems } from '../../../src/services/data/split-data.ts';
import { becomes } from '../../support/eventually.ts';
import type { RunOptions } from '../../support/in-process/fake-docker.ts';
import { testCluster } from '../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../support/in-process/test-host.ts';
import { host, locals, type Sample } from '../../support/samples/services.ts';

const VOLUME = { Type: 'volume', Name: 'shop_data', Driver: 'local', RW: true };
const PER_HOST = { labels: { 'io.tsflannel.volumes': 'per-host' } };
const bind = (Source: string, Destination = '/data') => ({ Type: 'bind', Source, Destination, RW: true });

test.each([
  [VOLUME, 'shop_data'],
  [{ ...VOLUME, RW: false }, null],
  [{ ...VOLUME, Name: 'a'.repeat(64) }, null],
  [{ ...VOLUME, Driver: 'rclone' }, null],
  [bind('/srv/shop.org/volumes/pg-16.2'), './volumes/pg-16.2'],
  [bind('/srv/shop.org/.data'), './.data'],
  [bind('/srv/shop.org/data.ms', '/data.ms'), './data.ms'],
  [bind('/srv/shop.org/uploads', '/var/www/example.com'), './uploads'],
  [bind('/srv/shop.org/app.sqlite'), './app.sqlite'],
  [bind('/srv/shop.org', '/app'), null],
  [bind('/srv/shop.org/entrypoint', '/entrypoint'), null],
  [bind('/srv/shop.org/.env.production'), null],
  [bind('/srv/shop.org/nginx', '/etc/nginx/conf.d'), null],
  [{ ...VOLUME, Destination: '/var/run/php' }, null],
  [{ ...VOLUME, Destination: '/sockets' }, null],
  [{ ...bind('/srv/shop.org/data'), RW: false }, null],
  [bind('/srv/shop.org-old/data'), null],
  [bind('/var/log'), null],
  [bind('/var/run/docker.sock'), null],
  [bind('/srv/shop.org/app.sock'), null],
  [bind('/srv/shop.org/pg', '/var/run/postgresql'), null],
  [bind('/srv/shop.org/Caddyfile'), null],
  [bind('/srv/shop.org/site', '/etc/nginx/nginx.conf'), null],
])('the mount %j counts as the data %j', (mount, expected) => {
  expect(parseDataMount(mount, '/srv/shop.org')).toBe(expected);
});

test.each(['/', '', undefined])('system paths are no data of a project in the directory %j', (directory) => {
  expect(parseDataMount(bind('/var/log'), directory)).toBeNull();
});

function writer(service: string, mount: string, more: Partial<Sample> = {}): Sample {
  return { name: `shop-${service}-1`, project: 'shop', service, details: { volumes: [mount] }, ...more };
}

function warning(here: Sample, there: Sample, ofHost: Partial<CatalogHost> = {}): string | undefined {
  const remote = locals(there);
  const containers = { local: locals(here), hosts: [host('b', published(remote), ofHost)] };
  return splitDataProblems(containers, NO_LOCAL_DATA, () => dataDigests(remote, NO_LOCAL_DATA))[0]?.text;
}

test.each([
  ['db of project shop', writer('db', './db'), writer('db', './db')],
  ['db of project shop', writer('db', 'shop_data'), writer('db', '', { details: {} })],
  ['"shop_data" in web of project shop', writer('web', 'shop_data'), writer('api', 'shop_data')],
  ['"./files/img" in web of project shop', writer('web', './files/img'), writer('api', './files')],
])('the warning names %s once', (subject, here, there) => {
  expect(warning(here, there)).toContain(`: ${subject} (also on b).`);
});

test.each<[string, Partial<Sample>]>([
  ['has the label per-host', PER_HOST],
  ['is stopped', { state: 'stopped' }],
  ['is a one-off', { labels: { 'com.docker.compose.oneoff': 'True' } }],
  ['is on another network', { network: 'private' }],
  ['is of another project', { project: 'blog' }],
])('there is no warning for a writer that %s', (_, more) => {
  expect(warning(writer('db', 'data', more), writer('db', 'data'))).toBeUndefined();
  expect(warning(writer('web', 'data'), writer('db', 'data', more))).toBeUndefined();
});

test('there is no warning for separate directories, or for the copy on a lost host', () => {
  expect(warning(writer('db', './data/db'), writer('web', './data/web'))).toBeUndefined();
  expect(warning(writer('db', 'data'), writer('db', 'data'), { liveness: 'lost' })).toBeUndefined();
});

test('both hosts warn of a directory of two services, wherever they keep the project, until it is read-only', async () => {
  const { a, b } = await testCluster(['a', 'b']);
  await a.text('network create shop');
  const run = (on: TestHost, service: string, RW: boolean) =>
    on.runContainer(`shop-${service}-1`, {
      networks: ['shop'],
      compose: `shop/${service}`,
      labels: { 'com.docker.compose.project.working_dir': `/home/${on.name}/shop` },
      inspection: { Mounts: [{ ...bind(`/home/${on.name}/shop/uploads`), RW }] },
    });
  const warningsOn = (on: TestHost) => async () =>
    (await on.problems()).filter(({ code }) => code === 'service-data-split').length;
  await run(a, 'web', true);
  await run(b, 'api', true);
  for (const on of [a, b]) await becomes(`the warnings of ${on.name}`, warningsOn(on), 1);
  b.docker.removeContainer('shop-api-1');
  await run(b, 'api', false);
  for (const on of [a, b]) await becomes(`the warnings of ${on.name}`, warningsOn(on), 0);
});

/** Leaves the record of a `spread` that has placed db on `dbHost`. */
function spreadOn({ name, system }: TestHost, dbHost: string): void {
  const services = [
    { key: 'db', hosts: [dbHost], data: ['shop_data'] },
    { key: 'worker', hosts: ['a'], data: [] },
  ];
  const record: PlacementRecord = {
    host: name,
    hosts: ['a', 'b'],
    droppedHosts: [],
    writtenAtMs: 0,
    files: [],
    services,
    copies: [],
    configuration: ['/srv/shop/hosts'],
  };
  const directory = join(placementsDirectory(system.root), 'shop');
  mkdirSync(directory, { recursive: true });
  writeFileSync(join(directory, RECORD_FILE), JSON.stringify(record));
}

test('a second database on another network is named once the project is spread, unlike shared storage and text files', async () => {
  const { a, b } = await testCluster(['a', 'b']);
  await a.text('network create shop');
  a.docker.createNetwork('shop_default', toCidr('172.20.0.0/16'));
  const run = (on: TestHost, service: string, network: string, Mounts: readonly object[]) =>
    on.runContainer(`shop-${service}-1`, {
      networks: [network],
      compose: `shop/${service}`,
      labels: { 'com.docker.compose.project.working_dir': '/srv/shop' },
      inspection: { Mounts },
    });
  const warningOn = (on: TestHost) => async () => {
    await on.ask('catchUp', { scope: 'cluster' });
    return (await on.problems()).find(({ code }) => code === 'service-data-split')?.text.split(': ')[1] ?? '';
  };
  await run(a, 'db', 'shop_default', [VOLUME]);
  await run(b, 'db', 'shop', [VOLUME]);
  for (const on of [a, b]) await becomes('the warning', warningOn(on), '');

  for (const on of [a, b]) {
    spreadOn(on, 'b');
    on.docker.volumes.set('/volumes/media', { Name: 'media', Driver: 'local', Options: { type: 'nfs' } });
    await run(on, 'web', 'shop', [{ ...VOLUME, Name: 'media' }, bind('/srv/shop/hosts')]);
  }
  await becomes('the warning', warningOn(a), 'db of project shop (also on b; spread placed it on b).');
  await becomes('the warning', warningOn(b), 'db of project shop (also on a; spread placed it on b).');
  await becomes("the learner's list", () => b.text('ps --json'), /"alsoOn": ?"a"/);
  await becomes('the list', () => a.text('ps --json'), /"placedOn": ?"b"/);
  await becomes('the placements', () => a.ask('placements', { project: 'shop', services: ['db', 'web'] }), [
    { service: 'db', host: 'b' },
  ]);

  a.docker.removeContainer('shop-db-1');
  for (const on of [a, b]) await becomes('the warning', warningOn(on), '');
  spreadOn(a, 'a');
  await becomes('the warning', warningOn(b), 'db of project shop (runs here; spread placed it on b, a).');
});

test('two running databases are the first error, which explains only their start, and no advice joins them', async () => {
  const { a, b } = await testCluster(['a', 'b']);
  await a.text('network create shop-default');
  for (const on of [a, b]) spreadOn(on, 'b');
  a.docker.createProjectNetwork('shop', '172.20.0.0/16');
  a.docker.createProjectNetwork('blog', '172.21.0.0/16');
  const run = (on: TestHost, compose: string, network: string, more: RunOptions = {}) =>
    on.runContainer(`${compose.replace('/', '-')}-1`, { networks: [network], compose, ...more });
  const withData = { inspection: { Mounts: [VOLUME] } };
  await run(b, 'shop/db', 'shop-default', withData);
  await run(a, 'shop/db', 'shop_default', withData);
  await run(a, 'shop/worker', 'shop_default');
  await run(a, 'blog/web', 'blog_default', { labels: { 'io.tsflannel.service': 'blog' } });
  const shownOn = (on: TestHost) => async () => {
    await on.ask('catchUp', { scope: 'cluster' });
    const causes = (await on.problems()).filter(({ explainedBy }) => explainedBy === undefined);
    return causes.map(({ severity, code }) => `${severity} ${code}`);
  };
  const advice = async (): Promise<string> =>
    (await a.run('why db.b:5432 --from shop-worker-1 --json')).stdout;
  const RESTORE = /"Project shop was started on a without compose\.spread\.yaml.*compose\.spread\.yaml\\"\."/;
  await becomes('the problems', shownOn(a), ['error service-data-split', 'warning service-label-unusable']);
  await becomes('the problems', shownOn(b), ['error service-data-split']);
  const explainedAdvice = async () =>
    (await a.problems()).find(({ code }) => code === 'containers-outside-lease')?.fix;
  await becomes('the explained advice', explainedAdvice, /without compose\.spread\.yaml/);
  await becomes('the advice', advice, RESTORE);

  b.docker.stopContainer('shop-db-1');
  await becomes('the problems', async () => (await shownOn(a)()).join(), /warning service-data-split/);

  a.docker.removeContainer('shop-db-1');
  await becomes(
    'the problems',
    async () => (await shownOn(a)()).join(),
    /^(?!.*split).*warning placement-missed/,
  );
  await becomes('the advice', advice, RESTORE);
});
