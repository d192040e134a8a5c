/**
 * Hosts that can only dial out: c behind a home router, and d behind another. They do not vote, and follow the cluster
 * through a lost leader and new voters. Host e is behind NAT too, but its port is forwarded, as in a cloud.
 */
import { describe, expect, test } from 'vitest';
import { becomes, readOnce, until } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import { Home } from '../../support/lab/home.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { useLab } from '../../support/lab/use-lab.ts';

/** Creates the internet, and returns functions that add a host with the public address 10.99.0.`number`. */
async function internet(lab: Lab) {
  const wan = await lab.l2('wan');
  const gateway = '10.99.0.1';
  await lab.router('internet', [{ l2: wan, address: `${gateway}/24` }]);
  const server = async (name: string, number: number) =>
    new Agent(await lab.host(name, { l2: wan, address: `10.99.0.${number}/24`, gateway }));
  const behindNat = async (name: string, number: number) => {
    const publicIp = `10.99.0.${number}`;
    const home = await Home.create(lab, `${name}-nat`, {
      wan,
      publicIp,
      gateway,
      prefix: `192.168.${number}`,
    });
    const host = await home.host(name, 50);
    const env = { TSFLANNEL_IFACE: host.address, TSFLANNEL_PUBLIC_IP: publicIp };
    return [new Agent(host, undefined, env), home] as const;
  };
  return { server, behindNat };
}

const voterNames = async (agent: Agent) =>
  (await agent.members()).flatMap(({ name, role }) => (role === 'voter' ? name : [])).sort();

describe('a cluster with hosts behind two routers', () => {
  let [a, b, c, d, e] = [] as unknown as readonly [Agent, Agent, Agent, Agent, Agent];
  let cloud: Home;
  let token: string;

  useLab(async (lab) => {
    const { server, behindNat } = await internet(lab);
    [a, b, [c], [d], [e, cloud]] = await Promise.all([
      server('a', 11),
      server('b', 12),
      behindNat('c', 13),
      behindNat('d', 14),
      behindNat('e', 15),
    ]);
    ({ token } = await a.init(['--peers', '10.99.0.11,10.99.0.13,10.99.0.14']));
    await Promise.all([b, c, d, e].map((agent) => agent.join(token, [a.host.address])));
  });

  test('hosts named by --peers do not vote if nobody can connect to them, and are told why', async () => {
    const { pending } = await a.ask('memberRole', { node: 'c', role: 'voter' });
    expect(pending).toContain('until a can connect to it. Open TCP and UDP port 6473 of 10.99.0.13');
    await d.shows({ raft: { voters: 1, failureTolerance: 0, ineligible: [{}, {}] } });
    await d.reports(
      'promotion-blocked',
      'Host d remains a learner because a cannot connect to it at 10.99.0.14 port 6473.',
    );
  });

  test('a host behind NAT whose port is forwarded votes', async () => {
    await d.kill();
    await cloud.forward(6473, e.host);
    await Promise.all(['b', 'e'].map((node) => a.ask('memberRole', { node, role: 'voter' })));
    await becomes('the voters on c', () => voterNames(c), ['a', 'b', 'e']);
    await c.shows({ raft: { failureTolerance: 1 } });
  });

  test('a host that dials out follows the next leader when the first is lost', async () => {
    await a.kill();
    await until('c follows', async () =>
      (await c.members()).some(({ name, leader }) => leader && name !== 'a'),
    );
    await c.shows({ raft: { failureTolerance: 0 } });
  });

  test('a host that was off finds the leader, although the only voter that it knows is gone', async () => {
    await d.agent();
    await until('d follows', async () => (await voterNames(d)).length === 3);
  });

  test('hosts behind different routers get the status of each other', async () => {
    const { id } = (await readOnce(d.status())).node;
    await becomes('the status of d on c', () => c.ask('hostStatus', { id }), {
      status: { node: { name: 'd' } },
    });
  });

  test('a host that dials out can leave', async () => {
    await d.ask('leave', { yes: true });
    await until('c has the change', async () => !(await c.memberNames()).includes('d'));
  });
});
