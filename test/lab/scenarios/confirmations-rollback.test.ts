/** An agent's saved confirmations outlast its restart, but not a run of the previous release, which does not update them. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { until } from '../../support/eventually.ts';
import { executable } from '../../support/lab/agent.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { LightHost } from '../../support/lab/light-containers.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { unpackReleasedBuild } from '../../support/releases/build.ts';
import { OLDEST_SUPPORTED } from '../../support/releases/releases.ts';
import { composeLabels } from '../../support/samples/restricted.ts';

let lab: Lab;
useLab(async (built) => {
  lab = built;
});

test('the second upgrade within one boot starts from the log, and not from the outdated file', async () => {
  await using release = await unpackReleasedBuild(OLDEST_SUPPORTED);
  const host = await lab.host('a', { l2: await lab.l2('lan'), address: '10.99.1.1/24' });
  const light = await LightHost.on(lab, host);
  await using _engine = light.engine;
  const { agent } = light;
  await agent.init(['--iface=eth0']);
  await agent.json(['network', 'create', 'shop', '--policy=enforce']);
  const { entry } = await light.describe('api-1', 'shop', composeLabels('shop', 'api'));
  const table = (): Promise<string> => host.run(['nft', 'list table ip tsflannel-policy']);
  /** The version of the list since which the container has its address; 0 if that was taken from the log. */
  const savedVersion = (): number | undefined =>
    JSON.parse(readFileSync(join(agent.runDir, 'confirmations.json'), 'utf8')).holders[0]?.since;

  light.start(entry);
  await until(
    'the address is saved',
    async () => (await table()).includes(entry.address) && savedVersion() !== undefined,
  );
  await agent.restart();
  expect(savedVersion()).toBeGreaterThan(0);

  agent.executable = release.executable;
  await agent.restart();
  await until('the release has written its rules', async () => !(await table()).includes('confirmations'));
  agent.executable = executable();
  await agent.restart();
  await until('the file is replaced', () => savedVersion() === 0);
});
