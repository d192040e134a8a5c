/** `config set` commands that read the same revision. */
import { expect, test } from 'vitest';
import { testCluster } from '../../../../support/in-process/test-cluster.ts';

test('concurrent config set commands keep all their keys', async () => {
  const { vps } = await testCluster(['vps']);
  const settings = ['Names=false', 'Backend.VNI=2', 'Backend.Port=4789'];
  await Promise.all(settings.map((setting) => vps.text(['config', 'set', setting])));
  expect((await vps.ask('configGet', {})).data.config).toMatchObject({
    Names: false,
    Backend: { VNI: 2, Port: 4789 },
  });
});
