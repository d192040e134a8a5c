/**
 * Host a is a member and also a masquerading gateway. Its clients reach the container of host b exactly if they reach that
 * of host a. The rules are applied once, so no agent runs while the packets pass.
 */
import { once } from 'node:events';
import { describe, expect, test } from 'vitest';
import type { FirewallConfig } from '../../../src/dataplane/firewall/rules/config.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { RulesetWatch } from '../../../src/linux/firewall/ruleset-watch.ts';
import { FORWARDING } from '../../../src/linux/proc/sysctl.ts';
import { DOCKER_RULES, resetHost, startDocker } from '../../support/lab/docker-rules.ts';
import { inNamespace } from '../../support/lab/in-namespace.ts';
import type { Container, Host, Lab } from '../../support/lab/lab.ts';
import {
  allowing,
  firewallOn,
  iptables,
  labConfig,
  MEMBERS,
  plainContainer,
  runTool,
  sysctlsOf,
  twoHosts,
  withIpv6,
} from '../../support/lab/lab-firewall.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import {
  ARRIVES_MS,
  arrives,
  bind,
  DROPPED_MS,
  happens,
  isBlocked,
  PORT,
  seenAs,
} from '../../support/lab/sockets.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { codeBlock } from '../../support/manual/manual.ts';

const LOCAL = '10.5.1.2';
const REMOTE = '10.5.2.2';
const REMOTE6 = 'fd00:5:0:2::2';
const CLIENT = '192.168.77.2';
/** The priority is below that of tsflannel's own source NAT. */
const MASQUERADE = `table inet gateway {
  chain postrouting { type nat hook postrouting priority 0; iifname { "vpn0", "br-0123456789ab" } masquerade; }
}`;
const MASQUERADE_OTHERS = '-t nat -A POSTROUTING -s 172.26.0.0/16 -j MASQUERADE';

let a: Host;
let b: Host;
let externalHost: Host;
let remote: Container;
let client: Namespace;
let onPrivateBridge: Namespace;
/** The containers of other runtimes, in 172.26.0.0/16. */
let others: Readonly<Record<'cni' | 'nomad' | 'lxc' | 'calico', Namespace>>;

/** Without a bridge, the container is attached as Calico does it. */
async function otherContainer(lab: Lab, third: number, bridge?: string): Promise<Namespace> {
  const container = await lab.namespace(`other${third}`);
  const [router, address] = [`172.26.${third}.1`, `172.26.${third}.2`];
  const pair = `up type veth peer name eth0 netns ${container.netns}`;
  await a.configure(
    bridge === undefined
      ? [`link add cali1 ${pair}`, `address add ${router}/32 dev cali1`, `route add ${address} dev cali1`]
      : [
          `link add ${bridge} up type bridge`,
          `address add ${router}/24 dev ${bridge}`,
          `link add veth-${third} master ${bridge} ${pair}`,
        ],
  );
  await container.configure([
    'link set eth0 up',
    `address add ${address}/24 dev eth0`,
    `route add default via ${router}`,
  ]);
  return container;
}

/** The iptables commands of a code block in lan.md, for this lab's clients. */
function rulesOfManual(words: string): readonly string[] {
  const block = codeBlock('lan.md', words).replaceAll('wg0', 'vpn0').replaceAll('10.8.0.', '192.168.77.');
  return (
    block
      .replace('5432', `${PORT}`)
      .replace('10.5.2.250', REMOTE)
      .match(/(?<=^iptables ).*/gm) ?? []
  );
}

useLab(async (lab) => {
  ({ a, b, externalHost } = await twoHosts(lab));
  [, remote, client, onPrivateBridge] = await Promise.all([
    plainContainer(lab, a, 1),
    plainContainer(lab, b, 2),
    lab.namespace('client'),
    lab.namespace('private'),
  ]);
  await a.configure([
    'address add fd00:99:1::11/64 dev eth0 nodad',
    'route add fd00:5:0:2::/64 via fd00:99:1::12',
    `link add vpn0 up type veth peer name eth0 netns ${client.netns}`,
    'address add 192.168.77.1/24 dev vpn0',
    'address add fd77::1/64 dev vpn0 nodad',
    'link add br-0123456789ab up type bridge',
    'address add 172.18.0.1/16 dev br-0123456789ab',
    `link add veth9 master br-0123456789ab up type veth peer name eth0 netns ${onPrivateBridge.netns}`,
  ]);
  await b.configure([
    'address add fd00:99:1::12/64 dev eth0 nodad',
    'address add fd00:5:0:2::1/64 dev docker0 nodad',
    'route add 192.168.77.0/24 via 10.99.1.11',
  ]);
  await remote.configure([`address add ${REMOTE6}/64 dev eth0 nodad`, 'route add default via fd00:5:0:2::1']);
  await client.configure([
    'link set eth0 up',
    `address add ${CLIENT}/24 dev eth0`,
    'address add fd77::2/64 dev eth0 nodad',
    'route add default via 192.168.77.1',
    'route add default via fd77::1',
  ]);
  await onPrivateBridge.configure([
    'link set eth0 up',
    'address add 172.18.0.2/16 dev eth0',
    'route add default via 172.18.0.1',
  ]);
  others = {
    cni: await otherContainer(lab, 1, 'cni1'),
    lxc: await otherContainer(lab, 2, 'lxcbr0'),
    calico: await otherContainer(lab, 3),
    nomad: await otherContainer(lab, 4, 'nomad'),
  };
  await firewallOn(b).firewall.apply(withIpv6(labConfig('10.5.2.0/24', MEMBERS), 2));
});

describe('with docker0, and forwarding already on', () => {
  /** Starts Docker, adds the gateway's rules, and applies ours. */
  async function startGateway(docker: string, rules: readonly string[], nativeRules = ''): Promise<void> {
    const imitation = DOCKER_RULES.find(({ name }) => name === docker);
    if (imitation === undefined) throw new Error(`there are no rules of Docker ${docker}`);
    await resetHost(a);
    await startDocker(a, 'nft', imitation, { subnet: '10.5.1.0/24', container: LOCAL });
    await runTool(a, 'nft -f -', `${MASQUERADE}\n${nativeRules}`);
    await iptables(a, 'nft', '-A FORWARD -o vpn0 -j ACCEPT', ...rules);

    const networks = [{ name: 'bridge', device: 'docker0', subnets: [toCidr('10.5.1.0/24')], options: {} }];
    const engine = { version: imitation.version, firewallBackend: 'iptables', networks } as const;
    const watch = inNamespace(a.netns, () => RulesetWatch.open());
    using _ = { [Symbol.dispose]: () => watch.close() };
    const { firewall } = firewallOn(a, 'nft', watch);
    await firewall.apply(labConfig('10.5.1.0/24', MEMBERS, { engine }));
    expect(firewall.problems).toEqual([]);
  }

  const TO_LAN = '-A FORWARD -i vpn0 -o eth0 -j ACCEPT';

  test.each([
    ['28.2', ['-A FORWARD -i vpn0 -j ACCEPT']],
    ['28.2', ['-I FORWARD -i vpn0 -j ACCEPT', '-P FORWARD ACCEPT']],
    ['20.10', [TO_LAN]],
    ['20.10', [TO_LAN, '-A FORWARD -s 192.168.78.0/24 -j ACCEPT', '-A FORWARD -p tcp --dport 22 -j ACCEPT']],
    ['20.10', ['-A FORWARD -i vpn0 -o docker0 -j DROP', '-A FORWARD -i vpn0 -j ACCEPT']],
  ])('a client reaches the LAN but neither container with Docker %s and %j', async (docker, rules) => {
    await startGateway(docker, rules);
    expect(await seenAs(client, externalHost.address)).toBe(a.address);
    expect(await Promise.all([isBlocked(client, LOCAL), isBlocked(client, REMOTE)])).toEqual([true, true]);
  });

  test.each([
    ['20.10', ['-P FORWARD ACCEPT']],
    ['20.10', ['-A FORWARD -i vpn+ -j ACCEPT']],
    [
      '20.10',
      [
        '-N VPN',
        `-A VPN -p tcp -m multiport --dports 22,${PORT} -j ACCEPT`,
        `-A FORWARD -s ${CLIENT} -j VPN`,
      ],
    ],
    [
      '20.10',
      [
        '-N ts-forward',
        '-A ts-forward -i vpn0 -j MARK --set-xmark 0x40000/0xff0000',
        '-A ts-forward -m mark --mark 0x40000/0xff0000 -j ACCEPT',
        '-I FORWARD -j ts-forward',
      ],
    ],
    ['28.2', ['-t raw -I PREROUTING -i vpn0 -j ACCEPT', '-I DOCKER-USER -s 192.168.77.0/24 -j ACCEPT']],
  ])('a client reaches both containers with Docker %s and %j', async (docker, rules) => {
    await startGateway(docker, rules);
    expect(await seenAs(client, LOCAL)).toBe('10.5.1.1');
    expect(await seenAs(client, REMOTE)).toBe(a.address);
    expect(await isBlocked(onPrivateBridge, REMOTE)).toBe(true);
  });

  test("the manual's rule closes an open gateway, although a VPN puts its accept first", async () => {
    await startGateway('20.10', ['-P FORWARD ACCEPT', ...rulesOfManual('-i wg0 -d 10.5.0.0/16')]);
    await iptables(a, 'nft', '-I FORWARD -i vpn0 -j ACCEPT');
    expect(await seenAs(client, externalHost.address)).toBe(a.address);
    expect(await seenAs(b, LOCAL, PORT, b.address)).toBe(b.address);
    expect(await Promise.all([isBlocked(client, LOCAL), isBlocked(client, REMOTE)])).toEqual([true, true]);
  });

  test('beside a kubelet, possible pods pass, but neither the containers of Nomad or LXC nor a client', async () => {
    await startGateway('28.2', ['-P FORWARD ACCEPT', '-N KUBE-KUBELET-CANARY', MASQUERADE_OTHERS]);
    for (const container of [others.cni, others.calico])
      expect(await seenAs(container, REMOTE)).toBe(a.address);
    const blocked = [others.nomad, others.lxc, client].map((from) => isBlocked(from, REMOTE));
    expect(await Promise.all(blocked)).toEqual([true, true, true]);
    expect(await seenAs(others.nomad, externalHost.address)).toBe(a.address);
  });

  /** The firewall of a router that leaves iptables to Docker. */
  const dropsAllBut = (match: string): string => `table inet router {
    chain forward { type filter hook forward priority 0; policy drop; ct state established accept; ${match} accept; }
  }`;

  test('a client that nftables lets only out reaches neither container, although iptables accepts it', async () => {
    await startGateway('20.10', ['-P FORWARD ACCEPT'], dropsAllBut('iifname "vpn0" oifname "eth0"'));
    expect(await seenAs(client, externalHost.address)).toBe(a.address);
    expect(await Promise.all([isBlocked(client, LOCAL), isBlocked(client, REMOTE)])).toEqual([true, true]);
  });

  test("a native accept for a set in iptables' table admits no other client", async () => {
    const set = 'add set ip filter admins { type ipv4_addr; elements = { 192.168.77.9 }; }';
    await startGateway('20.10', [TO_LAN], `${set}; add rule ip filter FORWARD ip saddr @admins accept`);
    expect(await seenAs(client, externalHost.address)).toBe(a.address);
    expect(await Promise.all([isBlocked(client, LOCAL), isBlocked(client, REMOTE)])).toEqual([true, true]);
  });

  test('a client that nftables and iptables both accept reaches both containers', async () => {
    await startGateway('20.10', ['-P FORWARD ACCEPT'], dropsAllBut(`iifname "vpn0" tcp dport ${PORT}`));
    expect(await seenAs(client, LOCAL)).toBe('10.5.1.1');
    expect(await seenAs(client, REMOTE)).toBe(a.address);
  });
});

describe('between a boot and the start of Docker', () => {
  const peers = ['10.5.2.0/24', 'fd00:5:0:2::/64'].map((subnet) => ({
    subnet: toCidr(subnet),
    iface: 'eth0',
    mac: null,
  }));
  const config = withIpv6(labConfig('10.5.1.0/24', MEMBERS, { peers }), 1);
  const apply = (wanted: FirewallConfig): Promise<unknown> => firewallOn(a).firewall.apply(wanted);

  test('the filter ends a flow that was masqueraded before', async () => {
    await resetHost(a);
    for (const key of Object.values(FORWARDING)) await sysctlsOf(a).write(key, '1');
    await runTool(a, 'nft -f -', MASQUERADE);
    await using server = await bind(remote, REMOTE, 40_000);
    await using sender = await bind(client, CLIENT, 40_001);
    const isDelivered = (waitMs: number): Promise<boolean> => {
      sender.send('hello', 40_000, REMOTE);
      return happens(once(server, 'message'), waitMs);
    };
    expect(await isDelivered(ARRIVES_MS)).toBe(true);
    expect(await seenAs(client, REMOTE6)).toBe('fd00:99:1::11');

    await apply(config);
    expect(await isDelivered(DROPPED_MS)).toBe(false);
  });

  test.each([REMOTE, REMOTE6])('no connection or datagram of a client reaches %s', async (destination) => {
    const datagrams = [53, 50_000].map((port) =>
      arrives({ from: client, to: remote, destination, port }, false),
    );
    expect(await Promise.all([isBlocked(client, destination), ...datagrams])).toEqual([true, false, false]);
  });

  test('the host still reaches the remote container, and its private bridges reach only the LAN', async () => {
    expect(await seenAs(a, REMOTE, PORT, a.address)).toBe(a.address);
    expect(await seenAs(onPrivateBridge, externalHost.address)).toBe(a.address);
    expect(await isBlocked(onPrivateBridge, REMOTE)).toBe(true);
  });

  test("the administrator's destination NAT still leads to the remote container", async () => {
    await iptables(
      a,
      'nft',
      `-t nat -A PREROUTING -p tcp --dport 81 -j DNAT --to-destination ${REMOTE}:${PORT}`,
    );
    expect(await seenAs(client, '192.168.77.1', 81)).toBe(a.address);
  });

  test("a client's reply arrives although the gateway's conntrack has not seen the request", async () => {
    await iptables(a, 'nft', '-t raw -A PREROUTING -p udp --dport 123 -j CT --notrack');
    await using server = await bind(client, CLIENT, 123);
    await using requester = await bind(remote, REMOTE, 0);
    server.on('message', (message, { address, port }) => server.send(message, port, address));
    requester.send('time', 123, CLIENT);
    const [, sender] = await once(requester, 'message');
    expect(sender).toMatchObject({ address: CLIENT, port: 123 });
  });

  test('AllowedSources admits the clients behind the masquerade', async () => {
    await apply(allowing(config, '192.168.77.0/24', 'fd77::/64'));
    expect(await seenAs(client, REMOTE)).toBe(a.address);
    expect(await seenAs(client, REMOTE6)).toBe('fd00:99:1::11');
  });

  test("the manual's rules narrow AllowedSources to one container and port", async () => {
    await iptables(a, 'nft', ...rulesOfManual('--dport 5432'));
    expect(await seenAs(client, REMOTE)).toBe(a.address);
    expect(await seenAs(client, externalHost.address)).toBe(a.address);

    const toOtherPort = arrives({ from: client, to: remote, destination: REMOTE, port: 54 }, false);
    expect(await Promise.all([isBlocked(client, LOCAL), toOtherPort])).toEqual([true, false]);
  });
});

test('a container of a CNI runtime does not pass the ingress filter', async () => {
  await resetHost(a);
  await iptables(
    a,
    'nft',
    MASQUERADE_OTHERS,
    '-A FORWARD -j ACCEPT',
    `-t nat -A PREROUTING -d 10.5.1.1 -j DNAT --to-destination ${LOCAL}`,
  );
  await firewallOn(a).firewall.apply(labConfig('10.5.1.0/24', MEMBERS));

  expect(await seenAs(others.cni, REMOTE)).toBe(a.address);
  expect(await Promise.all([LOCAL, '10.5.1.1'].map((to) => isBlocked(others.cni, to)))).toEqual([true, true]);
});

test('a router without source NAT drops nothing, and lends its address to no later masquerade', async () => {
  for (const host of [a, b]) {
    await resetHost(host);
    await sysctlsOf(host).write(FORWARDING[4], '1');
  }
  await firewallOn(a).firewall.apply(labConfig('10.5.1.0/24', MEMBERS));
  expect(await seenAs(client, REMOTE)).toBe(CLIENT);

  await runTool(a, 'nft -f -', MASQUERADE);
  expect(await seenAs(client, externalHost.address)).toBe(a.address);
  expect(await seenAs(client, REMOTE)).toBe(CLIENT);
});
