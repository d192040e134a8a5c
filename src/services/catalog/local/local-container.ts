/** What the catalog knows of a container of this host. */

import type { ContainerIdentity } from '../../../cluster/state/containers/identities.ts';
import type { SharedContainer } from '../../../cluster/state/containers/shared-labels.ts';
import type { Cidr } from '../../../lib/net/cidr.ts';
import type { Ip } from '../../../lib/net/ip.ts';
import type { Mac } from '../../../lib/net/mac.ts';
import type { ContainerDetails } from '../../../runtime/containers/containers.ts';
import type { PortBinding } from '../../../runtime/containers/port-bindings.ts';
import type { LabelMistake } from './labels.ts';

/** What DNS needs to know of a container that sends a query. */
export interface Client {
  readonly project: string | null;
  /** Whether it is attached to the shared network, or would be if it ran. */
  readonly isOnNetwork: boolean;
  /** The ids of its named networks. */
  readonly networks: readonly string[];
  /** Whether it is on internal named networks only, and so must not reach a resolver. */
  readonly isInternal: boolean;
  /**
   * Whether DNS resolves short names for it. False outside the cluster's networks, and for a DNS server,
   * which would cache the response for others.
   */
  readonly getsShortNames: boolean;
  /** Whether Docker resolves the names of this host's containers for it, as on the network `tsflannel`. */
  readonly hasDockerNames: boolean;
  /** The container names that its `--link` aliases stand for. */
  readonly links: ReadonlyMap<string, string>;
  /** The identity that policies see on its packets: for a sidecar, the namespace owner's. Left out if unknown. */
  readonly sendsAs?: Omit<ContainerIdentity, 'address'>;
}

/** What decides whether and how proxies see a container. */
export interface Listing {
  /** True while it runs, and neither it nor the owner of its network namespace is stopping. */
  readonly isServing: boolean;
  /** True for an init container or a job, which is neither a proxy's backend nor the target of a forwarded port. */
  readonly isTask: boolean;
  /** Its address on each named network, by the network's id. A sidecar has those of its owner. */
  readonly addresses: ReadonlyMap<string, Ip>;
  readonly isSidecar: boolean;
  readonly usesHostNetwork: boolean;
  readonly health: SharedContainer['health'];
  readonly labelPrefixes: readonly string[];
  /** The labels and exposed ports; null for a container that was not inspected. */
  readonly details: Pick<ContainerDetails, 'labels' | 'exposedPorts'> | null;
}

/** A container on one network of the cluster. */
export interface Attachment {
  /** The id of a named network; left out for the shared network. */
  readonly network?: string;
  /** Its addresses there; none while it is stopped. */
  readonly addresses: readonly Ip[];
  /** Its MAC on a named network, while it runs. */
  readonly mac?: Mac;
  /** Its names there that are valid DNS labels, its own name first. */
  readonly names: readonly string[];
  /** Its names there that have a dot. */
  readonly aliases: readonly string[];
}

/** Why the label `io.tsflannel.allow-from` grants nothing. */
export interface AllowFromFault {
  readonly cause: 'empty' | 'too-long' | 'syntax' | 'no-project';
  readonly entry: string;
}

export interface LocalContainer extends Client {
  readonly id: string;
  readonly name: string;
  /** Its Compose project, service and number, which its replacement has too; left out if it has none. */
  readonly composePlace?: string;
  readonly isRunning: boolean;
  /** Set for a stopped container that has never run, or that its restart policy will start again. */
  readonly awaitsStart?: true;
  /** For a member of a Podman pod, the id of the container that has the pod's addresses. */
  readonly pod?: string;
  /** Whether its queries go through Docker's embedded DNS server, as on every user-defined network. */
  readonly usesDockerDns: boolean;
  readonly attachments: readonly Attachment[];
  /** Its own addresses on all networks of the cluster. */
  readonly addresses: readonly Ip[];
  /** The names that it has, or would have, on the shared network. */
  readonly names: readonly string[];
  /** Its names that are not valid DNS labels. */
  readonly invalidNames: readonly string[];
  /** The names that this container reserves for its project: its aliases, and the Compose services that it depends on. */
  readonly projectNames: readonly string[];
  /**
   * The value of its label `io.tsflannel.service`; null without one, and for a one-off container.
   */
  readonly serviceLabel: string | null;
  /** The service of which it is a replica on its named networks; null unless `serviceLabel` is set and usable. */
  readonly service: string | null;
  /** Whether a label says that other Compose projects may have replicas of that service. */
  readonly sharesService: boolean;
  /** Whether a label says that this host's clients should use its own replicas of that service. */
  readonly prefersLocal: boolean;
  readonly labelMistakes: readonly LabelMistake[];
  /**
   * Its Compose service, and the volumes and directories of its project that it can write to. Null if it has no service
   * or no such mounts, or if a label says that each host should have its own volumes.
   */
  readonly data: { readonly service: string; readonly mounts: readonly string[] } | null;
  /** Its identity for a network's policy. */
  readonly identity: Omit<ContainerIdentity, 'address'>;
  readonly allowFromFault: AllowFromFault | null;
  /**
   * The label of its image that was ignored, because it would claim a project or permit further clients. `unknown` is an
   * allow-from label that may be the image's.
   */
  readonly ignoredImageLabel?: 'project' | 'allow-from' | 'unknown';
  readonly publishesPorts: boolean;
  /** The host's ports that it publishes while it runs; left out if there are none. */
  readonly bindings?: readonly PortBinding[];
  readonly isHealthy: boolean;
  readonly isPublished: boolean;
  /** Its first process; 0 if that is unknown. */
  readonly pid: number;
  readonly dnsOptions: readonly string[];
  readonly dnsServers: readonly string[];
  readonly dnsSearch: readonly string[];
  readonly listing: Listing;
  /** Set if it is on a foreign network through which its DNS queries may leave. See foreign-networks.ts. */
  readonly foreign?: {
    /** Its addresses on foreign networks. */
    readonly addresses: readonly Ip[];
    /**
     * The address ranges on those networks whose DNS queries are intercepted; empty unless the container is also on a
     * network of the cluster.
     */
    readonly sources: readonly Cidr[];
    /** With Podman, for each of those networks, the addresses of its containers by name. */
    readonly neighbours: readonly ReadonlyMap<string, readonly Ip[]>[];
  };
}
