/**
 * Shows how the kernel of this host would forward a packet: the route that it takes, or the reason why there is none,
 * and the neighbour behind it. Reads only, through a socket of its own.
 */
import type { Cidr } from '../../../lib/net/cidr.ts';
import type { Ip } from '../../../lib/net/ip.ts';
import type { Link } from '../../../lib/net/link.ts';
import type { Mac } from '../../../lib/net/mac.ts';
import { NUD, RTN } from '../constants.ts';
import { NetlinkHandle } from '../handle.ts';
import type { RouteMessage } from '../messages.ts';

export interface HostLinks {
  readonly links: readonly Link[];
  readonly addresses: readonly { readonly iface: string; readonly ip: Ip }[];
}

export interface FoundRoute {
  readonly dst: Cidr;
  /** What the route does with packets. */
  readonly type: 'unicast' | 'local' | 'unreachable' | 'other';
  readonly iface: string | null;
  readonly gateway: Ip | null;
  readonly protocol: number;
  readonly metric: number;
  readonly mtu: number | null;
}

/**
 * The kernel's entry for a neighbour. In the state `stale` the neighbour last answered a while ago. In the state `none`
 * the kernel has not tried to resolve it yet, which is no fault.
 */
export interface FoundNeighbour {
  readonly ip: Ip;
  readonly mac: Mac | null;
  readonly state: 'answers' | 'stale' | 'fixed' | 'failed' | 'none';
  /** For a neighbour behind a tunnel: the host to which the tunnel sends packets. */
  readonly behind: Ip | null;
}

export class ForwardingLookup implements Disposable {
  readonly #handle = new NetlinkHandle();

  /** Opens the lookup's socket. Throws a NetlinkError, as all methods do. */
  static open(): ForwardingLookup {
    return new ForwardingLookup();
  }

  [Symbol.dispose](): void {
    this.#handle.close();
  }

  async links(): Promise<HostLinks> {
    const links = await this.#handle.links();
    const names = new Map(links.map(({ index, name }) => [index, name]));
    const addresses = (await this.#handle.addresses()).flatMap(({ index, ip }) => {
      const iface = names.get(index);
      return iface === undefined ? [] : [{ iface, ip }];
    });
    return { links, addresses };
  }

  /**
   * The route of a packet that comes in by `iface`, or the name of the errno with which the kernel refuses the packet.
   */
  async forwarded({ links }: HostLinks, src: Ip, dst: Ip, iface: string): Promise<FoundRoute | string> {
    const index = links.find(({ name }) => name === iface)?.index;
    if (index === undefined) return 'ENODEV';
    const found = await this.#handle.forwarded(src, dst, index);
    return typeof found === 'string' ? found : routeOf(links, found);
  }

  async neighbour({ links }: HostLinks, iface: string, ip: Ip): Promise<FoundNeighbour> {
    const link = links.find(({ name }) => name === iface);
    const entries = link === undefined ? [] : await this.#handle.neighbours(link.index);
    const entry = entries.find((one) => one.ip === ip);
    if (link === undefined || entry === undefined) return { ip, mac: null, state: 'none', behind: null };
    const fdb = link.kind === 'vxlan' ? await this.#handle.fdb(link.index) : [];
    const behind = fdb.find(({ mac }) => mac !== null && mac === entry.mac)?.ip ?? null;
    return { ip, mac: entry.mac, state: stateOf(entry.state), behind };
  }
}

function routeOf(
  links: readonly Link[],
  { dst, type, index, gateway, protocol, metric, mtu }: RouteMessage,
): FoundRoute {
  const iface = links.find((link) => link.index === index)?.name ?? null;
  return { dst, type: TYPES.get(type) ?? 'other', iface, gateway, protocol, metric, mtu };
}

const TYPES: ReadonlyMap<number, FoundRoute['type']> = new Map([
  [RTN.unicast, 'unicast'],
  [RTN.local, 'local'],
  [RTN.unreachable, 'unreachable'],
]);

function stateOf(state: number): FoundNeighbour['state'] {
  if ((state & (NUD.permanent | NUD.noarp)) !== 0) return 'fixed';
  if ((state & NUD.reachable) !== 0) return 'answers';
  if ((state & (NUD.stale | NUD.delay | NUD.probe)) !== 0) return 'stale';
  return (state & (NUD.failed | NUD.incomplete)) !== 0 ? 'failed' : 'none';
}
