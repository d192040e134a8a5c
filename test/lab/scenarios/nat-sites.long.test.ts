/**
 * Sites behind NAT in less common set-ups. The first host is in a cloud, and knows only its private address. Runs only
 * with TSFLANNEL_TEST_LONG.
 *
 *     cloud 192.0.2.30 ── a 10.0.0.5, b 10.0.0.6 ──┬── home 192.0.2.10 ── c .50, laptop .51
 *                                                  └── laptop 192.0.2.40 (second NIC)
 */
import { expect, test } from 'vitest';
import type { Member } from '../../../src/api/answers.ts';
import { becomes, passes } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import { UNENCRYPTED } from '../../support/lab/cluster.ts';
import { Home } from '../../support/lab/home.ts';
import { useLab } from '../../support/lab/use-lab.ts';

let a: Agent;
let b: Agent;
let c: Agent;
let laptop: Agent;
let cloud: Home;
let home: Home;
let token: string;

useLab(async (lab) => {
  const wan = await lab.l2('wan');
  const gateway = '192.0.2.1';
  await lab.router('internet', [{ l2: wan, address: `${gateway}/24` }]);
  cloud = await Home.create(lab, 'cloud', { wan, gateway, publicIp: '192.0.2.30', prefix: '10.0.0' });
  home = await Home.create(lab, 'home', { wan, gateway, publicIp: '192.0.2.10' });
  [a, b] = [new Agent(await cloud.host('a', 5)), new Agent(await cloud.host('b', 6))];
  c = new Agent(await home.host('c', 50));
  const second = { l2: home.lan, address: '169.254.0.2/32' };
  laptop = new Agent(await lab.host('laptop', { l2: wan, address: '192.0.2.40/24', gateway, second }));
  await cloud.forward(6473, a.host);
  ({ token } = await a.init(UNENCRYPTED));
});

function recorded(name: string, expected: Partial<Member>): Promise<void> {
  return passes(`the record of ${name}`, async () => {
    const { behindNat = false, ...member } = (await a.members()).find((one) => one.name === name) ?? {};
    expect({ ...member, behindNat }).toMatchObject(expected);
  });
}

function hasQuorum(agent: Agent): Promise<void> {
  return passes(`${agent.host.name} reaches the leader`, () =>
    agent.ask('wait', { target: 'quorum' }, 5_000),
  );
}

test('the first host learns its public address from a host that joins through it', async () => {
  await c.join(token, [cloud.publicIp], ['--learner']);
  await recorded('a', { publicIp: cloud.publicIp, localAddress: '10.0.0.5', behindNat: true });
  await c.restart();
  await hasQuorum(c);
  expect(await a.json(['token', 'create'])).toMatchObject({
    joinCommand: expect.stringMatching(/ 192\.0\.2\.30$/),
  });
});

test('a neighbour with --public-ip joins and reconnects by local addresses, without hairpin NAT', async () => {
  await b.join(token, [a.host.address], ['--learner', '--iface', 'eth0', '--public-ip', '192.0.2.31']);
  await b.restart();
  await hasQuorum(b);
  await recorded('b', { publicIp: '192.0.2.31', localAddress: '10.0.0.6' });
  await recorded('a', { publicIp: cloud.publicIp, behindNat: true });
  await becomes('doctor', () => b.doctor(), {
    problems: expect.not.arrayContaining([expect.stringMatching(/tcp-blocked|host-unreached/)]),
  });
});

test('a laptop moves from a public address to a home and back, changing its interface', async () => {
  await laptop.join(token, [cloud.publicIp], ['--learner']);
  await recorded('laptop', { publicIp: '192.0.2.40', behindNat: false });
  await laptop.host.configure([
    'address flush dev eth0',
    'address add 192.168.1.51/24 dev eth1',
    'route replace default via 192.168.1.1',
  ]);
  await recorded('laptop', { publicIp: home.publicIp, localAddress: '192.168.1.51', behindNat: true });
  await laptop.host.configure([
    'address flush dev eth1',
    'address add 192.0.2.41/24 dev eth0',
    'route replace default via 192.0.2.1',
  ]);
  await recorded('laptop', { publicIp: '192.0.2.41', behindNat: false });
});

test('status names the new address of a host whose --public-ip no longer holds, and the way to follow it', async () => {
  await c.restart(['--iface', 'eth0', '--public-ip', home.publicIp]);
  await recorded('c', { publicIp: '192.0.2.10', behindNat: false });
  await home.changeAddress('192.0.2.77');
  await c.reports('public-ip-outdated', { text: 'see it at 192.0.2.77', fix: '"--public-ip="' });
  await c.restart(['--public-ip=']);
  await recorded('c', { publicIp: '192.0.2.77', behindNat: true });
});
