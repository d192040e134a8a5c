/** `token create`, `ls` and `rm`, and the joins that tokens admit. */

import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { localState } from '../../../../../src/agent/cluster/local-state.ts';
import { inAnotherCluster } from '../../../../../src/agent/membership/membership-state.ts';
import { joinCommand } from '../../../../../src/agent/operations/cluster/tokens.ts';
import { adviseMember } from '../../../../../src/cli/start/already-member.ts';
import { succeedCa } from '../../../../../src/cluster/certificates/certificate-authority.ts';
import type { Member } from '../../../../../src/cluster/state/members/member.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { becomes } from '../../../../support/eventually.ts';
import { errorOf } from '../../../../support/expect-errors.ts';
import { operationOn } from '../../../../support/in-process/agents.ts';
import { type TestCluster, testCluster, useCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { HOUR_MS, member } from '../../../../support/samples/cluster-state.ts';

let vps: TestHost;
let cluster: TestCluster;
let outside: TestHost;
useCluster(['vps'], (hosts) => {
  ({ vps, cluster } = hosts);
  outside = cluster.addHost('outside');
});

const listed = async (id: string) => (await vps.ask('tokenList', {})).data.find((each) => each.id === id);

test('a token is listed with its terms, and without its secret', async () => {
  const startMs = Date.now();
  const created = await vps.json('token create --role voter --ttl 1h --uses 3');
  expect(created.joinCommand).toBe(`tsflannel join ${created.token} ${vps.address}:${vps.port}`);
  // The hour is far longer than any delay of this test.
  expect((Date.parse(created.expiresAt) - startMs) / HOUR_MS).toBeCloseTo(1, 1);
  const entry = { id: created.id, role: 'voter', usesLeft: 3, expiresAt: expect.any(String) };
  expect(await listed(created.id)).toEqual(entry);
});

test('only --role learner binds the role', async () => {
  const bound = await vps.json('token create --role learner');
  expect(bound).toMatchObject({ role: 'learner', binding: true, usesLeft: null });
  expect(await vps.json('token create')).not.toHaveProperty('binding');
});

test('a revoked token is not listed and admits no host, and revoking it again changes nothing', async () => {
  const { id, token } = await vps.json('token create');
  expect(await vps.json(`token rm ${id}`)).toEqual({ id, changed: true });
  expect(await vps.json(`token rm ${id}`)).toEqual({ id, changed: false });
  expect(await listed(id)).toBeUndefined();
  expect(await errorOf(outside.join(token, vps))).toMatchObject({ exitCode: 6 });
});

test('an expired token is not listed and admits no host', async () => {
  const { id, token } = await vps.json('token create --ttl 1ms');
  await becomes('the token', () => listed(id), undefined);
  expect(await errorOf(outside.join(token, vps))).toMatchObject({ exitCode: 6 });
});

test.each([
  ['an unknown id', 1],
  ['a wrong CA digest', 2],
  ['a wrong secret', 3],
])('a token with %s admits no host, and the attempt leaves no identity or subnet.env', async (_, part) => {
  const parts: string[] = (await vps.json('token create')).token.split('.');
  const altered = parts.map((text, at) =>
    at === part ? text.replace(/^./, text[0] === '0' ? '1' : '0') : text,
  );
  expect(await errorOf(outside.join(altered.join('.'), vps))).toMatchObject({ exitCode: 6 });
  expect([join(outside.dataDir, 'identity.json'), outside.subnetFile].filter(existsSync)).toEqual([]);
});

test('a learner token admits no host as a voter', async () => {
  const { token } = await vps.json('token create');
  expect(await errorOf(outside.join(token, vps, { role: 'voter' }))).toMatchObject({ exitCode: 6 });
});

test('each join uses a token once, and a used-up token admits no host', async () => {
  const [once, thrice] = [await vps.json('token create --uses 1'), await vps.json('token create --uses 3')];
  await cluster.addHost('first').join(once.token, vps);
  await cluster.addHost('second').join(thrice.token, vps);
  expect(await listed(once.id)).toBeUndefined();
  expect(await listed(thrice.id)).toMatchObject({ usesLeft: 2 });
  expect(await errorOf(outside.join(once.token, vps))).toMatchObject({
    exitCode: 6,
    text: expect.stringContaining('usage limit'),
  });
});

/** The join command of vps while the cluster has this record of it. */
function joinCommandWith(record: Partial<Member>): string {
  const { agent, replica } = operationOn(vps);
  const state = { ...localState(replica), members: new Map([[agent.cluster.nodeId, member(1, record)]]) };
  return joinCommand(operationOn(vps, { replica: { state } }).agent, 'TOKEN');
}

test('the join command has the current address, or behind NAT the recorded one', () => {
  const address = toIp('203.0.113.7');
  expect(joinCommandWith({ address })).toContain(`TOKEN ${vps.address}:`);
  expect(joinCommandWith({ address, behindNat: true })).toContain(`TOKEN ${address}:`);
});

test("the join command has the host's DNS name, or a placeholder while no address is known", () => {
  const { agent } = operationOn(vps);
  const options = { ...agent.network.options, dnsName: 'vps.example.com' };
  expect(joinCommand(operationOn(vps, { network: { options } }).agent, 'TOKEN')).toContain(
    'TOKEN vps.example.com:',
  );
  expect(joinCommand(operationOn(vps, { cluster: { replica: null } }).agent, 'TOKEN')).toBe(
    'tsflannel join TOKEN ADDRESS',
  );
});

test('ls, status and join name the CA replacements that outdate a token, but no estimate refuses a host', async () => {
  const { voter, cluster } = await testCluster(['voter']);
  const { id, token } = await voter.json('token create --ephemeral --ttl 30d');
  const { replica, signal } = operationOn(voter);
  const { credentials } = replica;

  // With dates in the future, later tokens seem outdated too.
  let ca = credentials.authority(replica.state) ?? expect.unreachable();
  for (let count = 0; count < 8; count++) ca = succeedCa(ca.caCert, [ca.caKey], Date.now() + HOUR_MS);
  credentials.caKeys = [...credentials.caKeys, ca.caKey];
  await replica.propose({ kind: 'set-ca', certificates: ca.caCert, holders: [replica.id] }, signal);
  await becomes('the presented CAs', () => credentials.shown.caCert, ca.caCert);

  expect(await voter.text('token ls')).toMatch(new RegExp(`${id} .* outdated`));
  const warning = { code: 'token-outdated', text: expect.stringContaining(id) };
  await becomes('the status', () => voter.status(), { health: 'healthy', problems: [warning] });
  const newcomer = cluster.addHost('newcomer');
  expect(await errorOf(newcomer.join(token, voter))).toMatchObject({
    code: 'wrong-cluster',
    exitCode: 6,
    text: expect.stringMatching(/different cluster.*, or the CA was replaced/),
  });

  const fresh = await voter.json('token create');
  expect(await voter.json('token ls')).toContainEqual(
    expect.objectContaining({ id: fresh.id, caReplacementsLeft: 0 }),
  );
  await newcomer.join(fresh.token, voter);

  // A member with the outdated token learns that cause, and is not simply told to leave.
  const ofRunning = await adviseMember(inAnotherCluster('id', newcomer.dataDir), newcomer, token);
  await voter.text('member rm newcomer --yes');
  await newcomer.stop();
  const ofRemoved = await adviseMember(
    await errorOf(newcomer.join(token, voter, { hasExpired: true })),
    newcomer,
    token,
  );
  for (const { text, fix } of [ofRunning, ofRemoved]) {
    expect(text).toContain('the CA was replaced');
    expect(fix).not.toMatch(/^Run "tsflannel (leave|agent|down)/);
  }
});
