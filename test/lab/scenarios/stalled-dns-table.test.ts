/** A real agent whose write of the DNS table does not end. */
import { readFileSync } from 'node:fs';
import { expect, test } from 'vitest';
import { eventually, until } from '../../support/eventually.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { LightHost } from '../../support/lab/light-containers.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { composeLabels } from '../../support/samples/restricted.ts';

let lab: Lab;
useLab(async (built) => {
  lab = built;
});

test('a replica and its permissions come and go while the DNS table is stalled', async () => {
  const host = await lab.host('a', { l2: await lab.l2('lan'), address: '10.99.1.1/24' });
  const light = await LightHost.on(lab, host);
  await using _engine = light.engine;
  await light.agent.init(['--iface=eth0']);
  const { pid } = light.agent.program;
  const children = (): readonly string[] =>
    readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').trim().split(' ');
  const dnsWriter = await eventually('the only nft session', () =>
    children().find((child) => readFileSync(`/proc/${child}/cmdline`, 'utf8').includes('--interactive')),
  );
  await light.agent.json(['network', 'create', 'shop', '--policy=enforce']);
  const labels = { ...composeLabels('shop', 'api'), 'io.tsflannel.service': 'backend' };
  const first = await light.describe('api-1', 'shop', labels);
  const second = await light.describe('api-2', 'shop', labels);
  const tablesHave = async (address: string, isWanted: boolean): Promise<void> => {
    for (const table of ['tsflannel-services', 'tsflannel-policy']) {
      const has = async (): Promise<boolean> =>
        (await host.run(['nft', `list table ip ${table}`])).includes(`${address} `);
      await until(`${table} is up to date`, async () => (await has()) === isWanted);
    }
  };
  light.start(first.entry);
  await tablesHave(first.entry.address, true);

  process.kill(Number(dnsWriter), 'SIGSTOP');
  light.start(second.entry);
  await tablesHave(second.entry.address, true);
  light.removeAll();
  await tablesHave(second.entry.address, false);
  expect(children(), 'the agent still waits for that process').toContain(dnsWriter);
});
