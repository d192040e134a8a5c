/**
 * The catalog: the containers of all hosts, one liveness for each host, and the services, as this host knows
 * them at one moment. It is immutable, and parts that have not changed keep their identity.
 */
import type { Problem } from '../../api/status.ts';
import type { Unconfirmed } from '../../cluster/lists/confirmations.ts';
import type { HostList } from '../../cluster/state/containers/host-list.ts';
import type { NamedContainer } from '../../cluster/state/containers/names.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import type { NamedNetwork } from '../../cluster/state/networks/named-network.ts';
import type { ServiceId } from '../../cluster/state/networks/service-addresses.ts';
import type { PortsView } from '../../cluster/state/ports/forwarded-ports.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { ContainerNetworks } from './container-networks.ts';
import type { Liveness } from './liveness/liveness.ts';
import type { LocalContainer } from './local/local-container.ts';
import type { Sharing } from './local/shared-groups.ts';

export interface Catalog {
  /** False while no state of the cluster has been read, as with a damaged database. */
  readonly knowsCluster: boolean;
  /** False for up to two seconds after the start, while this agent may still know less than the previous agent did. */
  readonly isCaughtUp: boolean;
  readonly settings: CatalogSettings;
  /**
   * This host's containers; null before Docker has been read. Until then, this host's entry in `hosts` comes from the
   * Raft log.
   */
  readonly local: readonly LocalContainer[] | null;
  /** The container list that this host announces to the cluster; null while `local` is null. */
  readonly own: HostList | null;
  /** The local containers whose labels are shared with proxies; null before the labels have been read. */
  readonly sharing: Sharing | null;
  /** All members. This host has its whole list here, also what `own` still withholds from the others. */
  readonly hosts: readonly CatalogHost[];
  readonly services: readonly Service[];
  /**
   * The hosts that may have outdated identities of this host's containers: a confirmation is missing, or their
   * container list does not arrive here. Left out if there are none. See unconfirmed.ts.
   */
  readonly unconfirmed?: ReadonlyMap<NodeId, Unconfirmed>;
}

/** What the cluster's configuration and the agent's options mean for this host. */
export interface CatalogSettings {
  /** This host's subnets of the shared network, including those that it is moving away from. */
  readonly subnets: readonly Cidr[];
  readonly networks: ContainerNetworks;
  /** The ids of the named networks that have services and are routed here. */
  readonly balancedNetworks: readonly string[];
  /** The ids of the named networks that have a policy and are routed here. */
  readonly policedNetworks: readonly string[];
  readonly sharingNetworks: readonly NamedNetwork[];
  readonly hasDns: boolean;
  readonly allowsCrossProject: boolean;
  /** The forwarded ports; left out if there are none. */
  readonly ports?: PortsView;
}

export interface CatalogHost extends HostList {
  readonly nodeId: NodeId;
  readonly memberName: string;
  /** The host's DNS names. */
  readonly names: readonly string[];
  /** The addresses at which containers reach the host itself. */
  readonly addresses: readonly Ip[];
  readonly isOwn: boolean;
  readonly liveness: Liveness;
  /** Set for a lost host whose containers must get no connections until its current container list has arrived. */
  readonly isOutdated?: true;
  /** Whether the host is drained for maintenance. See draining.ts. */
  readonly isDrained: boolean;
  /** The addresses of its containers with the label `io.tsflannel.prefer-local`. Set only for the local host. */
  readonly preferringLocal?: readonly Ip[];
}

export interface HostedContainer {
  readonly host: CatalogHost;
  readonly container: NamedContainer;
}

/** The containers with one value of the label `io.tsflannel.service` on one named network. */
export interface Service extends ServiceId {
  readonly address: Ip;
  /** Its running containers. */
  readonly replicas: readonly HostedContainer[];
  /** The Compose project of its containers; null if they have none, or several. */
  readonly project: string | null;
  /** Whether a running container that is no replica has the service's name, which then resolves to containers. */
  readonly isShadowed: boolean;
}

/** A part of the agent that follows the catalog: DNS, the balancer, discovery, or an announcer. */
export interface Feature extends AsyncDisposable {
  /** Gets each new catalog. Slow work belongs in the background, so that it delays no other feature. */
  update(catalog: Catalog): void;
  /** Called when local containers may have got new bridge ports, which the catalog does not show. */
  followPorts?(): void;
  readonly problems: readonly Problem[];
}
