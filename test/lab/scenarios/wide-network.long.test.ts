/** A configuration in flannel's style whose network, 10.0.0.0/8, contains the LANs of the hosts. */
import { expect, test } from 'vitest';
import { configFile, containers, fourHosts, startCluster } from '../../support/lab/cluster.ts';
import { Lab } from '../../support/lab/lab.ts';
import { reaches } from '../../support/lab/probes.ts';

const WIDE = { Network: '10.0.0.0/8', SubnetLen: 20, SubnetMin: '10.10.0.0', SubnetMax: '10.99.0.0' };

test('a network that contains the LAN is narrowed; containers reach each other and the LAN', async () => {
  await using lab = await Lab.create();
  const { a, b, d } = await fourHosts(lab);
  const file = configFile(a, WIDE);
  const { agents, agent } = await startCluster([a, d], ['--config', file]);
  expect(await agent('d').json(['config', 'get'])).toMatchObject({ Network: '10.32.0.0/11' });
  const container = await containers(lab, agents);
  await reaches(container('a'), container('d').address);
  await agent('d').letOut();
  for (const from of [a, d, container('d')]) await reaches(from, b.address);
  expect(await agent('a').json(['config', 'set', file])).toMatchObject({ changes: [] });
});
