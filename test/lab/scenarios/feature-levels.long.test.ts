/** The first use of a new feature while hosts are switched off, outdated or rolled back. */
import { afterAll, describe, expect, test } from 'vitest';
import { passes, until } from '../../support/eventually.ts';
import { Agent, executable } from '../../support/lab/agent.ts';
import { fourHosts, voters } from '../../support/lab/cluster.ts';
import { Home } from '../../support/lab/home.ts';
import { exchange } from '../../support/lab/rolling-upgrade.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { unpackReleasedBuild } from '../../support/releases/build.ts';
import { LEVEL_6_RELEASE, LEVEL_7_RELEASE } from '../../support/releases/releases.ts';

const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';

const level6 = await unpackReleasedBuild(LEVEL_6_RELEASE);
afterAll(() => level6[Symbol.asyncDispose]());

const create = (agent: Agent): Promise<object> =>
  agent.ask('networkCreate', { name: 'shop', subnet: null, internal: false });
const hasNetwork = (agent: Agent): Promise<void> =>
  until(`shop on ${agent.host.name}`, async () => (await agent.ask('networkList', {})).data.length === 1);
const leads = (agent: Agent): Promise<void> =>
  passes(`${agent.host.name} leads`, () => agent.ask('transferLeader', { node: agent.host.name }));
/** Resolves when `agent` has had a response from `other`, and so has learned its version. */
const hasSeen = (agent: Agent, other: Agent): Promise<void> =>
  until(`${agent.host.name} has seen ${other.host.name}`, async () => {
    const { id } = (await other.status()).node;
    return (await agent.ask('hostStatus', { id })).status !== null;
  });

describe('the first named network of a cluster with one voter', () => {
  let a: Agent;
  let b: Agent;
  let c: Agent;
  useLab(async (lab) => {
    const hosts = await fourHosts(lab);
    [a, b, c] = [new Agent(hosts.a), new Agent(hosts.b), new Agent(hosts.c, level6.executable)];
    const { token } = await a.init();
    await b.join(token, [a.host.address], ['--learner']);
    await b.kill();
    await c.join(token, [a.host.address], ['--learner']);
    await hasSeen(a, c);
  });

  test('is rejected with the name of the outdated host, but not of the current one that is off', async () => {
    await expect(create(a)).rejects.toThrow(/\(feature level 7\) on c\.$/);
    await expect(a.ask('memberDrain', { node: null, drained: true })).rejects.toThrow(/level 9\) on c\.$/);
    const restricted = { name: 'web', subnet: null, internal: false, policy: 'enforce' } as const;
    await expect(a.ask('networkCreate', restricted)).rejects.toThrow(/^A restricted .*level 9\) on c\.$/);
    await c.stop();
    await expect(create(a)).rejects.toThrow(/\(feature level 7\) on c \(not responding\)\.$/);
  });

  if (LONG)
    test('is rejected for a host that was rolled back before it was switched off', async () => {
      await b.agent();
      await exchange(b, level6.executable);
      await hasSeen(a, b);
      await b.stop();
      await expect(create(a)).rejects.toThrow(/7\) on b \(not responding\), c \(not responding\)\.$/);
    });

  if (LONG)
    test('is rejected after a rollback of the voter, which may have missed other rollbacks', async () => {
      b.executable = executable();
      await b.agent();
      await hasSeen(a, b);
      await b.stop();
      await exchange(a, level6.executable);
      await exchange(a, executable());
      await expect(create(a)).rejects.toThrow(/cannot check the version on b \(not responding\), c \(/);
      await b.agent();
      await hasSeen(a, b);
      await b.stop();
    });

  test('is created after the upgrade and a restart of the voter, while both other hosts are off', async () => {
    c.executable = executable();
    await c.agent();
    await hasSeen(a, c);
    await c.stop();
    await a.restart();
    await create(a);
    await b.agent();
    await hasNetwork(b);
  });
});

if (LONG)
  describe('a host that was switched off before the other voters joined', async () => {
    const level7 = await unpackReleasedBuild(LEVEL_7_RELEASE);
    afterAll(() => level7[Symbol.asyncDispose]());
    let a: Agent;
    let b: Agent;
    let d: Agent;
    useLab(async (lab) => {
      const hosts = await fourHosts(lab);
      [a, b, d] = [new Agent(hosts.a), new Agent(hosts.b), new Agent(hosts.d, level7.executable)];
      const { token } = await a.init(['--peers', [a, b, d].map(({ host }) => host.address).join()]);
      const laptop = new Agent(hosts.c, level7.executable);
      await laptop.join(token, [a.host.address], ['--learner']);
      await laptop.kill();
      for (const agent of [b, d]) await agent.join(token, [a.host.address]);
      await voters([a, b, d], 3);
    });

    test('is named while the leader runs 0.2.0, which remembers no versions', async () => {
      await leads(d);
      await expect(create(b)).rejects.toThrow(/cannot check the version on c \(not responding\)\.$/);
    });

    test('does not block a new configuration key under a leader that has never seen it', async () => {
      await a.kill();
      await b.restart();
      await leads(b);
      await b.ask('configSet', { config: { Network: '10.5.0.0/16', FastPath: true }, yes: false });
      await create(d);
      await hasNetwork(b);
    });
  });

if (LONG)
  describe('the first host behind NAT', () => {
    let a: Agent;
    let b: Agent;
    let c: Agent;
    let token: string;
    useLab(async (lab) => {
      const wan = await lab.l2('wan');
      const gateway = '192.0.2.1';
      const home = await Home.create(lab, 'home', { wan, gateway, publicIp: '192.0.2.10' });
      a = new Agent(await lab.host('a', { l2: wan, address: '192.0.2.21/24', gateway }));
      b = new Agent(await lab.host('b', { l2: wan, address: '192.0.2.22/24', gateway }), level6.executable);
      c = new Agent(await home.host('c', 50));
      ({ token } = await a.init());
      await b.join(token, [a.host.address], ['--learner']);
    });

    test('is told which host is outdated, and joins once that was upgraded, even while it is off', async () => {
      expect(await c.refused(['join', token, a.host.address])).toMatchObject({
        code: 'other-address',
        text: expect.stringMatching(/\(feature level 7\) on b\.$/),
      });
      await exchange(b, executable());
      await hasSeen(a, b);
      await b.stop();
      await c.join(token, [a.host.address]);
      await c.shows({ node: { behindNat: true } });
    });
  });
