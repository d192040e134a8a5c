/** The configuration of the firewall, which is always given whole, and the interface by which the daemon uses it. */
import { type Cidr, cidrCovers, cidrFamily } from '../net/cidr.ts';
import { compareIp, type Family, type Ip, ipFamily } from '../net/ip.ts';
import type { Mac } from '../net/mac.ts';

/** The container network in one address family. */
export interface FirewallFamily {
  /** The whole container network. */
  readonly network: Cidr;
  /** The subnet that this host has leased. */
  readonly subnet: Cidr;
  /** The leases that this host moves away from: its containers are still on them. Left out where there are none. */
  readonly draining?: readonly Cidr[];
  /** The interface that the containers of the lease are behind. Left out while there is none. */
  readonly bridge?: string;
  /** The address in the lease that this host answers probes at. */
  readonly base: Ip;
  /** Public addresses of all members that have a lease; those of another family are passed over. */
  readonly memberIps: readonly Ip[];
  /** The vxlan device of this family; null if the configuration has none. */
  readonly vxlan: { readonly device: string; readonly vni: number; readonly port: number } | null;
  /** The WireGuard device, and the addresses of the peers that may go without it. Left out without encryption. */
  readonly wireguard?: { readonly device: string; readonly directPeers: readonly Ip[] };
}

/** The device of the tunnel; null if the configuration has no tunnel. */
export function tunnelDevice({ vxlan, wireguard }: FirewallFamily): string | null {
  return (wireguard ?? vxlan)?.device ?? null;
}

/** The subnets that containers of this host may be in. */
export function containerSubnets({ subnet, draining = [] }: FirewallFamily): readonly Cidr[] {
  return [subnet, ...draining];
}

/** The subnets that hosts still hold of an earlier `Network`. They count as part of the network until they are given back. */
export function formerSubnets({ peers }: FirewallConfig, family: FirewallFamily): readonly Cidr[] {
  const { network } = family;
  const held = new Set([...containerSubnets(family), ...peers.map(({ subnet }) => subnet)]);
  return [...held].filter(
    (subnet) => cidrFamily(subnet) === cidrFamily(network) && !cidrCovers(network, subnet),
  );
}

/** The addresses of all members in this family, each once, in order. */
export function memberAddresses({ memberIps, network }: FirewallFamily): readonly Ip[] {
  const family = cidrFamily(network);
  return [...new Set(memberIps)].filter((ip) => ipFamily(ip) === family).sort(compareIp);
}

/** The interfaces that packets of other hosts may come by. */
export function uplinks({ iface, peers }: FirewallConfig, family: FirewallFamily): readonly string[] {
  const ofPeers = peers.filter(({ subnet }) => cidrFamily(subnet) === cidrFamily(family.network));
  const devices = [tunnelDevice(family)].filter((device) => device !== null);
  return [...new Set([iface, ...devices, ...ofPeers.map((peer) => peer.iface)])].sort();
}

/** An interface and a MAC that packets of a peer's subnet may come from: an entry for each path that the peer may take. */
export interface PeerSource {
  readonly subnet: Cidr;
  readonly iface: string;
  /** The MAC that packets must have. Null accepts any, because the MAC is not known or the interface has none. */
  readonly mac: Mac | null;
}

/** A peer's subnet whose path is too narrow for the longest packets of our containers. */
export interface Clamp {
  readonly subnet: Cidr;
  /** The longest packet that fits, IP header included. */
  readonly mtu: number;
}

/** Marks on probes, by which the kernel sends an answer back by the path that the probe came by. */
export interface ProbeMarks {
  readonly directMark: number;
  readonly tunnelMark: number;
  /** The bits of a packet's mark that are ours. Others may use the rest. */
  readonly mask: number;
}

/** The container engine, as far as its rules depend on it. */
export interface FirewallEngine {
  /** The engine's version, such as `28.2.1`. */
  readonly version: string;
  readonly firewallBackend: 'iptables' | 'nftables';
  readonly networks: readonly {
    readonly subnets: readonly Cidr[];
    readonly options: Readonly<Record<string, string>>;
  }[];
}

export interface FirewallConfig {
  /** IPv4, IPv6 or both. */
  readonly families: readonly FirewallFamily[];
  /** The interface that leads to the other hosts. */
  readonly iface: string;
  readonly peers: readonly PeerSource[];
  readonly clamps: readonly Clamp[];
  /** Subnets of peers for which the kernel counts the packets that leave. */
  readonly counted: readonly Cidr[];
  /** The marks on probes; null if this host sends none. */
  readonly probes: ProbeMarks | null;
  /** The Docker engine of this host; null while none has answered. */
  readonly engine: FirewallEngine | null;
  /** Whether to masquerade packets that leave the container network (`--ip-masq`). */
  readonly ipMasq: boolean;
  /** Whether masquerading uses fully random ports; false with `--ip-masq-fully-random-disable`. */
  readonly randomFully: boolean;
  /** Whether to add rules that accept forwarded packets (`--iptables-forward-rules`). */
  readonly forwardRules: boolean;
  /** Whether established TCP connections between containers go by a flowtable (`--fast-path`). */
  readonly fastPath?: boolean;
}

/** Something that keeps containers from talking and that no rule of ours can mend. */
export interface FirewallProblem {
  readonly code: string;
  readonly severity: 'warning' | 'error';
  readonly text: string;
  readonly fix: string;
}

export interface Firewall {
  /** The problems found by the last `apply`. */
  readonly problems: readonly FirewallProblem[];
  /** Checks the firewall tools and changes nothing. Throws TsflannelError if one is missing or does not work here. */
  check(): Promise<void>;
  /** Reads what is there and changes what differs, in one transaction a table. Forwarding is turned on last, behind its
   *  guard. Resolves to whether anything but the fast path was changed. Throws TsflannelError when a tool is missing or
   *  refuses. */
  apply(config: FirewallConfig): Promise<boolean>;
  /** Removes the fast path until the next `apply`. Throws as that does. */
  removeFastPath(): Promise<void>;
  /** Packets that have left for each counted subnet, without probes. The counts may begin anew at any time, and with
   *  the fast path some packets count twice. Null where nothing is counted. */
  carried(): ReadonlyMap<Cidr, bigint> | null;
  /** Calls the listener when somebody else has changed rules since the last `apply`. Returns a function that ends this. */
  onChange(listener: () => void): () => void;
  /** Removes everything that is ours and nothing else, and puts back what was found, as far as nobody relies on what we
   *  changed. */
  remove(): Promise<FirewallRemains>;
}

/** The changes that stay on a host after `remove`, so that it is neither cut off nor more open than before us. */
export interface FirewallRemains {
  /** The families in which forwarding stays on because of us, with a guard. */
  readonly forwards: readonly Family[];
  /** The engine's bridges that are open to anybody but for our guard. */
  readonly openBridges: readonly string[];
  /** Whether our firewalld policy is one of the reasons why bridges are open. */
  readonly hasPolicy: boolean;
}
