/**
 * Decides which of the MACs that peers announce for their bonds the firewall accepts. An announced MAC is
 * accepted only for the announcing peer's subnets, so it cannot lock out another host. But the MAC's real
 * owner could then send in that peer's name, so a MAC that ARP gives for another peer or for a default
 * gateway is left out.
 */
import type { Lease } from '../../cluster/state/leases/lease.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { Mac } from '../../lib/net/mac.ts';
import { type Kernel, nextHopsOf } from '../../linux/kernel.ts';
import { type LocalAddresses, nextHop } from '../paths/next-hop.ts';
import { peerSides } from '../peer-sides.ts';

export type AnnouncedMacs = ReadonlyMap<NodeId, readonly Mac[]>;

const UNIQUE_MACS = 'Give each network card on the LAN a MAC address of its own.';

export class PeerBonds {
  /** Called once for each MAC that is left out. */
  onIgnored: (text: string, fix: string) => void = () => undefined;
  readonly #kernel: Pick<Kernel, 'defaultRoutes' | 'neighboursOn'>;
  /** The peer at each next hop. */
  readonly #hosts = new Map<Ip, NodeId>();
  #announced: AnnouncedMacs = new Map();
  #accepted: ReadonlyMap<Ip, readonly Mac[]> = new Map();
  /** The messages about the MACs that the last `update` left out. */
  #ignored: ReadonlySet<string> = new Set();

  constructor(kernel: Pick<Kernel, 'defaultRoutes' | 'neighboursOn'>) {
    this.#kernel = kernel;
  }

  /** The result of the last `update`, by next hop. */
  get accepted(): ReadonlyMap<Ip, readonly Mac[]> {
    return this.#accepted;
  }

  setPeers(peers: readonly Lease[], localAddresses: LocalAddresses | undefined): void {
    this.#hosts.clear();
    for (const { peer, side } of peerSides(peers))
      this.#hosts.set(nextHop(side, localAddresses), peer.nodeId);
  }

  /** Replaces the announcements. Returns the next hops of the peers that announce other MACs than before. */
  setAnnounced(announced: AnnouncedMacs): readonly Ip[] {
    const before = this.#announced;
    this.#announced = announced;
    const hasChanged = (host: NodeId): boolean => announced.get(host)?.join() !== before.get(host)?.join();
    return [...this.#hosts].flatMap(([ip, host]) => (hasChanged(host) ? ip : []));
  }

  /**
   * Decides which announced MACs are accepted. `resolved` has the MAC that ARP gave for each next hop.
   * Rejects with a KernelError.
   */
  async update(iface: string, resolved: ReadonlyMap<Ip, Mac | null>): Promise<void> {
    const bonded = [...this.#hosts].filter(([ip, host]) => resolved.get(ip) && this.#announced.has(host));
    const neighbours = bonded.length === 0 ? [] : [...resolved, ...(await this.gateways(iface))];
    const owners = groupBy(neighbours, ([, mac]) => mac);
    const accepted = new Map<Ip, readonly Mac[]>();
    const ignored = new Set<string>();
    for (const [ip, host] of bonded) {
      const macs: Mac[] = [];
      for (const mac of this.#announced.get(host) ?? []) {
        const other = owners.get(mac)?.find(([owner]) => this.#hosts.get(owner) !== host);
        if (other === undefined) macs.push(mac);
        else
          ignored.add(
            `Ignoring the MAC address ${mac} in the bond of ${ip}, because it belongs to ${other[0]}.`,
          );
      }
      accepted.set(ip, macs);
    }
    for (const text of ignored) if (!this.#ignored.has(text)) this.onIgnored(text, UNIQUE_MACS);
    this.#accepted = accepted;
    this.#ignored = ignored;
  }

  /** The default gateways on an interface, with their MACs. */
  async gateways(iface: string): Promise<readonly (readonly [Ip, Mac])[]> {
    const hops = (await this.#kernel.defaultRoutes()).flatMap(nextHopsOf);
    const gateways = hops.flatMap((hop) => (hop.iface === iface && hop.via !== null ? hop.via : []));
    const neighbours = await this.#kernel.neighboursOn(iface, gateways);
    return [...neighbours].filter(([ip]) => gateways.includes(ip));
  }
}
