/** `member ls`, `promote`, `demote`, `transfer-leader` and `rm`, as a cluster grows to three voters and shrinks. */
import { expect, test } from 'vitest';
import { localState } from '../../../../../src/agent/cluster/local-state.ts';
import { changeRole, listMembers } from '../../../../../src/agent/operations/cluster/members.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { becomes } from '../../../../support/eventually.ts';
import { errorOf, errorWith } from '../../../../support/expect-errors.ts';
import { operationOn } from '../../../../support/in-process/agents.ts';
import { useCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { member } from '../../../../support/samples/cluster-state.ts';
import { testsAreSteps } from '../../../../support/steps.ts';

let a: TestHost;
let b: TestHost;
let c: TestHost;
useCluster(['alpha'], async ({ alpha, cluster }) => {
  const { token } = await alpha.json('token create --role learner');
  [a, b, c] = [alpha, cluster.addHost('beta'), cluster.addHost('gamma')];
  for (const host of [b, c]) await host.join(token, a);
});
testsAreSteps();

const membersOn = async (host: TestHost) => (await host.ask('members', {})).data;

test('the leader lists each host with its address, role, last contact and progress', async () => {
  const known = { lastContactMs: expect.any(Number), matchIndex: expect.any(Number) };
  const entry = (host: TestHost) => ({
    id: operationOn(host).agent.cluster.nodeId,
    name: host.name,
    publicIp: host.address,
    publicIpv6: null,
    port: host.port,
    ...known,
  });
  expect(await a.json('member ls')).toEqual([
    { ...entry(a), role: 'voter', leader: true, lastContactMs: 0 },
    { ...entry(b), role: 'learner', leader: false },
    { ...entry(c), role: 'learner', leader: false },
  ]);
});

test('a learner knows only its own progress, and has no contact with other learners', async () => {
  await becomes('the members on beta', () => membersOn(b), [
    { leader: true, lastContactMs: expect.any(Number), matchIndex: null },
    { lastContactMs: 0, matchIndex: expect.any(Number) },
    { lastContactMs: null, matchIndex: null },
  ]);
});

test('a host behind NAT is listed with both addresses, and one that joined over IPv6 with that of its lease', () => {
  const { agent, replica } = operationOn(a);
  const { nodeId } = agent.cluster;
  const location = { behindNat: true, localAddress: toIp('fd00::5') } as const;
  const members = new Map([[nodeId, member(1, { nodeId, address: toIp('2001:db8::5'), ...location })]]);
  expect(listMembers(replica, { ...localState(replica), members })).toMatchObject([
    { publicIp: a.address, publicIpv6: '2001:db8::5', ...location },
  ]);
});

test('the only voter can be neither demoted nor removed', async () => {
  expect(await a.error('member demote alpha')).toMatchObject({ code: 'too-few-voters' });
  expect(await a.error('member rm alpha --yes')).toEqual(errorWith('costs-the-quorum', 1, 'Without alpha'));
  expect(await a.error('member promote nobody')).toMatchObject({ text: expect.stringContaining('nobody') });
});

test('a contact must be another member that responds', async () => {
  expect(await b.ask('contact', { host: a.address, port: a.port })).toEqual({ name: 'alpha' });
  expect(await errorOf(b.ask('contact', { host: 'not a host', port: a.port }))).toEqual(
    errorWith('nobody-listens', 8, `not a host:${a.port}`),
  );
});

test('one promotion stays pending, because the number of voters must be odd', async () => {
  const pending = { node: { name: 'beta' }, role: 'learner', pending: expect.stringContaining('stay odd') };
  expect(await a.json('member promote beta')).toMatchObject({ ...pending, changed: true });
  expect(await a.json('member promote beta')).toMatchObject({ ...pending, changed: false });
});

test('a second promotion returns when both hosts vote', async () => {
  expect(await a.json('member promote gamma')).toMatchObject({ role: 'voter', pending: null, changed: true });
  expect(operationOn(a).replica.raft.configuration).toMatchObject({ voters: [1, 2, 3], outgoing: [] });
  expect(await a.json('member promote gamma')).toMatchObject({ role: 'voter', changed: false });
  for (const host of [a, b])
    await becomes('the status', () => host.status(), { raft: { voters: 3, failureTolerance: 1 } });
});

test('a promotion that is not complete in time exits 8', async () => {
  const { raft } = operationOn(a).replica;
  const changing = {
    ...raft,
    configuration: {
      ...raft.configuration,
      outgoing: [raft.configuration.voters[0] ?? expect.unreachable()],
    },
  };
  const operation = operationOn(a, { replica: { raft: changing, until: async (find) => find() } });
  expect(await errorOf(changeRole(operation, 'gamma', 'voter'))).toEqual(
    errorWith('role-not-reached', 8, 'gamma is not a voter yet', 'member ls'),
  );
});

test('a demotion that is not complete in time exits 8', async () => {
  const real = localState(operationOn(a).replica);
  const successor = member(4, { wantsVoter: true });
  const state = { ...real, members: new Map([...real.members, [successor.nodeId, successor]]) };
  const operation = operationOn(a, { replica: { state, until: async (find) => find() } });
  expect(await errorOf(changeRole(operation, 'gamma', 'learner'))).toEqual(
    errorWith('role-not-reached', 8, 'gamma is still a voter'),
  );
  expect(await a.json('member promote gamma')).toMatchObject({ role: 'voter', changed: true });
});

test('leadership goes to the named voter, or to any other', async () => {
  expect(await a.json('member transfer-leader beta')).toMatchObject({
    leader: { name: 'beta' },
    changed: true,
  });
  await becomes('the leader', () => membersOn(b), [{}, { leader: true }, {}]);
  expect(await b.json('member transfer-leader beta')).toMatchObject({ changed: false });
  expect(await b.json('member transfer-leader')).toMatchObject({
    leader: { name: expect.stringMatching(/alpha|gamma/) },
    changed: true,
  });
  await b.text('member transfer-leader alpha');
});

test('while a voter is off, another can neither leave nor be removed, even with --yes', async () => {
  await c.stop();
  for (const host of [a, b])
    await becomes('the missing voters', () => operationOn(host).replica.missingVoters(), [{ name: 'gamma' }]);
  const error = errorWith('costs-the-quorum', 1, 'Without beta');
  expect(await a.error('member rm beta --yes')).toEqual(error);
  expect(await errorOf(b.ask('leave', { yes: true }))).toEqual(error);
});

test('rm --yes removes a voter that is off, and frees its subnet', async () => {
  const removed = { node: { name: 'gamma' }, subnet: c.subnet, released: true };
  expect(await a.json('member rm gamma --yes')).toMatchObject(removed);
  expect(await membersOn(a)).toMatchObject([{ name: 'alpha' }, { name: 'beta' }]);
  expect(await a.json('leases')).toHaveLength(2);
});

test('rm without --yes names the command that frees the subnet, and so does a second rm', async () => {
  const step = `lease rm ${b.subnet}`;
  expect(await a.text('member rm beta')).toContain(`To free it, run "tsflannel ${step}".`);
  expect(await a.error('member rm beta --yes')).toEqual(errorWith('no-such-member', 1, 'no longer', step));
  await a.text(step);
  expect(await a.json('leases')).toHaveLength(1);
  expect((await a.error('member rm beta --yes')).fix).not.toContain('lease rm');
});
