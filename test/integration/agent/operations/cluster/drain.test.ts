/** `member drain` and `member resume`. */
import { describe, expect, test, vi } from 'vitest';
import { toReplicaId } from '../../../../../raft/core/types.ts';
import { localState } from '../../../../../src/agent/cluster/local-state.ts';
import type { RunningExtras } from '../../../../../src/agent/extras/agent-parts.ts';
import { confirmCatalog, setDrained } from '../../../../../src/agent/operations/cluster/drain.ts';
import { becomes } from '../../../../support/eventually.ts';
import {
  type Overrides,
  operationOn,
  overriding,
  respondWith,
  unreachable,
} from '../../../../support/in-process/agents.ts';
import { useCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { testsAreSteps } from '../../../../support/steps.ts';
import { surveyWith } from '../surveys.ts';

let vps: TestHost;
let nas: TestHost;
useCluster(['vps', 'nas'], (hosts) => ({ vps, nas } = hosts));
testsAreSteps();

const drain = (host: TestHost, node: string | null) => host.ask('memberDrain', { node, drained: true });
const resume = (host: TestHost, node: string | null) => host.ask('memberDrain', { node, drained: false });

/** The services of vps, with some replaced. */
function servicesWith(
  overrides: Partial<RunningExtras['services'] & object>,
): NonNullable<Overrides['extras']> {
  const { services } = operationOn(vps).agent.extras;
  return { services: services && overriding(services, overrides) };
}

/** The services of vps once it has given up on nas. */
function withNasLost(): NonNullable<Overrides['extras']> {
  const catalog = operationOn(vps).agent.extras.services?.catalog ?? expect.unreachable();
  const { nodeId } = operationOn(nas).agent.cluster;
  const hosts = catalog.hosts.map((host) =>
    host.nodeId === nodeId ? { ...host, liveness: 'lost' as const } : host,
  );
  return servicesWith({ catalog: overriding(catalog, { hosts }) });
}

test('resuming a host that is not drained changes nothing', async () => {
  expect(await vps.json('member resume')).toEqual({
    node: { id: expect.any(String), name: 'vps' },
    drained: false,
    unconfirmed: [],
    withdrawn: [],
    remaining: [],
    neededForQuorum: false,
    changed: false,
  });
});

describe('a host with containers', () => {
  test('is drained with a list of what replicas take over and what goes down', async () => {
    await vps.text('network create shop');
    await vps.runContainer('shop-web-1', { compose: 'shop/web', networks: ['shop'] });
    await nas.runContainer('shop-web-2', { compose: 'shop/web', networks: ['shop'] });
    await nas.runContainer('db', { publish: ['5432:5432'] });
    await vps.text('port add 5432 --on vps --to nas');
    await becomes('ps', () => vps.ask('applications', { withConnections: false }), {
      containers: [{}, {}, {}],
    });
    expect(await drain(vps, 'nas')).toMatchObject({ drained: true, changed: true });
    await becomes('a repeated drain', () => drain(vps, 'nas'), {
      withdrawn: ['shop-web-2'],
      node: { name: 'nas' },
      drained: true,
      unconfirmed: [],
      remaining: expect.arrayContaining(['db']),
      forwardedPorts: [{ port: expect.stringContaining('5432') }],
      incomplete: false,
      neededForQuorum: false,
      changed: false,
    });
    expect((await nas.ask('members', {})).data.map(({ drained }) => drained)).toEqual([undefined, true]);
  });

  test('is resumed with a list of what ran at the drain and does not run now', async () => {
    nas.docker.stopContainer('db');
    await vps.runContainer('db');
    await becomes('ps', () => vps.ask('applications', { withConnections: false }), {
      containers: expect.arrayContaining([expect.objectContaining({ name: 'db', state: 'stopped' })]),
    });
    const resumed = { drained: false, notRunning: ['db'], incomplete: false, changed: true };
    expect(await resume(vps, 'nas')).toMatchObject(resumed);
    expect((await nas.ask('members', {})).data.some(({ drained }) => drained)).toBe(false);
    await vps.text('port rm 5432');
  });

  test('can drain itself as a learner, and resume says if it is not known what ran', async () => {
    const drained = await drain(nas, null);
    expect(drained).toMatchObject({ node: { name: 'nas' }, changed: true });
    expect(drained).not.toHaveProperty('forwardedPorts');
    const extras = { lastLists: undefined };
    expect(await setDrained(operationOn(vps, { extras }), 'nas', false)).toMatchObject({ notRunning: null });
    await drain(vps, 'nas');
    const reports = surveyWith(vps, { containers: [] });
    const empty = operationOn(vps, { extras: { ...extras, reports } });
    expect(await setDrained(empty, 'nas', false)).toMatchObject({ notRunning: [] });
  });
});

test.each([
  ['a truncated list', { truncated: true }, {}],
  ['an unreachable host', {}, { state: 'unreachable' }],
  ['a warning of the host', {}, { warnings: ['Cannot read Docker.'] }],
] as const)('the findings are incomplete with %s', async (_, ofAll, ofHost) => {
  const extras = { reports: surveyWith(vps, ofAll, { nas: ofHost }) };
  expect(await setDrained(operationOn(vps, { extras }), 'nas', true)).toMatchObject({ incomplete: true });
});

test('the findings are incomplete before this host has a catalog', async () => {
  const operation = operationOn(vps, { extras: { services: undefined } });
  expect(await setDrained(operation, 'nas', true)).toMatchObject({ withdrawn: [], incomplete: true });
});

describe('the confirmation', () => {
  test('is requested again until a host has applied the change', async () => {
    const respond = vi.fn(() => ({ isApplied: true })).mockReturnValueOnce({ isApplied: false });
    using _ = respondWith(nas, 'catalog-applied', respond);
    expect(await drain(vps, 'nas')).toMatchObject({ unconfirmed: [] });
    expect(respond).toHaveBeenCalledTimes(2);
  });

  test('is missing from a host that has not applied it when the command times out', async () => {
    const timeout = new AbortController();
    using _ = respondWith(nas, 'catalog-applied', () => {
      timeout.abort();
      return { isApplied: false };
    });
    const operation = operationOn(vps, { signal: timeout.signal });
    expect((await setDrained(operation, 'nas', true)).unconfirmed).toMatchObject([{ name: 'nas' }]);
  });

  test('is missing from a lost host, unless that is drained', async () => {
    using _ = respondWith(nas, 'catalog-applied', unreachable);
    const operation = operationOn(vps, { extras: withNasLost() });
    expect((await setDrained(operation, 'nas', true)).unconfirmed).toEqual([]);
    expect((await setDrained(operation, 'nas', false)).unconfirmed).toMatchObject([{ name: 'nas' }]);
  });

  test('is given only with the log entry applied and the tables written', async () => {
    const { index } = localState(operationOn(vps).replica);
    const confirm = async (wanted: number, overrides: Overrides = {}) => {
      const operation = operationOn(vps, { ...overrides, replica: { until: async (find) => find() } });
      return (await confirmCatalog(operation.agent, { method: 'catalog-applied', index: wanted })).isApplied;
    };
    expect(await confirm(index)).toBe(true);
    expect(await confirm(index + 100)).toBe(false);
    expect(await confirm(index, { extras: servicesWith({ flush: async () => false }) })).toBe(false);
    expect(await confirm(index, { extras: { services: undefined } })).toBe(false);
    expect(await confirm(index, { cluster: { replica: null } })).toBe(false);
  });
});

test('the quorum needs a voter while another is off or drained, and never a learner', async () => {
  const { raft } = operationOn(vps).replica;
  const isNeeded = async (node: string, voters: readonly number[], off: readonly number[]) => {
    const configuration = { ...raft.configuration, voters: voters.map(toReplicaId) };
    const replica = {
      raft: { ...raft, configuration },
      isConnectedAndWritable: (id: number) => id !== 1 && !off.includes(id),
    };
    return (await setDrained(operationOn(vps, { replica }), node, true)).neededForQuorum;
  };
  expect(await isNeeded('nas', [1, 2, 3], [])).toBe(false);
  expect(await isNeeded('nas', [1, 2, 3], [3])).toBe(true);
  expect(await isNeeded('nas', [1, 3, 4], [3, 4])).toBe(false);
  expect(await isNeeded('vps', [1, 2, 3], [])).toBe(true);
});
