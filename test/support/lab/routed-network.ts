/**
 * A routed network, as a routing daemon on each host would set it up. A host's addresses are on `lo` or a dummy device, and
 * it has two uplinks to the router, beside a card in a management network.
 *
 *     eth0 ── management, MTU 1500
 *     up0  ── router, MTU 9000        host N has 10.70.0.N and fd70::N
 *     up1  ── router, MTU 8000
 */
import type { Host, L2, Lab } from './lab.ts';
import type { Namespace } from './namespace.ts';
import { makeWire } from './wire.ts';

const UPLINKS = [
  { name: 'up0', mtu: 9000 },
  { name: 'up1', mtu: 8000 },
] as const;

export interface RoutedHostOptions {
  /** The interface for the addresses. Any other than `lo` is created as a dummy device. */
  readonly holder?: string;
  /** True gives the uplinks IPv4 transfer networks, which are routed nowhere. Otherwise next hops are link-local IPv6 addresses. */
  readonly isNumbered?: boolean;
  /** True leaves the source address to the kernel, which prefers one of a transfer network. */
  readonly lacksSource?: boolean;
}

export class RoutedNetwork {
  readonly #lab: Lab;
  readonly #management: L2;
  readonly #router: Namespace;
  readonly #hosts = new Map<Host, RoutedHostOptions & { readonly number: number }>();

  static async create(lab: Lab): Promise<RoutedNetwork> {
    return new RoutedNetwork(lab, await lab.l2('management'), await lab.router('router', []));
  }

  private constructor(lab: Lab, management: L2, router: Namespace) {
    this.#lab = lab;
    this.#management = management;
    this.#router = router;
  }

  /** A host whose default route is in the management network. */
  async host(name: string, number: number, options: RoutedHostOptions = {}): Promise<Host> {
    const { holder = 'lo', isNumbered = false } = options;
    const host = await this.#lab.host(name, {
      l2: this.#management,
      address: `192.168.0.${number}/24`,
      gateway: '192.168.0.1',
    });
    this.#hosts.set(host, { ...options, number });
    await this.#router.configure(
      UPLINKS.flatMap(({ name: uplink, mtu }, index) => [
        `link add ${name}-${uplink} mtu ${mtu} up type veth peer name ${uplink} mtu ${mtu} netns ${host.netns}`,
        `address add fe80::1/64 dev ${name}-${uplink}`,
        ...(isNumbered
          ? [`address add 10.71.${number}.${2 * index}/31 dev ${name}-${uplink} noprefixroute`]
          : []),
      ]),
    );
    for (const uplink of UPLINKS) makeWire(this.#router, `${name}-${uplink.name}`);
    await host.configure([
      ...(holder === 'lo' ? [] : [`link add ${holder} up type dummy`]),
      `address add 10.70.0.${number}/32 dev ${holder}`,
      `address add fd70::${number}/128 dev ${holder}`,
      ...UPLINKS.flatMap(({ name: uplink }, index) => [
        `link set ${uplink} up`,
        `address add fe80::2/64 dev ${uplink}`,
        ...(isNumbered ? [`address add 10.71.${number}.${2 * index + 1}/31 dev ${uplink}`] : []),
      ]),
    ]);
    await this.useUplinks(host, ['up0', 'up1']);
    return host;
  }

  /** Routes the traffic of a host over these uplinks in both directions. */
  async useUplinks(host: Host, uplinks: readonly string[]): Promise<void> {
    const options = this.#hosts.get(host);
    if (options === undefined) throw new Error(`${host.name} is not in the routed network`);
    const { number, isNumbered, lacksSource } = options;
    const source = lacksSource ? '' : `src 10.70.0.${number}`;
    const over = (hop: (uplink: string) => string): string =>
      uplinks.map((uplink) => `nexthop via ${hop(uplink)}`).join(' ');
    const toHost = over((uplink) => `inet6 fe80::2 dev ${host.name}-${uplink}`);
    const linkLocal = over((uplink) => `inet6 fe80::1 dev ${uplink}`);
    const numbered = over((uplink) => `10.71.${number}.${uplink === 'up0' ? 0 : 2} dev ${uplink}`);
    await this.#router.configure([
      `route replace 10.70.0.${number}/32 ${toHost}`,
      `route replace fd70::${number}/128 ${toHost}`,
    ]);
    await host.configure([
      `route replace 10.70.0.0/24 ${source} ${isNumbered ? numbered : linkLocal}`,
      `route replace fd70::/64 ${linkLocal}`,
    ]);
  }
}
