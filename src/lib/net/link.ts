/** Interfaces, their addresses, and the answers of route lookups, as the kernel reports them. Plain data. */
import type { Ip } from './ip.ts';
import type { Mac } from './mac.ts';

/** The parameters of a VXLAN device. */
export interface VxlanParameters {
  readonly vni: number;
  readonly port: number;
  readonly local: Ip | null;
  readonly learning: boolean;
  readonly gbp: boolean;
  /**
   * The index of the underlying interface, whose deletion also deletes the VXLAN device. Null for tsflannel's devices.
   */
  readonly lower: number | null;
  /** True if the device has no multicast group, default remote or external control, as with tsflannel's devices. */
  readonly plain: boolean;
}

export interface Link {
  readonly index: number;
  readonly name: string;
  /** The kind of a virtual interface, such as `vxlan`, `bridge` or `veth`; null for a NIC. */
  readonly kind: string | null;
  /** The alias (IFALIAS), a free text that the kernel keeps with the interface. */
  readonly alias: string | null;
  /** The MAC; null if the interface has no Ethernet address. */
  readonly mac: Mac | null;
  readonly mtu: number;
  readonly up: boolean;
  /** Set if the interface is up, but has no link to a switch or peer. */
  readonly lacksCarrier?: true;
  readonly loopback: boolean;
  /** The index of the bridge, bond or VRF that the interface is a port of. */
  readonly master: number | null;
  /** The index of the interface below a VLAN, macvlan or ipvlan. Left out if that is in another namespace. */
  readonly parent?: number;
  /** Set on a bond in mode balance-tlb or balance-alb, which sends from the MACs of all its cards. */
  readonly isBalancingBond?: true;
  readonly vxlan: VxlanParameters | null;
}

export interface LinkAddress {
  readonly iface: string;
  readonly ip: Ip;
  readonly prefixLength: number;
  /** The label of an IPv4 address, which is the name of the interface unless another one was chosen. Null for IPv6. */
  readonly label: string | null;
  /** The metric of the route that the kernel adds for the address; 0 if none was chosen. */
  readonly metric: number;
  readonly scope: 'global' | 'link' | 'host';
  readonly permanent: boolean;
  readonly deprecated: boolean;
  /** True for an IPv6 address that the kernel replaces after a while, and for a secondary IPv4 address. */
  readonly temporary: boolean;
  /** True if the address cannot be used, because duplicate address detection is running or has found a duplicate. */
  readonly tentative: boolean;
}

/** The result of a route lookup, as `ip route get` shows it. */
export interface RouteAnswer {
  /**
   * The kind of route. `local`: the address belongs to this host. `other`: unreachable, blackhole and the
   * like.
   */
  readonly type: 'unicast' | 'local' | 'broadcast' | 'multicast' | 'other';
  readonly iface: string | null;
  /** The next hop; null if the address is on the link. */
  readonly gateway: Ip | null;
  readonly src: Ip | null;
}
