/**
 * The fast path in place of the VXLAN device, on host a, whose agent has only the capabilities of its service. Host d, behind
 * the router, has the fast path too, and b and c do not.
 */
import { describe, expect, test } from 'vitest';
import { becomes, until } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import { containers, fourHosts, type Hosts, type Named, routed } from '../../support/lab/cluster.ts';
import { connectPair, Echo } from '../../support/lab/echo.ts';
import {
  returnsToDevice,
  ServiceAgent,
  skipsDevice,
  transfer,
  usesDevice,
} from '../../support/lab/fast-path.ts';
import type { Container } from '../../support/lab/lab.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { useLab } from '../../support/lab/use-lab.ts';

/** The nft match for the VXLAN packets that the fast path has wrapped. The device's have an outer checksum. */
const WRAPPED = 'udp dport 8472 udp checksum 0';
const AT_SWITCH = 'filter hook ingress device a-eth0';

interface Rule extends AsyncDisposable {
  /** The packets that its counter has seen. */
  count(): Promise<number>;
}

/** A rule in a chain of its own, which lasts until the result is disposed. */
async function rule(where: Namespace, chain: string, text: string): Promise<Rule> {
  const table = `table ${chain.includes('device') ? 'netdev' : 'ip'} t${++tables}`;
  await where.run(['nft', `${table} { chain c { type ${chain} priority -1; ${text}; }; }`]);
  return {
    count: async () => Number(/packets (\d+)/.exec(await where.run(['nft', `list ${table}`]))?.[1]),
    [Symbol.asyncDispose]: async () => void (await where.run(['nft', `delete ${table}`])),
  };
}
let tables = 0;

describe('the fast path through VXLAN', () => {
  let hosts: Hosts;
  let box: Named<Container>;

  useLab(async (lab) => {
    hosts = await fourHosts(lab);
    const a = new ServiceAgent(hosts.a);
    const others = [hosts.b, hosts.c, hosts.d].map((host) => new Agent(host));
    const { token } = await a.init(['--backend', 'vxlan', '--fast-path']);
    await Promise.all(
      others.map((agent) =>
        agent.join(token, [hosts.a.address], ['--learner', `--fast-path=${agent.host === hosts.d}`]),
      ),
    );
    await routed([a, ...others]);
    box = await containers(lab, [a, ...others]);
  });

  async function fastTo(peer: string, via = box(peer).address): Promise<Echo> {
    const echo = await Echo.open(box('a'), box(peer), box(peer).address, { via });
    await skipsDevice(hosts.a, echo);
    return echo;
  }
  const onA = (command: string): Promise<string> => hosts.a.run(['sh', '-ec', command]);

  test('a peer that wrapped packets never reach gets only a few probes, and the connection continues', async () => {
    await using lost = await rule(hosts.near, AT_SWITCH, `${WRAPPED} counter drop`);
    const startMs = performance.now();
    using echo = await Echo.open(box('a'), box('b'), box('b').address);
    await until(
      'the second probe is lost',
      async () => (await echo.echoesTimes(100)) && (await lost.count()) > 1,
    );
    await becomes('the use of the VXLAN device', () => usesDevice(hosts.a, echo), [true, false]);
    // The pauses last 1, 4, 16 and 64 seconds.
    const count = await lost.count();
    expect(count).toBeLessThanOrEqual(2 + Math.log(1 + (performance.now() - startMs) / 1_000) / Math.log(4));
  });

  test.each(['c', 'd'])('wraps and unwraps a connection to %s', async (peer) => {
    using _ = await fastTo(peer);
  });

  test('carries a connection whose remote address is translated', async () => {
    const via = box('d').address.replace(/\d+$/, '200');
    await using _nat = await rule(
      hosts.a,
      'nat hook prerouting',
      `ip daddr ${via} dnat to ${box('d').address}`,
    );
    using _ = await fastTo('d', via);
  });

  test.each([
    ['merges', 'on'],
    ['does not merge', 'off'],
  ])('streams arrive intact in both directions if the card %s packets', async (_, gro) => {
    await onA(`ethtool --offload eth0 gro ${gro}`);
    await using large = await rule(hosts.near, AT_SWITCH, `${WRAPPED} meta length > 2000 counter`);
    const { client, server } = await connectPair(box('a'), box('d'), box('d').address);
    await until('packets are wrapped before they are segmented', async () => {
      await transfer(client, server, 2 << 20);
      await transfer(server, client, 2 << 20);
      return (await large.count()) > 20;
    });
    for (const socket of [client, server]) socket.destroy();
  });

  test.each(['input', 'output'])(
    "a new drop of the tunnel's port in the %s hook cuts a connection",
    async (hook) => {
      using echo = await fastTo('d');
      await using _ = await rule(hosts.a, `filter hook ${hook}`, 'udp dport 8472 drop');
      await until('the connection is cut', async () => !(await echo.echoes()) && !(await echo.echoes()));
    },
  );

  test.each([
    ['a non-member', '10.99.2.99'],
    ['a member that the input rules drop', '10.99.1.13'],
  ])('the first packet of a connection from the address of %s is not unwrapped', async (_, source) => {
    await using _drop = await rule(hosts.a, 'filter hook input', 'ip saddr 10.99.1.13 udp dport 8472 drop');
    using echo = await fastTo('d');
    const toA = 'filter hook egress device a-eth0';
    await using _nat = await rule(
      hosts.near,
      toA,
      `ip saddr ${hosts.d.address} udp dport 8472 ip saddr set ${source}`,
    );
    expect([await echo.echoes(), await echo.echoes(), await echo.echoes()]).toEqual([false, false, false]);
  });

  test.each([
    [
      'an IPsec policy',
      'ip xfrm policy add dst 192.0.2.0/24 dir out tmpl src 10.99.1.11 dst 10.99.1.99 proto esp mode tunnel',
      'ip xfrm policy flush',
    ],
    [
      'checksum offload turned off',
      'ethtool --offload flannel.1 tx off',
      'ethtool --offload flannel.1 tx on',
    ],
    [
      'a tc filter on the device',
      'tc qdisc add dev flannel.1 clsact; tc filter add dev flannel.1 egress bpf da bytecode "1,6 0 0 4294967295"',
      'tc qdisc delete dev flannel.1 clsact',
    ],
  ])('leaves the tunnel alone beside %s', async (_, change, undo) => {
    using echo = await fastTo('d');
    await onA(change);
    await returnsToDevice(hosts.a, echo);
    await onA(undo);
    await skipsDevice(hosts.a, echo);
  });

  test("tc filters on the container's veth and on the uplink see every packet", async () => {
    const [veth = ''] = (await hosts.a.ip('-brief link show master docker0')).split('@');
    const hooks = [veth, 'eth0'].flatMap((device) => [`dev ${device} ingress`, `dev ${device} egress`]);
    await onA('ip link add tap up type veth peer name tap-peer; ip link set tap-peer up');
    await onA(`tc qdisc add dev ${veth} clsact; tc qdisc add dev eth0 clsact`);
    for (const hook of hooks) {
      await onA(
        `tc filter add ${hook} protocol ip u32 match u32 0 0 action mirred egress mirror dev tap continue`,
      );
      await until('the program is behind the filter', async () =>
        (await onA(`tc filter show ${hook}`)).includes('tsflannel'),
      );
    }
    const seen = (): Promise<number[]> =>
      Promise.all(
        hooks.map(async (hook) =>
          Number(/bytes (\d+) pkt/.exec(await onA(`tc -s filter show ${hook}`))?.[1]),
        ),
      );
    using echo = await fastTo('d');
    const before = await seen();
    await echo.echoesTimes(500);
    for (const [index, count] of (await seen()).entries())
      expect(count - (before[index] ?? 0), hooks[index]).toBeGreaterThanOrEqual(500);
  });

  test('packets that the route to the peer would fragment are left to the device', async () => {
    await onA(`ip route add ${hosts.d.address} via 10.99.1.1 mtu 1200`);
    await using tooLong = await rule(hosts.near, AT_SWITCH, `${WRAPPED} ip length > 1200 counter`);
    const { client, server } = await connectPair(box('a'), box('d'), box('d').address);
    await using wrapped = await rule(hosts.near, AT_SWITCH, `${WRAPPED} counter`);
    await until('short packets are wrapped', async () => {
      for (const bytes of [1, 1, 1, 1, 1, 1, 1, 1, 1_120, 1_120, 1_120])
        await transfer(client, server, bytes);
      return (await wrapped.count()) > 50;
    });
    expect(await tooLong.count()).toBe(0);
    for (const socket of [client, server]) socket.destroy();
    await onA(`ip route delete ${hosts.d.address}`);
  });

  test('a card that begins to lose wrapped acknowledgements delays a download only once', async () => {
    const { client, server } = await connectPair(box('a'), box('c'), box('c').address);
    await using lost = await rule(hosts.near, AT_SWITCH, `${WRAPPED} ip length < 200 counter drop`);
    // Acknowledgements are wrapped only after requests have proven the peer, and one reordered segment voids that proof.
    // So each download follows requests, which are too long for the rule.
    await until('acknowledgements are lost', async () => {
      for (let sent = 0; sent < 10; sent++) await transfer(client, server, 200);
      await transfer(server, client, 8 << 20);
      return (await lost.count()) > 0;
    });
    await until('no more are lost', async () => {
      const before = await lost.count();
      await transfer(server, client, 32 << 20);
      return (await lost.count()) === before;
    });
    for (const socket of [client, server]) socket.destroy();
  });

  test('a card that begins to lose large wrapped packets costs a stream only its speed', async () => {
    using _ = await fastTo('d');
    const { client, server } = await connectPair(box('a'), box('d'), box('d').address);
    await transfer(client, server, 8 << 20);
    await using lost = await rule(hosts.near, AT_SWITCH, `${WRAPPED} meta length > 1000 counter drop`);
    await until('data is lost', async () => {
      await transfer(client, server, 8 << 20);
      return (await lost.count()) > 0;
    });
    await until('no more is lost', async () => {
      const before = await lost.count();
      await transfer(client, server, 32 << 20);
      return (await lost.count()) === before;
    });
    for (const socket of [client, server]) socket.destroy();
  });
});
