/**
 * Each step breaks the network between two hosts in a way that is easy to misdiagnose, checks the diagnosis, follows its
 * advice, and sees container traffic return. Host a is the only voter.
 *
 *     a eth0 203.0.113.10 ── router ── 198.51.100.10 eth0 b
 *       eth1 10.0.0.1 ──── private L2 ───── 10.0.0.2 eth1
 */
import { afterAll, expect, test } from 'vitest';
import type { WhyAnswer } from '../../../src/api/answers.ts';
import type { Conclusion } from '../../../src/api/why.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { becomes, passes, until } from '../../support/eventually.ts';
import { containing, type Expected } from '../../support/expected.ts';
import { FakeEngine } from '../../support/fakes/fake-engine.ts';
import { Agent } from '../../support/lab/agent.ts';
import {
  configFile,
  containers,
  healthy,
  type Named,
  routed,
  UNENCRYPTED,
} from '../../support/lab/cluster.ts';
import type { Container, L2, Lab } from '../../support/lab/lab.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { dropOnHost, TUNNEL_FRAMES } from '../../support/lab/packet-drops.ts';
import { connectTcp, listenTcp, reaches } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const engine = await FakeEngine.start();
afterAll(() => engine[Symbol.asyncDispose]());

let lab: Lab;
let siteB: L2;
let router: Namespace;
let a: Agent;
let b: Agent;
let box: Named<Container>;

useLab(async (created) => {
  lab = created;
  const [siteA, site, internal] = await Promise.all([lab.l2('site-a'), lab.l2('site-b'), lab.l2('private')]);
  siteB = site;
  router = await lab.router('router', [
    { l2: siteA, address: '203.0.113.1/24', mtu: 9000 },
    { l2: siteB, address: '198.51.100.1/24', mtu: 9000 },
  ]);
  const host = (name: string, l2: L2, network: string, second: string) =>
    lab.host(name, {
      l2,
      address: `${network}.10/24`,
      gateway: `${network}.1`,
      mtu: 9000,
      second: { l2: internal, address: second },
    });
  a = new Agent(await host('a', siteA, '203.0.113', '10.0.0.1/24'));
  b = new Agent(await host('b', siteB, '198.51.100', '10.0.0.2/24'), undefined, {
    DOCKER_HOST: `unix://${engine.socket}`,
  });
});

const sh = (where: Namespace, script: string): Promise<string> => where.run(['sh', '-ec', script]);

/** The first command or option list in double quotes. */
const quoted = (advice: string): string => /"([^"]+)"/.exec(advice)?.[1] ?? '';

async function why(agent: Agent, target: string): Promise<Conclusion> {
  const answer: WhyAnswer = JSON.parse((await agent.cli(['why', target, '--json'])).stdout);
  return answer.conclusion;
}

/** Waits until `why` on this host reaches such a conclusion about the other host's container. */
function concludes(agent: Agent, expected: Expected<Conclusion>, port?: number): Promise<Conclusion> {
  const params = { ip: toIp(box(agent === a ? 'b' : 'a').address), from: null, ...(port && { port }) };
  return becomes(
    `why on ${agent.host.name}`,
    async () => (await agent.ask('why', params)).conclusion,
    expected,
  );
}

/** Waits until `status` has one error, in the words of the conclusion. */
function statusAgrees(agent: Agent, { text, fix }: Conclusion): Promise<void> {
  return passes(`status on ${agent.host.name} agrees with why`, async () => {
    const errors = (await agent.status()).problems.filter(({ severity }) => severity === 'error');
    expect(errors).toMatchObject([{ code: 'peer-down', text, fix }]);
  });
}

async function trafficReturns(): Promise<void> {
  await reaches(box('a'), box('b').address);
  for (const agent of [a, b])
    await until(`the path of ${agent.host.name} is up`, async () =>
      (await agent.status()).peers.every(({ path }) => path === 'vxlan' || path === 'direct'),
    );
}

test('a join through a switch without jumbo frames names the MTU that works', async () => {
  await siteB.ip('link set b-eth0 mtu 1500');
  for (const each of [a.host, b.host]) await sh(each, 'ethtool -K eth0 tso off gso off');
  const { token } = await a.init(['--iface', 'eth0', ...UNENCRYPTED]);
  const join = ['--iface', 'eth0'];
  const { text, fix } = await b.refused(['join', token, a.host.address, ...join, '--timeout', '2s']);
  expect(text).toContain('eth0 has MTU 9000');
  expect(quoted(fix)).toBe('ip link set eth0 mtu 1500');
  for (const each of [a.host, b.host]) await sh(each, quoted(fix));
  await b.join(token, [a.host.address], join);
  await routed([a, b]);
  box = await containers(lab, [a, b]);
  await trafficReturns();
});

test('unencrypted traffic between public addresses gets one warning, which fails no command and can be accepted', async () => {
  await a.json(['config', 'set', 'AllowUnencrypted=false']);
  await healthy([a, b]);
  await a.reports('unencrypted-traffic', { fix: 'AllowUnencrypted=true' });
  await b.reports('unencrypted-traffic');
  await passes('status and doctor warn once', async () => {
    const [all, doctor] = await Promise.all([a.cli(['status', '--all']), a.doctor()]);
    expect([all.code, all.stdout.match(/public addresses/g)?.length]).toEqual([0, 1]);
    expect(doctor).toMatchObject({ exit: 0, problems: ['D06 unencrypted-traffic'] });
  });
  const { config } = (await a.ask('configGet', {})).data;
  await a.json(['config', 'set', configFile(a.host, { ...config, AllowUnencrypted: true })]);
  await b.reportsNo('unencrypted-traffic');
});

test('why takes container and host names, and tells an open, a closed and a filtered port apart', async () => {
  engine.networks = [{ Id: 'n', Name: 'other', Driver: 'bridge' }];
  engine.containers = [{ Id: 'id', Names: ['/db'], networks: ['n'], address: box('b').address }];
  engine.emit({ Type: 'container', Action: 'start' });
  await until('a knows db', async () => (await a.ask('names', { name: 'db' })).length > 0);
  await becomes('why b', () => why(a, 'b'), { code: 'works', text: containing(b.tunnelAddress) });
  await concludes(a, { code: 'port-closed' }, 5432);
  await listenTcp(box('b'), 5432);
  await becomes('why db:5432', () => why(a, 'db:5432'), { code: 'works', text: /port 5432/ });

  // A rejected connection looks like a closed port to the client.
  await sh(
    b.host,
    `nft 'table ip db { chain c { type filter hook forward priority 5; tcp dport 5000-6000 reject with tcp reset; }; }'`,
  );
  await concludes(
    a,
    { code: 'firewall-there', text: /blocks TCP port 5432: nft ip db: tcp dport 5000-6000/ },
    5432,
  );
  await sh(b.host, 'nft delete table ip db');
  expect(await connectTcp(box('a'), box('b').address, 5432)).toBe(box('a').address);
});

test('an INPUT policy that drops the tunnel is named alike by status, doctor and why, on both hosts', async () => {
  const accepts = [
    '-i lo',
    '-p tcp --dport 6473',
    '-p udp --dport 6473',
    '-m conntrack --ctstate ESTABLISHED',
    '-p icmp',
  ];
  await sh(
    b.host,
    `${accepts.map((match) => `iptables -w -A INPUT ${match} -j ACCEPT`).join(';')}; iptables -w -P INPUT DROP`,
  );
  // The advice has commands only in the network namespace of PID 1. docker/closed-ports follows those.
  const conclusion = await concludes(b, {
    code: 'firewall-here',
    text: 'A firewall rule on b drops incoming VXLAN packets (UDP port 8472): iptables -t filter -P INPUT DROP',
    fix: `Open UDP port 8472 on b, before that rule, for packets from the cluster's other hosts, such as ${a.host.address}.`,
  });
  const fix = expect.stringContaining(
    `such as ${a.host.address}. For the steps, run "tsflannel status" there`,
  );
  await Promise.all([statusAgrees(a, { ...conclusion, fix }), statusAgrees(b, conclusion)]);
  await passes('doctor and why NAME agree', async () => {
    const [byName, { results }] = await Promise.all([why(a, 'db'), b.doctor()]);
    expect(byName).toMatchObject({ code: 'firewall-there', text: conclusion.text });
    expect(results.flatMap(({ findings }) => findings)).toContainEqual(
      expect.objectContaining({ text: conclusion.text }),
    );
  });
  await sh(b.host, `iptables -w -A INPUT -s ${a.host.address} -p udp --dport 8472 -j ACCEPT`);
  await trafficReturns();
  await sh(b.host, 'iptables -w -P INPUT ACCEPT');
});

test('a tunnel port that the network blocks in one direction is not reported as a dead host', async () => {
  const open = await dropOnHost(
    router,
    'forward',
    TUNNEL_FRAMES.map((match) => `ip daddr ${a.host.address} ${match}`),
  );
  const conclusion = await concludes(a, {
    code: 'network-drops',
    fix: /Open UDP port 8472 in both directions/,
  });
  await statusAgrees(a, conclusion);
  await open();
  await trafficReturns();
});

test("a learner's stopped agent is a problem of status --all, and why NAME says that it needs an agent", async () => {
  await b.stop();
  await passes('status --all names the agent', async () => {
    const all = await a.cli(['status', '--all']);
    expect(all.code).toBe(3);
    expect(all.stdout.replace(/\s+/g, ' ')).toMatch(
      /agent on b is not responding.*containers are reachable.*Start the agent on b/,
    );
  });
  expect((await b.refused(['why', 'db'])).exitCode).toBe(5);
  await b.agent();
  await until('the cluster is healthy', async () => (await a.cli(['status', '--all'])).code === 0);
});

test('a host whose router translates its address is told the address to announce, then the port to forward', async () => {
  // Without the option the host would follow by itself.
  await b.restart(['--public-ip', b.host.address]);
  const chains = [
    `chain out { type nat hook postrouting priority 100; ip saddr ${b.host.address} snat to 192.0.2.77; }`,
    'chain in { type nat hook prerouting priority -100; }',
    `chain hide { type filter hook prerouting priority -300; ip daddr ${b.host.address} drop; }`,
  ];
  await router.run(['nft', `table ip home { ${chains.join('; ')}; }`]);
  const conclusion = await concludes(b, {
    code: 'wrong-address',
    text: containing('Host b announces the address 198.51.100.10, but is seen at 192.0.2.77'),
  });
  await statusAgrees(a, conclusion);
  await b.restart(quoted(conclusion.fix).split(' '));

  const { fix } = await concludes(a, {
    code: 'network-drops',
    fix: /^[^"]*"tsflannel config set Encryption=wireguard"/,
  });
  const [, port, from, to] = /forward UDP port (\d+) from (\S+) to (\S+)\./.exec(fix) ?? [];
  await sh(router, `nft add rule ip home in ip daddr ${from} udp dport ${port} dnat to ${to}`);
  await trafficReturns();
});

test('a public address mixed with a private one is named, with the --iface to use', async () => {
  await b.stop();
  await sh(router, 'nft delete table ip home');
  await dropOnHost(router, 'forward', ['ip saddr 10.0.0.0/24']);
  await b.agent(['--iface', '10.0.0.2', '--public-ip', '10.0.0.2']);
  // Which host is asked to change depends on which of them has connected to the other.
  const { fix } = await concludes(b, { code: 'wrong-address', fix: /^[^"]*"--iface / });
  await (fix.startsWith('Restart the agent on a ') ? a : b).restart(quoted(fix).split(' '));
  await trafficReturns();
});
