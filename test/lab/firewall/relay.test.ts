/**
 * The relay's rules on a real kernel. Plain UDP stands in for WireGuard, and direct routes for the tunnels to the relay.
 *
 *     a, 10.5.2.0/24 ─┐
 *     b, 10.5.3.0/24 ─┼─ r, 10.5.1.0/24, the relay
 *     external host  ─┘
 */
import type { RemoteInfo, Socket } from 'node:dgram';
import { once } from 'node:events';
import { afterAll, describe, expect, test } from 'vitest';
import type { HostFirewall } from '../../../src/dataplane/firewall/host-firewall.ts';
import type { FirewallConfig } from '../../../src/dataplane/firewall/rules/config.ts';
import { cidrBase, toCidr } from '../../../src/lib/net/cidr.ts';
import { type Family, toIp } from '../../../src/lib/net/ip.ts';
import { RulesetWatch } from '../../../src/linux/firewall/ruleset-watch.ts';
import { NftablesCounters } from '../../../src/linux/netlink/firewall/nftables.ts';
import { inNamespace } from '../../support/lab/in-namespace.ts';
import type { Container, Host } from '../../support/lab/lab.ts';
import { firewallOn, runTool } from '../../support/lab/lab-firewall.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { bind } from '../../support/lab/sockets.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { firewallConfig } from '../../support/samples/firewall-config.ts';

const WIREGUARD = 51_820;
const [R, A, B, EXTERNAL] = [1, 2, 3, 9];
const portOf = (host: number): number => 17_000 + host;

const ADDRESSES = {
  4: {
    network: '10.5.0.0/16',
    any: '0.0.0.0',
    length: 24,
    link: (host: number) => `10.99.1.${host}`,
    inSubnet: (host: number, last = 0) => toIp(`10.5.${host}.${last}`),
  },
  6: {
    network: 'fd00:5::/48',
    any: '::',
    length: 64,
    link: (host: number) => `fd00:99::${host}`,
    inSubnet: (host: number, last = 0) => toIp(`fd00:5:0:${host}::${last}`),
  },
};

describe.each<Family>([4, 6])('IPv%i', (family) => {
  const { network, any, length, link, inSubnet } = ADDRESSES[family];
  const subnet = (host: number) => toCidr(`${inSubnet(host)}/${length}`);
  const tool = family === 4 ? 'iptables-nft' : 'ip6tables-nft';
  let r: Host;
  let a: Host;
  let external: Host;
  let container: Container;
  let relay: HostFirewall;
  let counters: NftablesCounters;
  let socketA: Socket;
  let socketB: Socket;

  function configOf(own: number, isOffered: boolean, members = [R, A, B]): FirewallConfig {
    const others = members.filter((host) => host !== own);
    const memberIps = members.map((host) => toIp(link(host)));
    const peers = others.map((host) => ({ base: inSubnet(host), port: portOf(host) }));
    return firewallConfig({
      ipMasq: true,
      peers: others.map((host) => ({ subnet: subnet(host), iface: 'eth0', mac: null })),
      families: [
        {
          network: toCidr(network),
          subnet: subnet(own),
          base: cidrBase(subnet(own)),
          bridge: 'docker0',
          memberIps,
          tunnel: { device: 'flannel-wg' },
          clearTextPeers: memberIps,
          relay: { listenPort: WIREGUARD, peers, isOffered },
        },
      ],
    });
  }

  let watch: RulesetWatch;

  useLab(async (lab) => {
    const l2 = await lab.l2('x');
    const create = async (name: string, own: number, peers: readonly number[]): Promise<Host> => {
      const host = await lab.host(name, { l2, address: `${link(own)}/${length}` });
      const routes = peers.map((peer) => `route add ${subnet(peer)} via ${link(peer)}`);
      await host.configure([`address add ${inSubnet(own)} dev lo`, ...routes]);
      return host;
    };
    let b: Host;
    [r, a, b, external] = await Promise.all([
      create('r', R, [A, B]),
      create('a', A, [R]),
      create('b', B, [R]),
      create('o', EXTERNAL, [R]),
    ]);
    const [address, gateway] = [`${inSubnet(A, 2)}/${length}`, `${inSubnet(A, 1)}/${length}`];
    container = await lab.container('c', a, { address, gateway });
    counters = inNamespace(r.netns, () => NftablesCounters.open());
    // As in an agent. Without the kernel's events, a table is only replaced whole.
    watch = inNamespace(r.netns, () => RulesetWatch.open());
    relay = firewallOn(r, 'nft', watch, counters).firewall;
    // Docker's policy, and a forward chain like firewalld's.
    await runTool(r, `${tool} -P FORWARD DROP`);
    const forward =
      'type filter hook forward priority 10; ct state established accept; ct status dnat accept; drop';
    await runTool(r, 'nft -f -', `table inet other { chain forward { ${forward}; }; }`);
    await Promise.all([
      relay.apply(configOf(R, false)),
      firewallOn(a).firewall.apply(configOf(A, false)),
      firewallOn(b).firewall.apply(configOf(B, false)),
    ]);
    [socketA, socketB] = await Promise.all([bind(a, any, WIREGUARD), bind(b, any, WIREGUARD)]);
  });
  afterAll(() => {
    for (const each of [socketA, socketB, counters, watch]) each?.close();
  });

  function send(from: Socket, target: number, payload: string): Promise<unknown> {
    return new Promise((resolve) => from.send(payload, portOf(target), inSubnet(R), resolve));
  }

  async function next(socket: Socket): Promise<{ text: string; address: string; port: number }> {
    const [data, { address, port }] = (await once(socket, 'message')) as [Buffer, RemoteInfo];
    return { text: data.toString(), address, port };
  }

  /** Both hosts send at once, and each receives from the endpoint that it sends to. */
  async function expectRelayed(text: string): Promise<void> {
    const received = Promise.all([next(socketA), next(socketB)]);
    await Promise.all([send(socketA, B, text), send(socketB, A, text)]);
    expect(await received).toEqual(
      [B, A].map((host) => ({ text, address: inSubnet(R), port: portOf(host) })),
    );
  }

  /** Whether a packet ends at the relay's own port, where it would not if it were relayed. */
  async function endsAtRelay(from: Socket): Promise<boolean> {
    const local = await bind(r, any, portOf(B));
    const first = Promise.race([next(local).then(() => true), next(socketB).then(() => false)]);
    await send(from, B, 'hello');
    return await first.finally(() => local.close());
  }

  /** Sends from WireGuard's port, and expects that the packet does not get to B ahead of a genuine one. */
  async function expectNotRelayed(from: Namespace, source: string, port = WIREGUARD): Promise<void> {
    const socket = await bind(from, source, port);
    const received = next(socketB);
    await send(socket, B, 'foreign');
    await send(socketA, B, 'genuine');
    socket.close();
    expect((await received).text).toBe('genuine');
  }

  test('a host that refuses to relay forwards nothing', async () => {
    expect(await endsAtRelay(socketA)).toBe(true);
    expect(relay.relayedBytes()).toBeNull();
  });

  test('relays both ways through closed forward chains, although packets came before the rules', async () => {
    await relay.apply(configOf(R, true));
    expect(relay.problems).toEqual([]);
    await expectRelayed('hello');
    expect(relay.relayedBytes()).toBe(2 * ('hello'.length + (family === 4 ? 28 : 48)));
  });

  test('relays fragments', async () => {
    await expectRelayed('x'.repeat(4_000));
  });

  test('an intact table is left alone, and keeps its counter when a host joins', async () => {
    const before = relay.relayedBytes();
    expect(await relay.apply(configOf(R, true))).toBe('unchanged');
    await relay.apply(configOf(R, true, [R, A, B, 4]));
    expect(relay.relayedBytes()).toBe(before);
  });

  test("another program's packets end at the relay", async () => {
    const socket = await bind(a, inSubnet(A), WIREGUARD + 1);
    expect(await endsAtRelay(socket).finally(() => socket.close())).toBe(true);
  });

  test('containers and external hosts cannot use the relay', async () => {
    await container.ip(`address add ${inSubnet(A)} dev lo`);
    await expectNotRelayed(container, inSubnet(A, 2));
    await expectNotRelayed(container, inSubnet(A));
    await expectNotRelayed(external, link(EXTERNAL));
    await expectNotRelayed(external, inSubnet(EXTERNAL));
  });

  test("a packet that source NAT gives WireGuard's port does not leave for the relay", async () => {
    const to = family === 4 ? inSubnet(A) : `[${inSubnet(A)}]`;
    const chain = `type nat hook postrouting priority 0; udp sport 4000 snat to ${to}:${WIREGUARD}`;
    await runTool(a, 'nft -f -', `table ip${family === 4 ? '' : 6} other { chain nat { ${chain}; }; }`);
    // The port of a host to which WireGuard has sent nothing, because NAT needs a free one.
    const socket = await bind(a, link(A), 4_000);
    expect(await send(socket, R, 'foreign').finally(() => socket.close())).toMatchObject({ code: 'EPERM' });
  });

  test('a host does not relay to a peer that it reaches through a relay itself', async () => {
    const wireguard = await bind(r, any, WIREGUARD);
    const data = Uint8Array.of(4, 0, 0, 0);
    await new Promise((resolve) => wireguard.send(data, portOf(B), inSubnet(A), resolve));
    const received = next(socketB);
    await send(socketA, B, 'looping');
    await new Promise((resolve) => wireguard.send('later', WIREGUARD, inSubnet(B), resolve));
    wireguard.close();
    expect((await received).text).toBe('later');
  });

  test('removing the rules ends relaying at once', async () => {
    await relay.apply(configOf(R, false));
    expect(await endsAtRelay(socketA)).toBe(true);
    await relay.remove();
    expect(await runTool(r, 'nft list ruleset')).not.toMatch(/tsflannel|51820/i);
  });
});
