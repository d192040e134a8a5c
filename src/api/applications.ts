/**
 * The applications of the cluster: the containers of all hosts and the connections between them. `ps`, `connections` and the
 * web UI show this document. Each type is derived from the parser that reads it.
 */
import { ALLOW_ENTRIES_MAX, NAMES_PER_CONTAINER_MAX, PORTS_PER_CONTAINER_MAX } from '../config/limits.ts';
import { destinationEntry, labelEntry } from '../config/restrictions.ts';
import { printable } from '../lib/text/printable.ts';
import {
  array,
  boolean,
  canonical,
  cidr,
  integer,
  ip,
  list,
  looseObject,
  nullable,
  number,
  oneOf,
  openObject,
  optional,
  type Parsed,
  string,
  text,
} from '../lib/text/strict-json.ts';
import { serviceEntry } from './networks.ts';
import { nodeRef, nodeRefFields } from './status.ts';
import { conclusion } from './why.ts';

/** How long a failed connection attempt stays visible. */
export const FAILURE_SECONDS = 60;

export const CONTAINER_STATES = ['running', 'paused', 'restarting', 'stopped'] as const;
export const CONTAINER_HEALTHS = ['healthy', 'unhealthy', 'starting'] as const;
export const PROTOCOLS = ['tcp', 'udp', 'sctp', 'icmp'] as const;
export type Protocol = (typeof PROTOCOLS)[number];
/**
 * `established` includes connections that were closed recently. `dropped`: by isolation or a restriction. `unresolved`:
 * the client got no address for the name `lookup`.
 */
export const OUTCOMES = ['unresolved', 'dropped', 'no-reply', 'refused', 'established'] as const;
export type Outcome = (typeof OUTCOMES)[number];

export const NETWORKS_PER_CONTAINER_MAX = 32;
export const ADDRESSES_PER_NETWORK_MAX = 4;
export const FORMER_ADDRESSES_MAX = 8;
export const DEPENDENCIES_MAX = 64;

/** Parses a name from another host, which may be faulty: shortens it and makes it printable. */
export const reportedName = (value: unknown): string => printable(string(value).slice(0, 255));
const START_ERROR_LENGTH_MAX = 500;
/** Parses a runtime's start error. Its cause is at the end, so a long error loses its beginning. */
export function startErrorText(value: unknown): string {
  const shown = printable(
    string(value)
      .trim()
      .slice(-START_ERROR_LENGTH_MAX - 1),
  );
  return shown.length > START_ERROR_LENGTH_MAX ? `...${shown.slice(3 - START_ERROR_LENGTH_MAX)}` : shown;
}
const port = integer(0, 65_535);
const entry = canonical('entry', labelEntry);

const containerNetwork = openObject({
  name: reportedName,
  /**
   * The kind of network. `shared`: the network that every cluster has. `named`: from `network create`. `local`: it
   * exists on this host only.
   */
  kind: oneOf('shared', 'named', 'local'),
  /** Set for a network that was created with `--internal`. */
  internal: optional(boolean),
  /** Set if the network has `--egress internet`. */
  limited: optional(boolean),
  /** Set if the network has `--host-access` for any host. */
  openToHosts: optional(boolean),
  /** The container's addresses on this network; none while it is stopped. */
  addresses: list(ip, ADDRESSES_PER_NETWORK_MAX),
  /**
   * The container's fixed address, if that is outside its host's slice of the network's range and so missing from
   * `addresses`. `instead` is a free address in the slice.
   */
  outsideSlice: optional(openObject({ address: ip, slice: cidr, instead: nullable(ip) })),
  /** Another container of its host that has the same MAC address on this network. */
  sameMacAs: optional(reportedName),
  /** The container's names in the cluster's DNS on this network. */
  names: list(reportedName, NAMES_PER_CONTAINER_MAX),
});
export type ContainerNetwork = Parsed<typeof containerNetwork>;

const publishedPort = openObject({ protocol: reportedName, port, hostPort: port });
export type PublishedPort = Parsed<typeof publishedPort>;

/** An address that a container had until a time (ISO 8601). */
const formerAddress = openObject({ address: ip, until: reportedName });
export type FormerAddress = Parsed<typeof formerAddress>;

/** What a host reports of one container. Optional fields are left out where they do not apply. */
export const containerFields = {
  name: reportedName,
  /** The short id; null if it is not known. */
  id: nullable(reportedName),
  /** The image; null if it is not known, as on a learner for the containers of other hosts. */
  image: nullable(reportedName),
  project: nullable(reportedName),
  service: nullable(reportedName),
  state: oneOf(...CONTAINER_STATES),
  /** The result of the health check; null if the container has none. */
  health: nullable(oneOf(...CONTAINER_HEALTHS)),
  /** The exit code of a container that has ended; otherwise null. */
  exitCode: nullable(integer(Number.MIN_SAFE_INTEGER)),
  /** When the container last started (ISO 8601). */
  startedAt: optional(reportedName),
  /** When the container last ended (ISO 8601), also if it runs again. */
  endedAt: optional(reportedName),
  /** How often the container's restart policy has started it again. */
  restarts: optional(integer(0)),
  outOfMemory: optional(boolean),
  /** The runtime's error, if the last start of a stopped container has failed. */
  startError: optional(startErrorText),
  /** The addresses on the cluster's networks that the container has lost. */
  lastAddresses: optional(list(ip, NETWORKS_PER_CONTAINER_MAX * ADDRESSES_PER_NETWORK_MAX)),
  /**
   * The container's former addresses across restarts and reboots, the latest first. The host that lists the
   * container adds these.
   */
  formerAddresses: optional(list(formerAddress, FORMER_ADDRESSES_MAX)),
  removed: optional(boolean),
  /** Set for a container of `compose run`. */
  oneOff: optional(boolean),
  /** The Compose services in its `depends_on`, in lower case. */
  dependsOn: optional(list(reportedName, DEPENDENCIES_MAX)),
  /** The entries of its label `io.tsflannel.allow-from`, if one of its networks has a policy. */
  allowFrom: optional(list(reportedName, ALLOW_ENTRIES_MAX)),
  /** The service of which the container is a replica while it runs. */
  replicaOf: optional(reportedName),
  /** Whether a label says that other Compose projects may have replicas of that service. */
  sharesService: optional(boolean),
  /**
   * The other host on which `spread` has placed this container's service. Set only for a running container
   * with data.
   */
  placedOn: optional(reportedName),
  /** For a project placed by `spread`: another host that also runs this container's service, with different data. */
  alsoOn: optional(reportedName),
  /** Set if the container does not follow the placement of `spread`, as after a start without compose.spread.yaml. */
  missesPlacement: optional(boolean),
  /** Set if the container has `missesPlacement` and cannot start, because `spread` has reserved one of its networks. */
  onReservedNetwork: optional(boolean),
  /** The container of the same host whose network namespace it uses. */
  networkOwner: optional(reportedName),
  /** The container's `--hostname` in lower case, if that has a dot and so is no name in the cluster's DNS. */
  hostname: optional(reportedName),
  /** Whether the container has received its stop signal, and still runs. */
  stopping: optional(boolean),
  /** Set if the host's Docker has the nftables backend, with which an internal network does not span hosts. */
  usesNftablesBackend: optional(boolean),
  networks: list(containerNetwork, NETWORKS_PER_CONTAINER_MAX),
  ports: list(publishedPort, PORTS_PER_CONTAINER_MAX),
};

/** A container of the cluster, which is identified by its host and its name. */
const container = looseObject({
  node: nodeRef,
  ...containerFields,
  /** Whether this is only the last known state, because the container's host gave no current list. */
  stale: boolean,
  /**
   * Set for a stale container that had stopped, or whose host is offline. Any other stale container may still
   * be serving.
   */
  unavailable: optional(boolean),
});
export type Container = Parsed<typeof container>;

const connectionEnd = looseObject({
  kind: oneOf('container', 'host', 'external'),
  /** The host, or the container's host; null for an external address, and for an address that no host holds. */
  node: nullable(nodeRef),
  /** The name of the container or host; null for an external address, and for a container that is not known. */
  name: nullable(string),
  /** The address of this end; null for the external addresses that a host has combined because they were too many. */
  address: nullable(ip),
});
export type ConnectionEnd = Parsed<typeof connectionEnd>;

/** All connections with the same client, server, port and outcome. */
const connection = looseObject({
  client: connectionEnd,
  server: connectionEnd,
  protocol: oneOf(...PROTOCOLS),
  /** The server's port; null for ICMP and for a lookup. */
  port: nullable(number),
  /** The port of the server's host to which the client connected; null unless the server's port is published. */
  publishedPort: nullable(number),
  /**
   * The service to whose address the client connected. `server` is then the replica, or the service itself if the
   * connection has no replica.
   */
  service: optional(string),
  outcome: oneOf(...OUTCOMES),
  /** The number of connections; for `dropped`, of packets; for `unresolved`, of queries. */
  count: number,
  /** The seconds since the last failed attempt; null for `established`. */
  ageSeconds: nullable(number),
  /** The name that did not resolve. `server` is then the container that should have the name, without an address. */
  lookup: optional(string),
  /** Why the attempts fail, if the state of the server tells. */
  cause: optional(conclusion),
  /** The host whose absence makes these connections fail, or has cut them. */
  unavailableHost: optional(nodeRef),
  /** The container that had the server's address while the client was already running. */
  formerServer: optional(string),
});
export type Connection = Parsed<typeof connection>;

/** `PROJECT/SERVICE`, `/CONTAINER`, or the address of an end that is no known container. */
const denialEnd = text(/^[\w./-]{1,511}$/);

/** The attempts of one client at one port of a server that a network's policy does not permit. */
export const denial = openObject({
  network: reportedName,
  /** Whether the packets were dropped; false in an audit. */
  enforced: boolean,
  client: denialEnd,
  server: denialEnd,
  /** The addresses of the last attempt. */
  from: ip,
  to: ip,
  protocol: oneOf(...PROTOCOLS),
  /** The server's port; null for a ping. */
  port: nullable(port),
  packets: integer(0),
  ageSeconds: integer(0),
  /** The server's allow-from list. `missingEntry` is the entry that it lacks, or null if no entry would help. */
  entries: list(entry, ALLOW_ENTRIES_MAX),
  missingEntry: nullable(entry),
  /** The server that had the address `to` before, and that the client seems to mean. */
  formerServer: optional(reportedName),
  /** The host that has not confirmed the new address of one end, if that is why the packets are dropped. */
  unconfirmedBy: optional(reportedName),
});
export type Denial = Parsed<typeof denial>;

/** The attempts of one client at one destination that a network's `--egress` does not permit. */
export const egressDenial = openObject({
  network: reportedName,
  /** Whether the packets were dropped; false in an audit. */
  enforced: boolean,
  client: denialEnd,
  /** The Compose project whose exceptions count for the client. */
  project: nullable(denialEnd),
  from: ip,
  to: ip,
  protocol: oneOf(...PROTOCOLS),
  /** The destination port; null for a ping. */
  port: nullable(port),
  packets: integer(0),
  ageSeconds: integer(0),
  /** True if `to` is the host's address on a project's bridge; left out otherwise. */
  toGateway: optional(boolean),
  /** True if `to` was a container on another local bridge of the client's host; left out otherwise. */
  toContainer: optional(boolean),
  /** The entry that `--allow-to` lacks. */
  missingEntry: canonical('destination', destinationEntry),
});
export type EgressDenial = Parsed<typeof egressDenial>;

const applicationHost = looseObject({
  ...nodeRefFields,
  /** Whether the host has reported. `old`: the host's version does not report containers and connections. */
  state: oneOf('ok', 'unreachable', 'old'),
  /** Set for an unreachable host to which no path works either. Otherwise only its agent may have stopped. */
  offline: optional(boolean),
  /** The names that an unreachable host had on named networks, if their containers are not known. */
  lastNames: optional(array(looseObject({ name: string, network: string }))),
  /** True between `member drain` and `member resume`; left out otherwise. */
  drained: optional(boolean),
  /** When an unreachable host was last seen (ISO 8601); null for other hosts, or if it is not known. */
  lastSeen: nullable(string),
  /** Whether a limit has cut the host's containers or connections. */
  truncated: boolean,
  /** Sentences that say what the host cannot read, such as its container runtime or conntrack. */
  warnings: array(string),
  /** Whether containers share a bridge whose traffic conntrack does not see. False unless connections were requested. */
  hidesBridgeTraffic: boolean,
});
export type ApplicationHost = Parsed<typeof applicationHost>;

export const applications = looseObject({
  hosts: array(applicationHost),
  /** Ordered by project, name and host. */
  containers: array(container),
  /** The containers that were removed recently. */
  removed: optional(array(container)),
  services: optional(array(serviceEntry)),
  /** The connections, failures first. Empty unless they were requested. */
  connections: array(connection),
  /**
   * The policies' denials of the last week, the latest first. Left out if there are none, or connections were
   * not requested.
   */
  denials: optional(array(denial)),
  /** The denials of `--egress`, like `denials`, and the present `--allow-to` of the networks that they name. */
  egressDenials: optional(array(egressDenial)),
  egressExceptions: optional(array(looseObject({ network: string, allowTo: array(string) }))),
  /** Whether a limit has cut a list, here or on any host. */
  truncated: boolean,
  /** True on a learner, which sees no images of other hosts, and only connections with an end on its own host. */
  restricted: boolean,
});
export type Applications = Parsed<typeof applications>;
