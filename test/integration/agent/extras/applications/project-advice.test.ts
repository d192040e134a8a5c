/** When `status` warns of a container on a local network, and that its advice is that of `why`. */
import { expect, test } from 'vitest';
import { becomes, until } from '../../../../support/eventually.ts';
import { useCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { testsAreSteps } from '../../../../support/steps.ts';

let a: TestHost;
let b: TestHost;
useCluster(['a', 'b'], async (hosts) => {
  ({ a, b } = hosts);
  for (const network of ['shop', 'proxy']) await a.text(`network create ${network}`);
});
testsAreSteps();

/** Starts `PROJECT/SERVICE` as Compose would. */
async function up(host: TestHost, compose: string, ...networks: readonly string[]): Promise<void> {
  await host.runContainer(`${compose.replace('/', '-')}-1`, { compose, networks });
}

const hasNoWarning = (): Promise<unknown> => becomes('the problems of b', () => b.problems(), []);

/** Awaits the only warning of b. Its advice must match, and include that of `why`. */
async function advises(container: string, fix: RegExp): Promise<void> {
  const [warning] = await becomes('the problems of b', () => b.problems(), [
    { code: 'containers-outside-lease', text: new RegExp(`: ${container}\\.$`), fix },
  ]);
  // The list of containers that `why` uses may be a fifth of a second old.
  await until('why advises the same', async () => {
    const { conclusion } = await a.json(`why ${container}`);
    expect(conclusion.fix).toContain('compose.yaml');
    expect(warning?.fix).toContain(conclusion.fix);
    return true;
  });
}

test('a host with no container on a network of the cluster is warned', async () => {
  b.docker.createProjectNetwork('notes', '172.18.0.0/16');
  await up(b, 'notes/app', 'notes_default');
  await advises('notes-app-1', /^No container of this host .*network create notes"/);
});

test('a project on one host gets no warning beside one that uses the cluster', async () => {
  await up(b, 'blog/app', 'proxy');
  await hasNoWarning();
});

test('nor does one of which another host has its own copy', async () => {
  await up(a, 'notes/app', 'proxy');
  await hasNoWarning();
});

test('a project of which another host reaches no container here is told to join its own network', async () => {
  b.docker.createProjectNetwork('shop', '172.19.0.0/16');
  await up(b, 'shop/db', 'shop_default');
  await up(a, 'shop/web', 'proxy', 'shop');
  await advises('shop-db-1', /^Project shop also runs on a\. .*\{name: shop,/);
});

test('its network is not advised while another project is on it, even hidden from DNS', async () => {
  const labels = { 'io.tsflannel.dns': 'false' };
  await a.docker.run('wiki-app-1', { compose: 'wiki/app', networks: ['shop'], labels });
  await becomes('the containers', () => b.text('ps'), /wiki-app-1/);
  await advises('shop-db-1', /network create shop-2/);
});

test('a private container beside a reachable one of its project gets no warning, even while that is stopped', async () => {
  await up(b, 'shop/worker', 'shop', 'shop_default');
  await hasNoWarning();
  b.docker.stopContainer('shop-worker-1');
  await becomes('the containers', () => b.text('ps --all shop-worker-1'), /exited|stopped/);
  await hasNoWarning();
});
