/** A restricted network whose containers stay on a host that moves to another cluster. */
import { expect, test } from 'vitest';
import { becomes } from '../../../support/eventually.ts';
import { testCluster } from '../../../support/in-process/test-cluster.ts';

test('its restrictions outlast the membership and a restart, and end with the Docker network', async () => {
  const { a, b } = await testCluster(['a', 'b']);
  const project = b.docker.createProjectNetwork('blog', '172.18.0.0/16');
  await a.text('network create web');
  await a.text('network create open');
  await b.runContainer('db', { networks: ['web', 'blog_default'], compose: 'blog/db' });
  await b.runContainer('cache', { networks: ['open'] });
  await a.text('network update web --policy enforce --egress internet --egress-projects blog --yes');
  const restricted = () => ({
    enforced: b.nftables.items('tsflannel-restricted', 'tsf-enforced'),
    confined: b.nftables.items('tsflannel-restricted', 'tsf-confined'),
    projects: b.nftables.items('tsflannel-egress', 'tsf-closed'),
  });
  const before = restricted();
  expect(before).toEqual({
    enforced: [expect.any(String)],
    confined: [expect.any(String)],
    projects: [`"${project}"`],
  });

  await b.ask('leave', { yes: true });
  await b.stop();
  await b.text('down');
  await b.init(a.agent.network.dataPlane.snapshot?.config ?? Object());
  await becomes('the restrictions in the new cluster', restricted, before);
  await b.stop();
  b.nftables.load('flush ruleset');
  await b.start();
  await becomes('the restrictions after a restart', restricted, before);

  b.docker.containers = b.docker.containers.filter(({ Names }) => !Names.includes('/db'));
  b.docker.networks = b.docker.networks.filter(({ Name }) => Name !== 'web');
  await b.restart();
  const tables = () => b.nftables.tables().filter(({ name }) => /egress|restricted/.test(name));
  await becomes('the tables of restrictions', tables, []);
});
