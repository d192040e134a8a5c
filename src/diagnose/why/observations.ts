/** What the sender's agent gathers for `why`. answer.ts concludes from it, and reads nothing else. */

import type { WhyAnswer } from '../../api/answers.ts';
import type { ClashOnNetwork } from '../../api/bypasses.ts';
import type { PeerFault } from '../../api/problems/peer-fault.ts';
import type { SearchFault } from '../../api/problems/search-fault.ts';
import type { Params } from '../../api/protocol.ts';
import type { Problem } from '../../api/status.ts';
import type { Conclusion, Listeners, WhyObservations } from '../../api/why.ts';
import type { EvaluatedDrop } from '../../dataplane/firewall/inspection/outgoing-drops.ts';
import type { NetworkEnvironment } from '../../dataplane/firewall/rules/config.ts';
import type { StrictForwarding } from '../../dataplane/firewall/strict-forwarding.ts';
import type { NetworkOnHost } from '../../dataplane/networks/host-networks.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { NetworkStack } from '../../linux/proc/container-routes.ts';
import type { EngineContainer } from '../../runtime/containers/containers.ts';
import type { BrokenBridge } from '../../runtime/networks/broken-bridges.ts';
import type { Catalog } from '../../services/catalog/catalog.ts';
import type { ContainerNetworks } from '../../services/catalog/container-networks.ts';
import type { Route, Topology } from '../topology/topology.ts';
import type { ForwardingPath } from './forwarding-path.ts';
import type { ResolvConf } from './resolv-conf.ts';

export interface Observations extends Origin {
  readonly request: Params<'why'>;
  /** What DNS would do with the request's name; null if the request has no name that the sender resolves. */
  readonly query: Query | null;
  /**
   * The examined destinations: up to `EXAMINED_MAX` addresses of the name, or else the requested address. Empty if
   * something blocks the name's resolution, or there is no address.
   */
  readonly destinations: readonly Destination[];
  /** The location to report if no destination was examined. */
  readonly untested: Location;
}

/** Where the examined connection starts. */
export interface Origin {
  readonly host: HostState;
  /** The sending container; null without `--from`, or if the runtime does not list it. */
  readonly sender: Sender | null;
}

export interface HostState {
  readonly name: string;
  readonly networks: readonly NetworkOnHost[];
  readonly ranges: ContainerNetworks;
  readonly catalog: Catalog | null;
  /** The addresses on all of this host's interfaces. */
  readonly addresses: readonly { readonly ip: Ip; readonly prefixLength: number }[];
  readonly brokenBridges: readonly BrokenBridge[];
  readonly allowedSources: readonly Cidr[];
  readonly environment: NetworkEnvironment;
  /** Whether br_netfilter shows IPv4 packets within a bridge to the firewall. */
  readonly filtersBridges: boolean;
  readonly firewalld: StrictForwarding;
  /** The state of each named network's restrictions, by its id. */
  readonly enforcement: ReadonlyMap<string, Enforcement>;
  /** By the id of each named network, the command that gives this host access; null if it has access. */
  readonly accessCommands: ReadonlyMap<string, string | null>;
}

/** For each restriction of a network, why its rules are not in place; null if they are. */
export interface Enforcement {
  readonly policy: Problem | null;
  readonly egress: Problem | null;
  readonly projectEgress: Problem | null;
}

/**
 * A running container of this host: the runtime's description of it, and its actual network state. A field is null if
 * it could not be read.
 */
export interface Sender {
  readonly topology: Topology;
  readonly container: EngineContainer;
  readonly stack: NetworkStack | null;
  /** The text of its /etc/hosts. The container controls it, so it is never printed. */
  readonly hostsFile: string | null;
  readonly resolvConf: ResolvConf | null;
  /** The values of `--dns`, or else those of daemon.json. */
  readonly dnsServers: readonly Ip[];
  /**
   * Set if its upstream resolver does not return NXDOMAIN for the requested name in a search domain that
   * comes first.
   */
  readonly search?: { readonly fault: SearchFault; readonly isAlpine: boolean };
}

/** What the cluster's DNS would do if the sender's query reached it. */
export interface Query {
  readonly name: string;
  /** Whether the sender has the network mode host, and so asks as a program of the host. */
  readonly isFromHost: boolean;
  readonly addresses: readonly Ip[];
  /** Set if the sender's host serves no DNS, so that no change to the sender would help. */
  readonly dnsOff: Conclusion | null;
  /** The problem in the sender's set-up that keeps it from resolving the name to any address. */
  readonly obstacle: Pick<Problem, 'text' | 'fix'> | null;
  /** The host's search domains, without those in which the name is known to have an address. */
  readonly harmlessDomains: readonly string[];
  /** The name clash that `status` reports for this name and sender, if any. */
  readonly clash: ClashOnNetwork | null;
}

export interface Destination {
  readonly service: WhyAnswer['service'];
  /** One attempt for each examined replica of the service, or else for the address itself. */
  readonly attempts: readonly Attempt[];
}

export type Connection = Pick<Params<'why'>, 'ip' | 'from' | 'port' | 'udpPort'>;

/** Who holds an address, and its DNS name. */
export interface Location {
  readonly facts: WhyObservations;
  readonly name: string | null;
}

/** The examination of one address. */
export interface Attempt extends Location {
  readonly connection: Connection;
  readonly way: Way;
  /** Whether the address was probed; false if no probe was needed, or none could be sent. */
  readonly isProbed: boolean;
  /** Set if kube-proxy translates the address. */
  readonly isKubernetesService?: boolean;
  /** The diagnosis of the address's host, if all paths to it have failed. */
  readonly outage?: PeerFault;
  /** This host's firewall rules that drop its own test ping or test connection to the address. */
  readonly droppedTest?: readonly EvaluatedDrop[];
  readonly listeners?: Listeners;
}

/**
 * Why a sender has no usable route. `none`: the runtime gave the sender no route. `lost`: it did, but the route is
 * gone. `custom`: the sender has its own.
 */
export type NoRoute = 'none' | 'lost' | 'custom';

export type Way =
  | { readonly kind: 'unrouted'; readonly sender: Sender; readonly reason: NoRoute }
  /**
   * The packet stays on a network of the cluster. `subnet` is this host's part of the address's network. `route` is
   * null if the sender is unknown.
   */
  | { readonly kind: 'cluster'; readonly route: Route | null; readonly subnet: Cidr | null }
  /**
   * The packet goes to a local network, to the host or through its gateway. `path` is an errno if the kernel
   * does not route the packet, and null on a network without a bridge.
   */
  | {
      readonly kind: 'forwarding';
      readonly topology: Topology;
      readonly route: Route;
      readonly path: ForwardingPath | string | null;
    };
