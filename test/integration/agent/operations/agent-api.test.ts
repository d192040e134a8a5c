/** Who may call what on the control socket, and the calls that concern the agent itself. */
import { existsSync } from 'node:fs';
import { describe, expect, test, vi } from 'vitest';
import { localState, nodeRef } from '../../../../src/agent/cluster/local-state.ts';
import { agentApi } from '../../../../src/agent/operations/agent-api.ts';
import { change } from '../../../../src/agent/operations/operation.ts';
import { problem } from '../../../../src/api/problems/catalogue.ts';
import type { AgentApi, Call } from '../../../../src/api/protocol.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { programVersion } from '../../../../src/lib/program/version.ts';
import { isOurRoute } from '../../../../src/linux/ownership.ts';
import { becomes, until } from '../../../support/eventually.ts';
import { errorOf, errorWith } from '../../../support/expect-errors.ts';
import { operationOn } from '../../../support/in-process/agents.ts';
import { useCluster } from '../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../support/in-process/test-host.ts';
import { node } from '../../../support/samples/cluster-state.ts';
import { testsAreSteps } from '../../../support/steps.ts';

const CALL: Call = { signal: new AbortController().signal };
const FREE_SUBNET = toCidr('10.5.77.0/24');

let vps: TestHost;
let nas: TestHost;
useCluster(['vps', 'nas'], (hosts) => ({ vps, nas } = hosts));

test.each([
  'config set Backend.Type=vxlan',
  'config rollback 1',
  'lease reserve 10.5.77.0/24 nas',
  'lease rm 10.5.77.0/24',
  'network create shop',
  'network update shop --host-access',
  'network rm shop',
  'service rm api',
  'port add 80 --on vps --to nas',
  'port rm 80',
  'token create',
  'token rm 0123456789',
  'member promote nas',
  'member rm vps',
  'member transfer-leader',
])('"%s" exits 6 on a learner, and names the voter', async (command) => {
  expect(await nas.error(command)).toEqual(errorWith('not-a-voter', 6, 'learner', 'Run the command on vps.'));
});

test.each<[string, (api: AgentApi) => Promise<unknown>]>([
  ['config set', (api) => api.configSet({ config: {}, yes: false }, CALL)],
  ['config rollback', (api) => api.configRollback({ revision: 9, yes: false }, CALL)],
  ['lease rm', (api) => api.leaseRelease({ subnet: FREE_SUBNET, yes: false }, CALL)],
  ['member rm', (api) => api.memberRemove({ node: 'nobody', yes: false }, CALL)],
])('%s saves a backup first', async (_, call) => {
  const take = vi.fn(async () => undefined);
  await errorOf(call(agentApi(operationOn(vps, { cluster: { backups: { ageMs: null, take } } }).agent)));
  expect(take).toHaveBeenCalledOnce();
});

test('with a disk that takes no writes, reads work, and changes repeat the advice of status', async () => {
  const problems = [problem('removed', { by: 'vps' })];
  const api = agentApi(operationOn(vps, { cluster: { replica: null, problems } }).agent);
  expect((await api.members({}, CALL)).data).toHaveLength(2);
  expect(await api.portList({}, CALL)).toBeDefined();
  expect(await errorOf(api.tokenRevoke({ id: 'any' }, CALL))).toEqual(
    errorWith('raft-not-running', 1, 'not running', 'tsflannel leave'),
  );
});

test('with a damaged database, reads fail too', async () => {
  const api = agentApi(operationOn(vps, { cluster: { connectedReplica: null, problems: [] } }).agent);
  expect(await errorOf(api.members({}, CALL))).toEqual(errorWith('raft-not-running', 1, '', 'status'));
});

test('a read exits 4 before the log has arrived', async () => {
  const api = agentApi(operationOn(nas, { replica: { state: null } }).agent);
  expect(await errorOf(api.leases({}, CALL))).toMatchObject({ exitCode: 4 });
});

test('a read says how long the host has been without a leader', async () => {
  const api = agentApi(operationOn(nas, { replica: { staleMs: () => 7_000 } }).agent);
  expect(await api.configGet({}, CALL)).toMatchObject({ data: { revision: 1 }, staleMs: 7_000 });
});

test('a result of an unexpected kind is a bug, and not an error of the user', async () => {
  const operation = operationOn(vps);
  const proposal = { kind: 'renew', nodeId: operation.agent.cluster.nodeId, subnet: vps.subnet } as const;
  await expect(change(operation, proposal, 'released')).rejects.toThrow('a renew gave renewed');
});

test('an unknown host is named by the first eight digits of its id', () => {
  for (const replica of [null, operationOn(vps).replica])
    expect(nodeRef(replica, node(9))).toEqual({ id: node(9), name: node(9).slice(0, 8) });
});

test('version names the program, its process and its data directory', async () => {
  expect(await vps.ask('version', {})).toEqual({
    version: programVersion(),
    pid: process.pid,
    dataDir: vps.dataDir,
  });
});

test('a snapshot has the state with the current cluster time, the term and the voters', async () => {
  const { agent, replica } = operationOn(vps);
  const { time, clusterId } = localState(replica);
  await until('the cluster time has advanced', () => replica.clusterTime > time);
  expect((await vps.ask('snapshotSave', {})).data).toMatchObject({
    nodeId: agent.cluster.nodeId,
    term: replica.raft.term,
    voters: [replica.id],
    state: { state: { clusterId, time: expect.toSatisfy((saved) => saved > time) } },
  });
});

test('resync restores routes that were deleted without an event', async () => {
  const { kernel } = vps.system;
  kernel.routes = kernel.routes.filter((route) => !isOurRoute(route));
  await vps.ask('resync', {});
  expect(kernel.routes.map(({ dst }) => dst)).toContain(nas.subnet);
});

test('log-level changes the level, and logs each change from or to a level that shows it', async () => {
  const changes = () => vps.log.filter((line) => line.includes('log-level-changed'));
  expect(await vps.json('log-level')).toEqual({ level: 'info' });
  expect(await vps.json('log-level info')).toEqual({ level: 'info', changed: false });
  const levels = ['debug', 'error', 'info', 'warn', 'info'];
  for (const level of levels) {
    expect(await vps.json(`log-level ${level}`)).toEqual({ level, changed: true });
    expect(await vps.json('log-level')).toEqual({ level });
  }
  expect(changes()).toEqual(levels.map((level) => expect.stringContaining(`is now ${level}.`)));
});

test('an agent that fails to stop logs the error', async () => {
  const stop = () => Promise.reject(new Error('planted'));
  await agentApi(operationOn(nas, { agent: { stop } }).agent).shutdown({}, CALL);
  await becomes('the log', () => nas.log.join(''), /planted.*stop-failed/);
});

describe('without the only voter', () => {
  testsAreSteps();

  test('shutdown responds, then stops the agent and keeps the membership', async () => {
    expect(await vps.ask('shutdown', {})).toEqual({});
    await becomes('the exit code of status', async () => (await vps.run('status')).code, 5);
    await vps.stop();
    expect(existsSync(`${vps.dataDir}/cluster.json`)).toBe(true);
  });

  test('a learner says that no voter is reachable', async () => {
    await becomes('the error', () => nas.error('token create'), {
      code: 'not-a-voter',
      fix: /^No voter is reachable.* on vps once that is up.*tsflannel recover/,
    });
  });

  test.each([
    ['members', 2],
    ['leases', 2],
    ['leases --history 10.5.0.0/16', 2],
    ['config history', 1],
    ['token ls', 1],
    ['network ls', 0],
  ])('"%s" still reads the local state', async (command, length) => {
    expect(await nas.json(command)).toHaveLength(length);
  });

  test('a change exits 4, and names the missing voter', async () => {
    expect(await errorOf(nas.ask('memberDrain', { node: null, drained: true }, 100))).toEqual(
      errorWith('no-quorum', 4, 'vps'),
    );
  });
});
