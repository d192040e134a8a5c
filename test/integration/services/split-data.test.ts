/** The warning about a Compose project's data on several hosts. */
import { expect, test } from 'vitest';
import { parseDataMount } from '../../../src/runtime/containers/data-mounts.ts';
import type { CatalogHost } from '../../../src/services/catalog/catalog.ts';
import { published } from '../../../src/services/catalog/local/published.ts';
import { dataDigests, splitDataProblems } from '../../../src/services/data/split-data.ts';
import { becomes } from '../../lab/eventually.ts';
import { testCluster } from '../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../support/in-process/test-host.ts';
import { host, locals, type Sample } from '../../unit/services/samples.ts';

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
  return splitDataProblems(containers, () => dataDigests(remote))[0]?.text;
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
