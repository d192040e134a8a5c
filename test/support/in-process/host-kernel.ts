/** The fake kernel with the further calls that a whole agent makes. It outlives the agents that open and close it. */
import { type Cidr, cidrContains, cidrLength, hostCidr } from '../../../src/lib/net/cidr.ts';
import type { Ip } from '../../../src/lib/net/ip.ts';
import type { ActualRoute, ActualState } from '../../../src/linux/kernel.ts';
import type { FoundRoute } from '../../../src/linux/netlink/routing/forwarding-lookup.ts';
import { MAIN_TABLE } from '../../../src/linux/ownership.ts';
import type { HostKernel } from '../../../src/linux/system.ts';
import { FakeKernel } from '../fakes/fake-kernel.ts';
import * as sample from '../samples/kernel.ts';

/** Above those that FakeKernel gives to tunnels. */
const FIRST_INDEX = 100;

export class FakeHostKernel extends FakeKernel implements HostKernel {
  hasWireguard = false;
  #nextIndex = FIRST_INDEX;

  /** A host with `address`/24 on eth0, and a default route. */
  constructor(address: Ip, router: Ip) {
    super();
    this.addresses = [];
    this.routes = [sample.foreignRoute('0.0.0.0/0', { via: router })];
    this.addAddress('eth0', address, 24);
  }

  /** Adds an interface with an address, as another program would, with its events. */
  addInterface(name: string, kind: string | null, ip: Ip, prefixLength: number): void {
    const index = this.#nextIndex++;
    this.links = [...this.links, sample.link(name, index, { kind, mac: sample.mac(index) })];
    this.addAddress(name, ip, prefixLength);
    this.#announce(name);
  }

  removeInterface(name: string): void {
    this.removeLink(name);
    this.#announce(name);
  }

  hasAddress(ip: Ip): boolean {
    return this.addresses.some((address) => address.ip === ip);
  }

  /** The route of a packet that this host forwards or receives, or the errno with which it is refused. */
  forwarded(dst: Ip): FoundRoute | string {
    const local = { dst: hostCidr(dst), iface: 'lo', gateway: null, protocol: 2, metric: 0, mtu: null };
    if (this.hasAddress(dst)) return { ...local, type: 'local' };
    const [best] = this.routes
      .filter((route) => route.table === MAIN_TABLE && cidrContains(route.dst, dst))
      .sort((a, b) => cidrLength(b.dst) - cidrLength(a.dst) || a.metric - b.metric);
    if (best === undefined) return 'ENETUNREACH';
    if (best.type !== 'unicast') return 'EHOSTUNREACH';
    const { iface, via: gateway, protocol, metric, mtu } = best;
    return { dst: best.dst, type: 'unicast', iface, gateway, protocol, metric, mtu };
  }

  override async interfaces(): Promise<Pick<ActualState, 'links' | 'addresses'>> {
    return { links: this.links, addresses: this.addresses };
  }

  async supportsWireguard(): Promise<boolean> {
    return this.hasWireguard;
  }

  async policyRoutes(_: Cidr): Promise<readonly ActualRoute[]> {
    return [];
  }

  close(): void {
    // There is no socket.
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.close();
  }

  #announce(iface: string): void {
    this.emit({ kind: 'link', iface, vxlan: false });
    this.emit({ kind: 'address', iface });
  }
}
