/** What the desired state of a host is computed from. Pure. */
import type { Lease, LeaseSnapshot } from '../cluster/state/leases/lease.ts';
import type { AgentOptions } from '../config/agent-options.ts';
import type { NetworkConfig } from '../config/network-config.ts';
import type { Cidr } from '../lib/net/cidr.ts';
import type { Family, Ip } from '../lib/net/ip.ts';
import type { Mac } from '../lib/net/mac.ts';
import type { FirewallEngine } from './firewall/rules/config.ts';
import type { HostInterface } from './interface/interface-selection.ts';
import type { PlacedNetwork } from './networks/placement.ts';
import type { LocalAddresses } from './paths/next-hop.ts';
import type { SelectedPath } from './paths/path-setup.ts';
import { type TransitLayout, transitLayout } from './transit/layout.ts';
import type { SourceRoute } from './transit/source-routes.ts';
import type { TunnelInput } from './tunnels/tunnel.ts';

/** The input of `render`: the leases, and the current state of this host and of its paths to peers. */
export interface HostState {
  readonly leases: LeaseSnapshot<NetworkConfig>;
  /** This host's own lease. */
  readonly own: Lease;
  readonly host: HostInterface;
  /** This host's key pair for an encrypted tunnel, whose public key is in its lease; null if there is none. */
  readonly keyPair: TunnelInput['keyPair'];
  /** The selected paths by subnet of the peer. */
  readonly paths: ReadonlyMap<Cidr, SelectedPath>;
  /** The local addresses of peers; left out if every direct path leads to a public address. */
  readonly localAddresses?: LocalAddresses;
  /** The next hops of the peers on our L2, whether or not the configuration has direct paths. */
  readonly onLink: ReadonlySet<Ip>;
  /** The MACs of peers on the same L2, by next hop; null if a peer's packets are accepted from any MAC. */
  readonly macs: ReadonlyMap<Ip, Mac | null>;
  /** The further MACs of peers, such as those of a balancing bond, by next hop. */
  readonly furtherMacs?: ReadonlyMap<Ip, readonly Mac[]>;
  /** The next hops of the peers whose packets are accepted from any MAC while the firewall records it. */
  readonly watchedPeers?: ReadonlySet<Ip>;
  /** The interfaces that the containers of this host are behind, by subnet. */
  readonly bridges: ReadonlyMap<Cidr, string>;
  readonly engine: FirewallEngine | null;
  /**
   * Whether to masquerade this host's subnets even without `--ip-masq`, because the agent manages the CNI
   * configuration.
   */
  readonly masqueradesPods?: boolean;
  /** Subnets of peers for which the packets are counted. */
  readonly counted: readonly Cidr[];
  /** The state of named networks; left out on a host that takes part in none. */
  readonly named?: NamedState;
  /** The address families in which the firewall cannot verify a packet's sender. Left out if there are none. */
  readonly unfiltered?: readonly Family[];
  /** True while the tunnel for forwarded ports lacks the nftables table that protects it, and so must not exist. */
  readonly isTransitUnfiltered?: boolean;
  /** The addresses on which this host accepts forwarded connections whose replies use a separate routing table. */
  readonly sourceRoutes?: readonly SourceRoute[];
  readonly options: Pick<
    AgentOptions,
    'ipMasq' | 'ipMasqFullyRandomDisable' | 'iptablesForwardRules' | 'fastPath'
  >;
}

/** The state of named networks on this host. */
export interface NamedState {
  /** The networks that the firewall has to isolate. */
  readonly placed: readonly PlacedNetwork[];
  /** The ids of the networks that get routes to peers. */
  readonly routed: ReadonlySet<string>;
  /** Like `HostState.macs`, but a peer without an entry is not accepted on a link that has MACs. */
  readonly macs: ReadonlyMap<Ip, Mac | null>;
  /** The interfaces that have no MAC. */
  readonly linksWithoutMac: ReadonlySet<string>;
}

/** The layout of the tunnel for forwarded ports; null if this host has none, or cannot filter its packets. */
export function transitOf({ leases, unfiltered, isTransitUnfiltered }: HostState): TransitLayout | null {
  return isTransitUnfiltered || unfiltered?.includes(4) ? null : transitLayout(leases);
}
