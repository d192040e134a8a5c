/** Two Compose projects on one network, which both have a service `db`. */
import { test } from 'vitest';
import { ContainerIndex } from '../../../src/diagnose/connections/container-index.ts';
import { becomes } from '../../support/eventually.ts';
import { testCluster } from '../../support/in-process/test-cluster.ts';
import { whyShows } from '../agent/operations/reports/helpers.ts';

const LABELS = { 'io.tsflannel.service': 'db' };

async function shopWithDatabase() {
  const { a, b } = await testCluster(['a', 'b']);
  await a.text('network create apps');
  const runDatabase = (name: string, project: string, labels = {}) =>
    b.runContainer(name, { networks: ['apps'], compose: `${project}/db`, labels });
  const warnings = async () => {
    const { problems } = await b.ask('status', {});
    return problems.filter(({ code }) => code.startsWith('service-'));
  };
  await a.runContainer('shop-web-1', { networks: ['apps'], compose: 'shop/web' });
  const database = await runDatabase('shop-db-1', 'shop', LABELS);
  return { a, b, database, runDatabase, warnings };
}

test.for([
  ['shop', /^Label this project's Compose service db/],
  ['blog', /^Choose a name/],
] as const)('an unlabelled db in project %s gets the advice %s', async ([project, fix]) => {
  const { runDatabase, warnings } = await shopWithDatabase();
  await runDatabase(`${project}-db-2`, project);
  await becomes('the warnings', warnings, [{ fix }]);
});

test('the address of db has no destination while a second project has the label, and reports say why', async () => {
  const { a, b, database, runDatabase, warnings } = await shopWithDatabase();
  const translations = async () =>
    a.nftables
      .text('tsflannel-services')
      ?.match(/dnat to .*/g)
      ?.join() ?? '';
  await becomes('the translations', translations, new RegExp(database.address));

  await runDatabase('blog-db-1', 'blog', LABELS);
  await becomes('the translations', translations, '');
  await becomes('the warnings', warnings, [{ text: /blog-db-1, shop-db-1 .* refuses connections/ }]);
  const { address } = await a.ask('serviceInspect', { service: 'db' });
  await whyShows(a, `${address}:80 --from shop/web`, { conclusion: { text: /several projects/ } });
  const refusal = async () => {
    const index = new ContainerIndex(await a.ask('applications', { withConnections: false }));
    return index.noReplica('db', index.find('shop-web-1')[0]);
  };
  await becomes('the cause of a refused connection', refusal, { text: /several projects/ });

  b.docker.removeContainer('blog-db-1');
  await becomes('the translations', translations, new RegExp(database.address));
});
