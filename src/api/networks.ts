/** The documents about named networks: what `tsflannel network ... --json` prints, and the `networks` of `status`. */

import { dnsAddressOf } from '../config/domain.ts';
import { projectEntry, RESTRICTIONS } from '../config/restrictions.ts';
import type { Cidr } from '../lib/net/cidr.ts';
import { printable } from '../lib/text/printable.ts';
import {
  array,
  boolean,
  canonical,
  cidr,
  either,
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
} from '../lib/text/strict-json.ts';

const networkFields = { id: string, name: string, subnet: cidr, internal: boolean };

/** What `network update` can change. */
export const networkOptions = {
  /** The names of the hosts with host access, or `all`. */
  hostAccess: optional(either<'all' | readonly string[]>(oneOf('all'), array(string))),
  /** The prefixes of the container labels that every host's discovery socket shows (`--share-labels`). */
  shareLabels: optional(array(string)),
  ...RESTRICTIONS,
};

/** A named network as the cluster records it. */
export const networkEntry = looseObject({
  ...networkFields,
  ...RESTRICTIONS,
  /** The names of the hosts that have not removed the network yet. Empty unless it is being removed. */
  removingOn: array(string),
});
export type NetworkEntry = Parsed<typeof networkEntry>;

/**
 * The states of a network on one host. `ready`: containers can use it. `pending`: it is being set up. `failed`: a problem
 * in that host's `status` has the reason. `no-docker`: Docker is not running. `removing` and `removed` follow `network rm`.
 */
export const LOCAL_NETWORK_STATES = [
  'ready',
  'pending',
  'failed',
  'no-docker',
  'removing',
  'removed',
] as const;
export type LocalNetworkState = (typeof LOCAL_NETWORK_STATES)[number];

/** This host's part of a network's range; null if the range has none for it. */
const sliceFields = { slice: nullable(cidr), gateway: nullable(ip) };

/** A named network in the status of a host. */
export const networkStatus = looseObject({
  ...networkFields,
  ...sliceFields,
  state: oneOf(...LOCAL_NETWORK_STATES),
  policy: RESTRICTIONS.policy,
  egress: RESTRICTIONS.egress,
});
export type NetworkStatus = Parsed<typeof networkStatus>;

const networkContainer = looseObject({ name: string, address: nullable(ip), running: boolean });
export type NetworkContainer = Parsed<typeof networkContainer>;

const node = looseObject({ id: string, name: string });

/** The containers with one value of the label `io.tsflannel.service` on one network, behind one address. */
export const serviceEntry = looseObject({
  name: string,
  network: string,
  address: ip,
  project: nullable(string),
  /**
   * The running containers, by their first DNS name. `active`: this host sends new connections to the container.
   * `standby`: the container could take them, but this host prefers its local replicas.
   */
  replicas: array(
    looseObject({ node, name: string, address: ip, active: boolean, standby: optional(boolean) }),
  ),
});
export type ServiceEntry = Parsed<typeof serviceEntry>;

/** The most bypasses, and the most clashes of names, that one host reports for a network. */
export const FINDINGS_MAX = 1_024;

/** Parses a name from another host, which may be faulty: shortens it and makes it printable. */
const reported = (value: unknown): string => printable(string(value).slice(0, 511));

/** One way in which a running container gets past the restrictions of a network. */
const bypass = openObject({
  container: reported,
  /**
   * The kind of bypass. `lan`, `host`: despite `--egress internet`, the container reaches the LAN, or only its host.
   * `network`, `published-port`: despite the policy, it accepts every client on another network, or on a published
   * port.
   */
  kind: oneOf('lan', 'host', 'network', 'published-port'),
  /** The network through which it does so; null for a published port. */
  network: nullable(reported),
});
export type Bypass = Parsed<typeof bypass>;

/** A container in a name clash. `identity` is `PROJECT/SERVICE` or `/CONTAINER`. */
const party = openObject({ container: reported, identity: reported });

/** A DNS name that resolves to `server` for `client`, although the client probably means `intended`. */
const nameClash = openObject({
  name: reported,
  client: party,
  server: party,
  /** Whether the policy keeps the client from that server. */
  forbidden: boolean,
  intended: party,
  intendedNetwork: reported,
});
export type NameClash = Parsed<typeof nameClash>;

const projectNames = list(canonical('project', projectEntry), FINDINGS_MAX);

/** What a host has found by checking all networks of its containers. Left out if the host could not check. */
export const findingFields = {
  bypasses: optional(list(bypass, FINDINGS_MAX)),
  nameClashes: optional(list(nameClash, FINDINGS_MAX)),
  /**
   * Compose projects on that host. `present`: the running projects that the network's options name. `unlisted`: the
   * projects on the network that are missing from `--egress-projects`.
   */
  projects: optional(openObject({ present: projectNames, unlisted: projectNames })),
};

const networkHost = looseObject({
  node,
  ...sliceFields,
  /**
   * The network's state on this host. `unreachable`: the host is not responding. `unknown`: it was not queried, because
   * the command ran on a learner.
   */
  state: oneOf(...LOCAL_NETWORK_STATES, 'unreachable', 'unknown'),
  /** Why the network is not ready, or not removed. */
  reason: nullable(string),
  /** True if the reason is that the host's firewall tools or kernel have refused the network's rules. Otherwise left out. */
  rulesRefused: optional(boolean),
  /** True if the host can neither inspect nor change its networks, because that feature has failed. Otherwise left out. */
  featureFailed: optional(boolean),
  /** The host's containers on the network; null if they are not known. */
  containers: nullable(array(networkContainer)),
  ...findingFields,
});
export type NetworkHost = Parsed<typeof networkHost>;

/** Who may reach the running containers of one Compose service, or a plain container, under a policy. */
const networkPermission = looseObject({
  /** The server, as `PROJECT/SERVICE` or `/CONTAINER`. */
  server: string,
  containers: number,
  accepts: array(string),
});
export type NetworkPermission = Parsed<typeof networkPermission>;

/** A network with its state on every host. */
export const networkDetails = looseObject({
  ...networkFields,
  ...networkOptions,
  hosts: array(networkHost),
  services: optional(array(serviceEntry)),
  permissions: optional(array(networkPermission)),
  /** What a user should know about this network, one sentence or two each. */
  notices: array(string),
});
export type NetworkDetails = Parsed<typeof networkDetails>;

/**
 * The notice that containers on an internal network need `--dns`. Docker's embedded DNS server forwards no
 * query from an internal network, so the agent never sees it.
 */
export function internalDnsNotice(name: string, range: Cidr): string {
  return `Containers on the internal network ${name} resolve names on other hosts only with "--dns ${dnsAddressOf(range)}", or that address under "dns:" in Compose.`;
}
