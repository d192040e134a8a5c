import { expect, test } from 'vitest';
import { programVersion } from '../../../../../src/lib/program/version.ts';
import { becomes } from '../../../../support/eventually.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { plantResponse, useSpiedCluster } from '../spied-cluster.ts';

const CURRENT = programVersion();

let voter: TestHost;
let learner: TestHost;

useSpiedCluster(['voter', 'learner', 'other'], async (hosts) => {
  ({ voter, learner } = hosts);
});

async function versionsOn(host: TestHost): Promise<Record<string, string | null>> {
  return Object.fromEntries((await host.ask('hostVersions', {})).map(({ name, version }) => [name, version]));
}

test('a learner gets the versions of all hosts without their statuses', async () => {
  const statusRequests = plantResponse(learner, 'status', undefined);
  await becomes('the versions', () => versionsOn(learner), {
    voter: CURRENT,
    learner: CURRENT,
    other: CURRENT,
  });
  expect(statusRequests).toEqual([]);
});

test.each([undefined, { kind: 'host-view', view: { version: '1.0.0\n' } } as const])(
  'a host whose response is %j has no version',
  async (response) => {
    plantResponse(voter, 'version', response);
    await becomes('the versions', () => versionsOn(voter), { voter: CURRENT, learner: null, other: null });
  },
);

test('status --all shows the versions while they differ, and still exits 0', async () => {
  const table = (): Promise<string> => voter.text('status --all');
  await becomes('status --all', table, /PATHS TO OTHERS\n/);

  plantResponse(voter, 'status', {
    kind: 'host-view',
    view: { ...(await learner.status()), version: '1.3.9' },
  });
  await becomes('status --all', table, /VERSION\nvoter .*\nlearner .* 1\.3\.9\n/);
});
