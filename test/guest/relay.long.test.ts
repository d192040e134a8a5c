/** The relay's rules under the kernel's WireGuard, without agents. Hosts a and b reach each other only through r. */
import { describe, expect, test } from 'vitest';
import { toCidr } from '../../src/lib/net/cidr.ts';
import { type Family, toIp } from '../../src/lib/net/ip.ts';
import { passes } from '../support/eventually.ts';
import type { Host } from '../support/lab/lab.ts';
import { firewallOn } from '../support/lab/lab-firewall.ts';
import { ping, reaches } from '../support/lab/probes.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { firewallConfig } from '../support/samples/firewall-config.ts';

const [R, A, B] = [1, 2, 3];
const ALL = [R, A, B];
const portOf = (host: number): number => 17_000 + host;

describe.each<Family>([4, 6])('in an IPv%i network', (family) => {
  const base = (host: number) => toIp(family === 4 ? `10.5.${host}.0` : `fd00:5:0:${host}::`);
  const link = (host: number) => toIp(family === 4 ? `10.99.1.${host}` : `fd00:99::${host}`);
  const length = family === 4 ? 24 : 64;
  const subnet = (host: number) => toCidr(`${base(host)}/${length}`);
  const endpoint = (ip: string, port: number): string => (family === 4 ? `${ip}:${port}` : `[${ip}]:${port}`);
  const hosts = new Map<number, { host: Host; key: string }>();

  function on(number: number): { host: Host; key: string } {
    const found = hosts.get(number);
    if (found === undefined) throw new Error(`there is no host ${number}`);
    return found;
  }

  function setPeer(own: number, peer: number, ...settings: readonly string[]): Promise<string> {
    return on(own).host.run(['wg', 'set', 'flannel-wg', 'peer', on(peer).key, ...settings]);
  }

  async function configure(own: number): Promise<void> {
    const { host } = on(own);
    const others = ALL.filter((other) => other !== own);
    for (const other of others) {
      const direct = [own, other].includes(R) ? ['endpoint', endpoint(link(other), 51_820)] : [];
      await setPeer(own, other, 'allowed-ips', subnet(other), ...direct);
      await host.ip(`route add ${subnet(other)} dev flannel-wg src ${base(own)}`);
    }
    const peers = others.map((other) => ({ base: base(other), port: portOf(other) }));
    const config = firewallConfig({
      peers: others.flatMap((other) =>
        ['flannel-wg', 'eth0'].map((iface) => ({ subnet: subnet(other), iface, mac: null })),
      ),
      families: [
        {
          network: toCidr(family === 4 ? '10.5.0.0/16' : 'fd00:5::/48'),
          subnet: subnet(own),
          base: base(own),
          memberIps: ALL.map(link),
          tunnel: { device: 'flannel-wg' },
          clearTextPeers: others.map(link),
          relay: { listenPort: 51_820, peers, isOffered: true },
        },
      ],
    });
    await firewallOn(host).firewall.apply(config);
  }

  useLab(async (lab) => {
    const l2 = await lab.l2('x');
    for (const own of ALL) {
      const host = await lab.host(`h${own}`, { l2, address: `${link(own)}/${length}` });
      await host.configure([
        `link add flannel-wg up mtu ${family === 4 ? 1440 : 1420} type wireguard`,
        `address add ${base(own)} dev lo`,
      ]);
      const script = 'wg genkey | wg set flannel-wg listen-port 51820 private-key /dev/fd/0';
      const key = await host.run(['sh', '-c', `${script} && wg show flannel-wg public-key`]);
      hosts.set(own, { host, key: key.trim() });
    }
    for (const own of ALL) await configure(own);
  });

  test('one end chooses the relay, the other follows, and long packets pass in fragments', async () => {
    await setPeer(A, B, 'endpoint', endpoint(base(R), portOf(B)));
    await reaches(on(A).host, base(B));
    const endpoints = await on(B).host.run(['wg', 'show', 'flannel-wg', 'endpoints']);
    expect(endpoints).toContain(endpoint(base(R), portOf(A)));
    expect((await ping(on(B).host, base(A), { size: 1_370 })).ttl).toBe(64);
  });

  test('a leg may be a direct route', async () => {
    await on(A).host.ip(`route replace ${subnet(R)} via ${link(R)}`);
    await on(R).host.ip(`route replace ${subnet(A)} via ${link(A)}`);
    // Setting the endpoint makes WireGuard forget the source address that it has used.
    await setPeer(A, B, 'endpoint', endpoint(base(R), portOf(B)));
    expect((await ping(on(A).host, base(B))).ttl).toBe(64);
  });

  test('two hosts that relay to a third through each other do not loop', async () => {
    await reaches(on(R).host, base(B));
    await setPeer(R, B, 'endpoint', endpoint(base(A), portOf(B)));
    await ping(on(A).host, base(B), { size: 1_000 });
    const sent = (): Promise<string> =>
      on(A).host.run(['cat', '/sys/class/net/flannel-wg/statistics/tx_packets']);
    await passes('the packets stop', async () => expect(await sent()).toBe(await sent()));
  });
});
