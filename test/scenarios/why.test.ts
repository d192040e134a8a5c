/**
 * One cluster, one fault after the other, and what `why` makes of each: the list of docs/why.md as far as a lab can
 * inject it. Also `ping`, which says the path. Two hosts on one L2 and one behind a router.
 */
import { describe, expect, test } from 'vitest';
import type { NetworkStatus, WhyAnswer } from '../../src/control/answers.ts';
import type { Agent } from '../lab/agent.ts';
import { containers, fourHosts, type Hosts, type Named, startCluster } from '../lab/cluster.ts';
import { eventually } from '../lab/eventually.ts';
import type { Container, Lab } from '../lab/lab.ts';
import type { Namespace } from '../lab/namespace.ts';
import { useLab } from '../lab/use-lab.ts';

describe('faults in one cluster', () => {
  let hosts: Hosts;
  let agent: Named<Agent>;
  let box: Named<Container>;

  useLab(async (lab: Lab) => {
    hosts = await fourHosts(lab);
    // b and d do not vote.
    const cluster = await startCluster([hosts.a, hosts.b, hosts.d], ['--peers', hosts.a.address]);
    ({ agent } = cluster);
    box = await containers(lab, cluster.agents);
    for (const other of ['b', 'd']) await seen('a', box(other).address, 'works');
  });

  async function why(from: string, ip: string, more: readonly string[] = []): Promise<WhyAnswer> {
    const { stdout, stderr } = await agent(from).cli(['why', ip, '--json', ...more]);
    if (!stdout.startsWith('{')) throw new Error(`${stdout}${stderr}`);
    const answer: WhyAnswer = JSON.parse(stdout);
    if (answer.conclusion === undefined) throw new Error(stdout);
    return answer;
  }

  /** At last; what is named until then is unknown, right, or that it still works, and never another cause. */
  async function seen(from: string, ip: string, code: string, timeoutMs = 60_000): Promise<WhyAnswer> {
    const others = new Set<string>();
    const answer = await eventually(
      `why ${ip} on ${from} says ${code}`,
      async () => {
        const found = await why(from, ip);
        if (found.conclusion.code === code) return found;
        others.add(found.conclusion.code);
        throw new Error(JSON.stringify(found, null, 1));
      },
      timeoutMs,
    );
    for (const fine of ['unknown', 'works']) others.delete(fine);
    if (code !== 'works') expect([...others]).toEqual([]);
    return answer;
  }

  /** Breaks, looks, mends. */
  async function fault(
    where: Namespace,
    breaks: readonly string[],
    mends: readonly string[],
    looks: () => Promise<void>,
  ): Promise<void> {
    for (const line of breaks) await where.run(['sh', '-c', line]);
    try {
      await looks();
    } finally {
      for (const line of mends) await where.run(['sh', '-c', line]);
    }
  }

  const drop = (l2: Namespace, rules: readonly string[], looks: () => Promise<void>): Promise<void> =>
    fault(
      l2,
      [
        'nft add table bridge faults',
        "nft 'add chain bridge faults forward { type filter hook forward priority 0; }'",
        ...rules.map((each) => `nft add rule bridge faults forward ${each}`),
      ],
      ['nft delete table bridge faults'],
      looks,
    );

  test('what works, works, and says by which way', async () => {
    const { facts, conclusion } = await why('a', box('b').address, ['--from', box('a').address]);
    expect(conclusion).toMatchObject({ kind: 'works', code: 'works' });
    expect(facts).toMatchObject({
      owner: { kind: 'peer', name: 'b', state: 'active' },
      here: { out: { route: { ours: true, iface: 'eth0' }, ruling: { verdict: 'pass' } } },
      there: { kind: 'view', view: { presence: 'answers', in: { ruling: { verdict: 'pass' } } } },
      ping: { answered: true },
    });
    const far = await why('a', box('d').address);
    expect(far.conclusion).toMatchObject({ code: 'works', text: expect.stringContaining('by vxlan') });
    const text = await agent('a').cli(['why', box('b').address]);
    expect(text.stdout.split('\n').length).toBeLessThan(25);
  });

  test('addresses that are nobody else’s business', async () => {
    expect((await why('a', '192.0.2.1')).conclusion.code).toBe('outside');
    expect((await why('a', '10.5.255.7')).conclusion.code).toBe('no-lease');
    expect((await why('a', box('a').address)).conclusion).toMatchObject({ kind: 'works', code: 'local' });
    expect((await why('a', box('a').address.replace(/\d+$/, '77'))).conclusion.code).toBe('nobody-here');
    expect(await agent('a').refused(['why', box('b').address, '--from', box('b').address])).toMatchObject({
      code: 'not-of-this-host',
      exitCode: 2,
    });
  });

  test('a route of others, and a bridge with the subnet of another host', async () => {
    await fault(
      hosts.a,
      [`ip route add ${agent('b').subnet} via ${hosts.c.address}`],
      [`ip route delete ${agent('b').subnet} via ${hosts.c.address}`],
      async () => void (await seen('a', box('b').address, 'foreign-route')),
    );
    await fault(
      hosts.a,
      [
        'ip link add br-x type bridge',
        `ip address add ${agent('b').gateway} dev br-x`,
        'ip link set br-x up',
      ],
      ['ip link delete br-x'],
      async () => {
        const { conclusion } = await seen('a', box('b').address, 'foreign-route');
        expect(conclusion.text).toContain('br-x');
      },
    );
  });

  test('a route of others to the address of a container itself, on either side, and one back', async () => {
    const away = (subnet: string): readonly [string[], string[]] => [
      [`ip route add ${subnet} via ${hosts.c.address}`],
      [`ip route delete ${subnet} via ${hosts.c.address}`],
    ];
    for (const [host, subnet] of [
      [hosts.b, box('b').address],
      [hosts.b, agent('a').subnet],
      [hosts.a, box('a').address],
    ] as const)
      await fault(
        host,
        ...away(subnet),
        async () => void (await seen('a', box('b').address, 'foreign-route')),
      );
    // The same, where the kernel looks at where a packet comes from.
    const [breaks, mends] = away(box('a').address);
    await fault(
      hosts.a,
      [...breaks, 'sysctl -qw net.ipv4.conf.docker0.rp_filter=1'],
      [...mends, 'sysctl -qw net.ipv4.conf.docker0.rp_filter=0'],
      async () => void (await seen('a', box('b').address, 'reverse-path')),
    );
  });

  test('rules of others, here and there, in either iptables and in nftables', async () => {
    for (const [name, code, iptables] of [
      ['a', 'firewall-here', 'iptables-nft'],
      ['b', 'firewall-there', 'iptables-legacy'],
    ] as const) {
      const host = agent(name).host;
      await fault(
        host,
        [
          `${iptables} -t mangle -I FORWARD -p icmp -d 10.5.0.0/16 -m comment --comment "not for you" -j DROP`,
        ],
        [`${iptables} -t mangle -F FORWARD`],
        async () => {
          const { conclusion } = await seen('a', box('b').address, code);
          expect(conclusion.text).toContain('not for you');
        },
      );
      await fault(
        host,
        [
          'nft add table inet other',
          "nft 'add chain inet other others { type filter hook forward priority 5; policy accept; }'",
          `nft add rule inet other others ip daddr ${agent('b').subnet} counter drop`,
        ],
        ['nft delete table inet other'],
        async () => void (await seen('a', box('b').address, code)),
      );
    }
  });

  test('interfaces that do not forward', async () => {
    await fault(
      hosts.a,
      ['sysctl -qw net.ipv4.conf.docker0.forwarding=0'],
      ['sysctl -qw net.ipv4.conf.docker0.forwarding=1'],
      async () => void (await seen('a', box('b').address, 'forwarding-here')),
    );
    await fault(
      hosts.b,
      ['sysctl -qw net.ipv4.conf.eth0.forwarding=0'],
      ['sysctl -qw net.ipv4.conf.eth0.forwarding=1'],
      async () => void (await seen('a', box('b').address, 'forwarding-there')),
    );
  });

  test('containers that are not there, or silent', async () => {
    await seen('a', box('b').address.replace(/\d+$/, '77'), 'nobody-there');
    await fault(
      box('b'),
      ['iptables -A INPUT -p icmp -j DROP'],
      ['iptables -F INPUT'],
      async () => void (await seen('a', box('b').address, 'container-silent')),
    );
  });

  test('hosts whose agents do not talk: one that votes passes the question on', async () => {
    await seen('b', box('d').address.replace(/\d+$/, '77'), 'nobody-there');
    const { facts } = await seen('b', box('d').address, 'works');
    expect(facts.there).toMatchObject({ kind: 'view', view: { host: 'd' } });
  });

  test('a host without the bridge', async () => {
    for (const [name, code] of [
      ['a', 'no-bridge-here'],
      ['b', 'no-bridge-there'],
    ] as const)
      await fault(
        agent(name).host,
        [`ip address delete ${agent(name).gateway} dev docker0`],
        [`ip address add ${agent(name).gateway} dev docker0`],
        async () => void (await seen('a', box('b').address, code)),
      );
  });

  test('status --all has every host’s own view, also that of a learner for another one', async () => {
    for (const from of ['a', 'b'] as const) {
      const { stdout } = await agent(from).cli(['status', '--all', '--json']);
      const { hosts: found }: NetworkStatus = JSON.parse(stdout);
      const paths = found.map(({ name, status }) => [name, status?.peers.map(({ path }) => path)]);
      expect(Object.fromEntries(paths)).toEqual({
        a: ['direct', 'vxlan'],
        b: ['direct', 'vxlan'],
        d: ['vxlan', 'vxlan'],
      });
    }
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

  test('a network that drops: the tunnel, containers’ addresses, or both', async () => {
    await drop(hosts.far, ['udp dport 8472 drop'], async () => {
      await seen('a', box('d').address, 'network-drops');
      // Packets to host b, which is on the same L2, are not affected.
      await seen('a', box('b').address, 'works');
    });
    const addresses = ['ip saddr 10.5.0.0/16 drop', 'ip daddr 10.5.0.0/16 drop'];
    await drop(hosts.near, addresses, async () => {
      const { conclusion } = await eventually('the tunnel carries it', async () => {
        const found = await why('a', box('b').address);
        return found.conclusion.text.includes('by vxlan') ? found : undefined;
      });
      expect(conclusion.code).toBe('works');
    });
    await drop(hosts.near, [...addresses, 'udp dport 8472 drop'], async () => {
      await seen('a', box('b').address, 'network-drops');
      const { code, stdout } = await agent('a').cli(['ping', 'b', '--count', '1']);
      expect([code, stdout]).toEqual([8, expect.stringContaining('1 sent, 0 answered, 100 % lost')]);
    });
  });

  test('an agent that is dead, then its host; and the interface of this one', async () => {
    const watch = agent('a').host.start(agent('a').commandLine(['status', '--watch', '--json']), {
      env: agent('a').env,
    });
    const lines = (): readonly string[] => watch.stdout.split('\n').slice(0, -1);
    await watch.until(() => (lines().length > 0 ? true : undefined), 'it showed how things are');
    await agent('b').kill();
    const { facts } = await seen('a', box('b').address, 'works');
    expect(facts.there).toEqual({ kind: 'silent' });
    await hosts.b.ip('link set eth0 down');
    await seen('a', box('b').address, 'peer-silent');
    const downs = (): boolean => lines().some((line) => line.includes('"path":"down"'));
    await watch.until(() => (downs() ? true : undefined), 'it showed the path that is down');
    expect(lines().map((line) => typeof JSON.parse(line))).toEqual(lines().map(() => 'object'));
    expect(await watch.stop('SIGINT')).toBe(0);
    await fault(
      hosts.a,
      ['ip link set eth0 down'],
      ['ip link set eth0 up'],
      async () => void (await seen('a', box('b').address, 'link-down-here')),
    );
  });
});
