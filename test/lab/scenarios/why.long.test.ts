/**
 * `why` names each fault of docs/reference/why.md that a lab can inject, one after the other, and `ping` says which path it took.
 * Two hosts are on one LAN and one is behind a router.
 */
import { describe, expect, onTestFinished, test } from 'vitest';
import type { NetworkStatus, WhyAnswer } from '../../../src/api/answers.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { becomes, eventually, passes } from '../../support/eventually.ts';
import type { Agent } from '../../support/lab/agent.ts';
import {
  containers,
  directPaths,
  fourHosts,
  type Hosts,
  type Named,
  startCluster,
} from '../../support/lab/cluster.ts';
import type { Container } from '../../support/lab/lab.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { CONTAINER_FRAMES, dropOnSwitch, TUNNEL_FRAMES } from '../../support/lab/packet-drops.ts';
import { useLab } from '../../support/lab/use-lab.ts';

describe('the why command', () => {
  let hosts: Hosts;
  let agent: Named<Agent>;
  let box: Named<Container>;

  useLab(async (lab) => {
    hosts = await fourHosts(lab);
    // b and d do not vote.
    const cluster = await startCluster([hosts.a, hosts.b, hosts.d], ['--peers', hosts.a.address]);
    ({ agent } = cluster);
    box = await containers(lab, cluster.agents);
    await directPaths(cluster.agents);
    for (const other of ['b', 'd']) await seen('a', box(other).address, 'works');
  });

  const why = (from: string, ip: string): Promise<WhyAnswer> =>
    agent(from).ask('why', { ip: toIp(ip), from: null });

  /** Waits until `why` concludes `code`. Before that it may say "unknown" or "works", but must never name another cause. */
  async function seen(from: string, ip: string, code: string): Promise<WhyAnswer> {
    const others = new Set<string>();
    const answer = await eventually(`why ${ip} on ${from} says ${code}`, async () => {
      const found = await why(from, ip);
      if (found.conclusion.code === code) return found;
      others.add(found.conclusion.code);
      throw new Error(JSON.stringify(found, null, 1));
    });
    for (const fine of ['unknown', 'works']) others.delete(fine);
    if (code !== 'works') expect([...others]).toEqual([]);
    return answer;
  }

  /**
   * Runs the shell script `breaks` in a namespace, waits until `why` on host a names `code` for the container of b, and runs
   * `fixes`. Resolves with the text of the conclusion.
   */
  async function fault(where: Namespace, code: string, breaks: string, fixes: string): Promise<string> {
    await where.run(['sh', '-ec', breaks]);
    try {
      return (await seen('a', box('b').address, code)).conclusion.text;
    } finally {
      await where.run(['sh', '-ec', fixes]);
    }
  }

  /** The scripts that add and delete a route to `destination` by way of a host without an agent. */
  const misroute = (destination: string): readonly [breaks: string, fixes: string] => [
    `ip route add ${destination} via ${hosts.c.address}`,
    `ip route delete ${destination} via ${hosts.c.address}`,
  ];

  test('confirms a working connection and names its path', async () => {
    const { facts, conclusion } = await agent('a').json<WhyAnswer>([
      'why',
      box('b').address,
      '--from',
      box('a').address,
    ]);
    expect(conclusion).toMatchObject({ kind: 'works', code: 'works' });
    expect(facts).toMatchObject({
      owner: { kind: 'peer', name: 'b', state: 'active' },
      here: { out: { route: { ours: true, iface: 'eth0' }, ruling: { verdict: 'pass' } } },
      there: { kind: 'view', view: { presence: 'answers', in: { ruling: { verdict: 'pass' } } } },
      ping: { answered: true },
    });
    await becomes('why for d', () => why('a', box('d').address), {
      conclusion: { code: 'works', text: /Path: vxlan/ },
    });
    const text = await agent('a').cli(['why', box('b').address]);
    expect(text.stdout.split('\n').length).toBeLessThan(25);
  });

  test('names a full conntrack table of the other host, as its status does', async () => {
    // The real limit is shared by the whole machine, so only the agent is shown a full table.
    const files = '/proc/sys/net/netfilter/nf_conntrack';
    const asAgent = `nsenter --target ${agent('b').program.pid} --mount`;
    await hosts.b.run(['sh', '-ec', `${asAgent} mount --bind ${files}_max ${files}_count`]);
    onTestFinished(async () => void (await hosts.b.run(['sh', '-ec', `${asAgent} umount ${files}_count`])));
    const { conclusion } = await seen('a', box('b').address, 'conntrack-full');
    expect(conclusion.text).toContain('table of b is full');
    await agent('b').reports('conntrack-full', { severity: 'error' });
  });

  test('explains external, unassigned and local addresses', async () => {
    const { code, stdout } = await agent('a').cli(['why', '192.0.2.1', '--json']);
    expect([code, JSON.parse(stdout).conclusion.code]).toEqual([1, 'outside']);
    expect((await why('a', '10.5.255.7')).conclusion.code).toBe('no-lease');
    expect((await why('a', box('a').address)).conclusion).toMatchObject({ kind: 'works', code: 'local' });
    expect((await why('a', box('a').address.replace(/\d+$/, '77'))).conclusion.code).toBe('nobody-here');
    expect(await agent('a').refused(['why', box('b').address, '--from', box('b').address])).toMatchObject({
      code: 'not-of-this-host',
      exitCode: 2,
    });
  });

  test("diagnoses a foreign route, and a bridge that uses another host's subnet", async () => {
    await fault(hosts.a, 'foreign-route', ...misroute(agent('b').subnet));
    const bridge = `ip link add br-x up type bridge; ip address add ${agent('b').gateway} dev br-x`;
    expect(await fault(hosts.a, 'foreign-route', bridge, 'ip link delete br-x')).toContain('br-x');
  });

  test("diagnoses a foreign route to a container's address on either host, and a foreign return route", async () => {
    await fault(hosts.b, 'foreign-route', ...misroute(box('b').address));
    await fault(hosts.b, 'foreign-route', ...misroute(agent('a').subnet));
    await fault(hosts.a, 'foreign-route', ...misroute(box('a').address));
    // With a strict reverse path filter the same route stops the request, not only the answer.
    const [breaks, fixes] = misroute(box('a').address);
    const filter = 'sysctl -qw net.ipv4.conf.docker0.rp_filter';
    await fault(hosts.a, 'reverse-path', `${breaks}; ${filter}=1`, `${fixes}; ${filter}=0`);
  });

  test.each([
    ['a', 'firewall-here', 'iptables-nft'],
    ['b', 'firewall-there', 'iptables-legacy'],
  ])('diagnoses foreign rules on %s as %s, in %s and in nftables', async (name, code, iptables) => {
    const { host } = agent(name);
    const rule = `${iptables} -t mangle -I FORWARD -p icmp -d 10.5.0.0/16 -m comment --comment "not for you" -j DROP`;
    expect(await fault(host, code, rule, `${iptables} -t mangle -F FORWARD`)).toContain('not for you');
    const chain = `type filter hook forward priority 5; ip daddr ${agent('b').subnet} counter drop;`;
    await fault(
      host,
      code,
      `nft 'table inet other { chain c { ${chain} }; }'`,
      'nft delete table inet other',
    );
  });

  test.each([
    ['a', 'forwarding-here', 'docker0'],
    ['b', 'forwarding-there', 'eth0'],
  ])('diagnoses disabled forwarding on an interface of %s as %s', async (name, code, iface) => {
    const forwarding = `sysctl -qw net.ipv4.conf.${iface}.forwarding`;
    await fault(agent(name).host, code, `${forwarding}=0`, `${forwarding}=1`);
  });

  test('diagnoses missing or unresponsive containers', async () => {
    await seen('a', box('b').address.replace(/\d+$/, '77'), 'nobody-there');
    await fault(box('b'), 'container-silent', 'iptables -A INPUT -p icmp -j DROP', 'iptables -F INPUT');
  });

  test('relays its request through a voter when two agents are not connected', async () => {
    await seen('b', box('d').address.replace(/\d+$/, '77'), 'nobody-there');
    const { facts } = await seen('b', box('d').address, 'works');
    expect(facts.there).toMatchObject({ kind: 'view', view: { host: 'd' } });
  });

  test.each([
    ['a', 'no-bridge-here'],
    ['b', 'no-bridge-there'],
  ])('diagnoses a missing bridge address on %s as %s', async (name, code) => {
    const { host, gateway } = agent(name);
    await fault(
      host,
      code,
      `ip address delete ${gateway} dev docker0`,
      `ip address add ${gateway} dev docker0`,
    );
  });

  test("status --all shows every host's own view, even from one learner to another", async () => {
    const pathsSeenBy = async (from: string): Promise<object> => {
      const { stdout } = await agent(from).cli(['status', '--all', '--json']);
      const { hosts: found }: NetworkStatus = JSON.parse(stdout);
      return Object.fromEntries(
        found.map(({ name, status }) => [name, status?.peers.map(({ path }) => path)]),
      );
    };
    const paths = { a: ['direct', 'vxlan'], b: ['direct', 'vxlan'], d: ['vxlan', 'vxlan'] };
    for (const from of ['a', 'b'])
      await passes(`status --all on ${from}`, async () => expect(await pathsSeenBy(from)).toEqual(paths));
  });

  test('ping says which path was taken', async () => {
    const { code, stdout } = await agent('a').cli(['ping', box('d').address, '--count', '2', '--json']);
    expect([code, JSON.parse(stdout)]).toMatchObject([
      0,
      {
        sequence: 2,
        result: 'answered',
        path: 'vxlan',
        node: { name: 'd' },
        pings: [{ sequence: 1 }, { sequence: 2 }],
      },
    ]);
    expect(await agent('a').cli(['ping', 'b', '--until-direct'])).toMatchObject({ code: 0 });
    const { code: tooLong } = await agent('a').cli(['ping', 'd', '--size', '1473', '--count', '1']);
    expect(tooLong).toBe(8);
  });

  test('diagnoses a network that drops tunnel traffic', async () => {
    onTestFinished(await dropOnSwitch(hosts.far, TUNNEL_FRAMES));
    await seen('a', box('d').address, 'network-drops');
    // Packets to host b, which is on the same L2, are not affected.
    await seen('a', box('b').address, 'works');
  });

  test('diagnoses a network that drops packets with container addresses', async () => {
    onTestFinished(await dropOnSwitch(hosts.near, CONTAINER_FRAMES));
    await passes('the tunnel carries the packets', async () =>
      expect((await why('a', box('b').address)).conclusion).toMatchObject({
        code: 'works',
        text: expect.stringContaining('Path: vxlan'),
      }),
    );
  });

  test('diagnoses a network that drops both tunnel and direct traffic', async () => {
    onTestFinished(await dropOnSwitch(hosts.near, [...CONTAINER_FRAMES, ...TUNNEL_FRAMES]));
    await seen('a', box('b').address, 'network-drops');
    const { code, stdout } = await agent('a').cli(['ping', 'b', '--count', '1']);
    expect([code, stdout]).toEqual([8, expect.stringContaining('1 sent, 0 received, 100 % lost')]);
  });

  test('diagnoses a dead agent, a dead host, and a fault of the local interface', async () => {
    const watch = agent('a').host.start(agent('a').commandLine(['status', '--watch', '--json']), {
      env: agent('a').env,
    });
    const lines = (): readonly string[] => watch.stdout.split('\n').slice(0, -1);
    await watch.line(/^\{/);
    await agent('b').kill();
    const { facts } = await seen('a', box('b').address, 'works');
    expect(facts.there).toEqual({ kind: 'silent' });
    await hosts.b.ip('link set eth0 down');
    await seen('a', box('b').address, 'peer-silent');
    await watch.line(/"path":"down"/);
    expect(lines().map((line) => typeof JSON.parse(line))).toEqual(lines().map(() => 'object'));
    expect(await watch.stop('SIGINT')).toBe(0);
    await fault(hosts.a, 'link-down-here', 'ip link set eth0 down', 'ip link set eth0 up');
  });
});
