/**
 * The document of `status --json`: each type with the parser that the command line reads it with, so that a field is
 * declared in one place. Fields and values are only ever added. A field that was added later is optional, because the
 * agent may be older than the command. Null means "not known" or "none".
 */
import {
  array,
  boolean,
  cidr,
  ip,
  nullable,
  number,
  oneOf,
  optional,
  type Parser,
  shape,
  string,
} from '../config/strict-json.ts';
import type { Cidr } from '../net/cidr.ts';
import type { Ip } from '../net/ip.ts';
import { PATH_STATES, type PathState } from '../path/path-selection.ts';

export interface NodeRef {
  readonly id: string;
  readonly name: string;
}
export const nodeRef: Parser<NodeRef> = shape<NodeRef>({ id: string, name: string });

export interface Problem {
  /** A stable code for scripts, in kebab-case. */
  readonly code: string;
  /** An `error` makes the host degraded, a `warning` is only shown. */
  readonly severity: 'error' | 'warning';
  /** A sentence that says what is wrong, and where. */
  readonly text: string;
  /** A sentence that tells the user what to do. */
  readonly fix: string;
}
const problem: Parser<Problem> = shape<Problem>({
  code: string,
  severity: oneOf('error', 'warning'),
  text: string,
  fix: string,
});

export interface NodeStatus extends NodeRef {
  readonly publicIp: Ip | null;
  readonly publicIpv6: Ip | null;
  readonly iface: string | null;
}
const nodeStatus: Parser<NodeStatus> = shape<NodeStatus>({
  id: string,
  name: string,
  publicIp: nullable(ip),
  publicIpv6: nullable(ip),
  iface: nullable(string),
});

export type RaftRole = 'leader' | 'follower' | 'candidate' | 'learner';

/** The status of this host's Raft replica. All fields are null while the replica does not run. */
export interface RaftStatus {
  readonly role: RaftRole | null;
  readonly term: number | null;
  readonly commitIndex: number | null;
  readonly appliedIndex: number | null;
  readonly leader: NodeRef | null;
  readonly voters: number | null;
  readonly learners: number | null;
  /** How many voters may fail while a majority remains. */
  readonly failureTolerance: number | null;
}
const raftStatus: Parser<RaftStatus> = shape<RaftStatus>({
  role: nullable(oneOf('leader', 'follower', 'candidate', 'learner')),
  term: nullable(number),
  commitIndex: nullable(number),
  appliedIndex: nullable(number),
  leader: nullable(nodeRef),
  voters: nullable(number),
  learners: nullable(number),
  failureTolerance: nullable(number),
});

/** The lease of this host. */
export interface LeaseStatus {
  readonly subnet: Cidr | null;
  readonly ipv6Subnet: Cidr | null;
  /** The MTU for containers. */
  readonly mtu: number;
  /** When the lease expires, by the clock of this host, ISO 8601. */
  readonly expiresAt: string | null;
}
const leaseStatus: Parser<LeaseStatus> = shape<LeaseStatus>({
  subnet: nullable(cidr),
  ipv6Subnet: nullable(cidr),
  mtu: number,
  expiresAt: nullable(string),
});

/** Numbers of routes to peers. */
export interface RouteCounts {
  readonly desired: number;
  readonly installed: number;
  /** Destinations without any route, ours or foreign. */
  readonly missing: number;
  /** Entries of the kernel that were restored since the agent started. */
  readonly repaired: number;
  /** Destinations for which a foreign route is used in place of ours. */
  readonly foreign: number;
}
const routeCounts: Parser<RouteCounts> = shape<RouteCounts>({
  desired: number,
  installed: number,
  missing: number,
  repaired: number,
  foreign: number,
});

/** One of the two paths to a peer, in use or not. */
export interface PathStatus {
  /** `impossible`: the configuration or the network rules this path out. `unknown`: no probe was answered yet. */
  readonly state: 'proven' | 'dead' | 'unknown' | 'impossible';
  readonly rttMs: number | null;
  /** The share of the latest probes that were lost, 0 to 1. */
  readonly loss: number | null;
  /** The longest packet that a probe has shown to pass. */
  readonly mtu: number | null;
  /** Why the path is not proven, or carries shorter packets than the links allow. */
  readonly reason: string | null;
}
const pathFields = {
  state: oneOf('proven', 'dead', 'unknown', 'impossible'),
  rttMs: nullable(number),
  loss: nullable(number),
  mtu: nullable(number),
  reason: nullable(string),
};
export const pathStatus: Parser<PathStatus> = shape<PathStatus>(pathFields);

/** The WireGuard tunnel to a peer, with the settings that `wg set` takes for that peer. */
export interface WireguardStatus extends PathStatus {
  /** The peer's public key; null until the peer has announced its key, and so is `endpoint`. */
  readonly publicKey: string | null;
  readonly endpoint: string | null;
  readonly allowedIps: readonly Cidr[];
}
export const wireguardStatus: Parser<WireguardStatus> = shape<WireguardStatus>({
  ...pathFields,
  publicKey: nullable(string),
  endpoint: nullable(string),
  allowedIps: array(cidr),
});

/** Another host. `rttMs`, `loss` and `mtu` are those of the path in use. */
export interface PeerStatus extends NodeRef {
  readonly publicIp: Ip | null;
  readonly publicIpv6?: Ip | null;
  readonly subnet: Cidr | null;
  readonly ipv6Subnet?: Cidr | null;
  readonly path: PathState;
  /** Since when the path has this state; ISO 8601. */
  readonly since: string | null;
  readonly rttMs: number | null;
  readonly loss: number | null;
  readonly mtu: number | null;
  /** Why the path has this state, if it is not the wanted one. */
  readonly reason: string | null;
  readonly direct?: PathStatus | null;
  readonly vxlan?: PathStatus | null;
  /** The WireGuard tunnel to the peer; left out in a network without encryption. */
  readonly wireguard?: WireguardStatus;
}
const peerStatus: Parser<PeerStatus> = shape<PeerStatus>({
  id: string,
  name: string,
  publicIp: nullable(ip),
  publicIpv6: optional(nullable(ip)),
  subnet: nullable(cidr),
  ipv6Subnet: optional(nullable(cidr)),
  path: oneOf(...PATH_STATES),
  since: nullable(string),
  rttMs: nullable(number),
  loss: nullable(number),
  mtu: nullable(number),
  reason: nullable(string),
  direct: optional(nullable(pathStatus)),
  vxlan: optional(nullable(pathStatus)),
  wireguard: optional(wireguardStatus),
});

/** The tunnel to a peer and the name of its protocol. */
export function tunnelStatus({ vxlan = null, wireguard }: Pick<PeerStatus, 'vxlan' | 'wireguard'>): {
  readonly protocol: 'vxlan' | 'wireguard';
  readonly path: PathStatus | null;
} {
  return wireguard ? { protocol: 'wireguard', path: wireguard } : { protocol: 'vxlan', path: vxlan };
}

/**
 * The health of the agent. `degraded`: something is wrong, but the data plane works. `no-quorum`: the cluster cannot be
 * changed from this host right now.
 */
export type Health = 'healthy' | 'degraded' | 'no-quorum';

export interface Status {
  readonly version: string;
  readonly health: Health;
  /** Whether firewall rules and subnet.env are in place, and routes were synchronised once. */
  readonly ready: boolean;
  readonly problems: readonly Problem[];
  readonly cluster: { readonly id: string | null };
  readonly node: NodeStatus;
  readonly raft: RaftStatus;
  readonly lease: LeaseStatus | null;
  readonly routes: RouteCounts;
  readonly peers: readonly PeerStatus[];
}
export const status: Parser<Status> = shape<Status>({
  version: string,
  health: oneOf('healthy', 'degraded', 'no-quorum'),
  ready: boolean,
  problems: array(problem),
  cluster: shape<Status['cluster']>({ id: nullable(string) }),
  node: nodeStatus,
  raft: raftStatus,
  lease: nullable(leaseStatus),
  routes: routeCounts,
  peers: array(peerStatus),
});
