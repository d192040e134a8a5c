/** The conditions of `status --wait`, and its errors. */

import { expect, test, vi } from 'vitest';
import { problem } from '../../../../../src/api/problems/catalogue.ts';
import { TsflannelError } from '../../../../../src/lib/errors.ts';
import { fakeUserError } from '../../../../support/fakes/fake-error.ts';
import { replicaOf } from '../../../../support/in-process/agents.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { DEAD, plantPath, useSpiedCluster } from '../spied-cluster.ts';

const NO_INTERFACE = fakeUserError('no-interface', 1, 'Interface eth0 is gone.', 'Bring it back.');

let a: TestHost;
let b: TestHost;

useSpiedCluster(['a', 'b'], (hosts) => {
  ({ a, b } = hosts);
});

const timesOut = (target: string) => a.error(`status --wait ${target} --timeout 100ms`);

test.each(['lease', 'ready', 'quorum', 'direct'])('status --wait %s returns the status', async (target) => {
  expect(await a.json(`status --wait ${target}`)).toMatchObject({ raft: { failureTolerance: 0 } });
});

test('status --wait lease also waits for subnet.env', async () => {
  const isWritten = vi.spyOn(a.agent.network.dataPlane, 'subnetFileWritten', 'get').mockReturnValue(false);
  expect(await timesOut('lease')).toMatchObject({ code: 'not-reached', exitCode: 8 });
  await a.text('status --wait ready');
  isWritten.mockReturnValueOnce(false).mockReturnValue(true);
  await a.text('status --wait lease');
});

test('status --wait quorum needs a response of the voters, not only a leader', async () => {
  vi.spyOn(replicaOf(a), 'readBarrier').mockRejectedValue(new TsflannelError(replicaOf(a).noQuorum()));
  expect(await timesOut('quorum')).toMatchObject({ exitCode: 4 });
  await a.text('status --wait ready');
});

test('status --wait direct waits for the route, but not for a peer without a direct path', async () => {
  vi.spyOn(a.agent.network.dataPlane.reconciler, 'isInstalled').mockReturnValue(false);
  expect((await timesOut('direct')).text).toMatch(/"direct"\.$/);
  plantPath(a, b.subnet, { state: 'vxlan', byKind: { direct: DEAD } });
  await a.text('status --wait direct');
});

test('status --wait names the error that keeps the agent from the state', async () => {
  const { dataPlane, watcher } = a.agent.network;
  const error = problem('policy-not-applied', { reason: 'no nft' });
  vi.spyOn(dataPlane, 'ready', 'get').mockReturnValue(false);
  vi.spyOn(dataPlane, 'problems', 'get').mockReturnValue([problem('host-drained', { name: 'a' }), error]);
  expect(await timesOut('ready')).toMatchObject({
    text: expect.stringContaining(error.text),
    fix: error.fix,
  });
  vi.spyOn(watcher, 'refusal', 'get').mockReturnValue(NO_INTERFACE);
  expect(await timesOut('ready')).toMatchObject({ code: 'no-interface' });
});

test('status --wait quorum fails without a replica, and names the reason', async () => {
  const error = problem('policy-not-applied', { reason: 'no nft' });
  vi.spyOn(a.agent.cluster, 'replica', 'get').mockReturnValue(null);
  vi.spyOn(a.agent.cluster, 'problems', 'get').mockReturnValue([error]);
  expect(await timesOut('quorum')).toMatchObject({ code: 'not-reached', fix: error.fix });
});
