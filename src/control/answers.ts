/**
 * What an agent answers over the control socket, which is also what `--json` prints: each type with the parser that the
 * command line reads it with. Fields and values are only ever added. A field that was added later is optional, because the
 * agent may be older than the command. Null means "not known" or "none". The document of `status` is in observe/status.ts.
 */
import type { ConfigDifference } from '../config/network-config.ts';
import {
  array,
  boolean,
  nullable,
  number,
  oneOf,
  optional,
  type Parser,
  shape,
  string,
} from '../config/strict-json.ts';
import { type WhyFacts, whyFacts } from '../diagnose/why-facts.ts';
import { type Conclusion, conclusion } from '../diagnose/why-judge.ts';
import { type NodeRef, nodeRef, type Status, status } from '../observe/status.ts';
import { PATH_STATES, type PathState } from '../path/path-selection.ts';

/** An answer from the state of this host, which needs no quorum. */
export interface LocalRead<T> {
  readonly data: T;
  /** Milliseconds since this host's state was last known to be the leader's; 0 while it is. */
  readonly staleMs: number;
}
export function localRead<T>(data: Parser<T>): Parser<LocalRead<T>> {
  return shape<LocalRead<T>>({ data, staleMs: number });
}

/** Any JSON object, such as a network configuration. */
const anyObject: Parser<object> = shape<object>({});

export type MemberRole = 'voter' | 'learner';
export const memberRole: Parser<MemberRole> = oneOf('voter', 'learner');

export interface Member extends NodeRef {
  readonly publicIp: string | null;
  readonly publicIpv6?: string | null;
  /** The port of the member's agent, UDP and TCP. */
  readonly port?: number;
  readonly role: MemberRole;
  readonly leader: boolean;
  readonly lastContactMs: number | null;
  readonly matchIndex: number | null;
}
const memberFields = {
  id: string,
  name: string,
  publicIp: nullable(string),
  publicIpv6: optional(nullable(string)),
  port: optional(number),
  role: memberRole,
  leader: boolean,
  lastContactMs: nullable(number),
  matchIndex: nullable(number),
};
export const member: Parser<Member> = shape<Member>(memberFields);

/** The status that another host reports. `reason` says why there is no status. */
export interface HostAnswer {
  readonly status: Status | null;
  /** Why there is no status. `silent`: the host does not answer. `old`: its version does not know the question. */
  readonly reason: 'silent' | 'old' | null;
}
const hostAnswerFields = { status: nullable(status), reason: nullable(oneOf('silent', 'old')) };
export const hostAnswer: Parser<HostAnswer> = shape<HostAnswer>(hostAnswerFields);

/** The whole network: every host with its own view of itself and of its paths to the others. */
export interface NetworkStatus {
  readonly cluster: Status['cluster'];
  readonly hosts: readonly (Member & HostAnswer)[];
}
export const networkStatus: Parser<NetworkStatus> = shape<NetworkStatus>({
  cluster: shape<Status['cluster']>({ id: nullable(string) }),
  hosts: array(shape<Member & HostAnswer>({ ...memberFields, ...hostAnswerFields })),
});

/** The state of a subnet. `reserved`: no host holds the subnet, but one has it reserved. */
export type LeaseState = 'active' | 'absent' | 'draining' | 'reserved';
const leaseState: Parser<LeaseState> = oneOf('active', 'absent', 'draining', 'reserved');

export interface LeaseEntry {
  readonly subnet: string | null;
  readonly ipv6Subnet: string | null;
  readonly nodeId: string;
  readonly nodeName: string;
  readonly publicIp: string | null;
  readonly publicIpv6?: string | null;
  readonly backendType: string;
  readonly backendData: object | null;
  readonly backendV6Data?: object | null;
  readonly expiresAt: string | null;
  readonly reserved: boolean;
  readonly state: LeaseState;
}
export const leaseEntry: Parser<LeaseEntry> = shape<LeaseEntry>({
  subnet: nullable(string),
  ipv6Subnet: nullable(string),
  nodeId: string,
  nodeName: string,
  publicIp: nullable(string),
  publicIpv6: optional(nullable(string)),
  backendType: string,
  backendData: nullable(anyObject),
  backendV6Data: optional(nullable(anyObject)),
  expiresAt: nullable(string),
  reserved: boolean,
  state: leaseState,
});

/** A container that is known by name, or a host. */
export interface NameEntry {
  /** The full name: `web.host-b.tsflannel.internal`. */
  readonly name: string;
  /** The names that resolve to this entry on every host, its own first; other entries may share them. */
  readonly names: readonly string[];
  readonly kind: 'container' | 'host';
  readonly nodeName: string;
  readonly addresses: readonly string[];
}
export const nameEntry: Parser<NameEntry> = shape<NameEntry>({
  name: string,
  names: array(string),
  kind: oneOf('container', 'host'),
  nodeName: string,
  addresses: array(string),
});

export interface RouteEntry {
  readonly dst: string;
  readonly via: string | null;
  readonly dev: string | null;
  readonly state: 'installed' | 'missing' | 'foreign' | 'stale';
  /** The owner of the installed route: `tsflannel`, or the name of the route's protocol. */
  readonly owner: string | null;
  /** The name of the host that holds the subnet. */
  readonly peer: string | null;
}
export const routeEntry: Parser<RouteEntry> = shape<RouteEntry>({
  dst: string,
  via: nullable(string),
  dev: nullable(string),
  state: oneOf('installed', 'missing', 'foreign', 'stale'),
  owner: nullable(string),
  peer: nullable(string),
});

export interface ConfigRevision {
  readonly revision: number;
  /** The normalised network configuration with flannel's key names. */
  readonly config: object;
}
export const configRevision: Parser<ConfigRevision> = shape<ConfigRevision>({
  revision: number,
  config: anyObject,
});

const scalar: Parser<string | number | boolean> = (value) =>
  typeof value === 'boolean' || typeof value === 'number' ? value : string(value);
const configDifference: Parser<ConfigDifference> = shape<ConfigDifference>({
  key: string,
  from: nullable(scalar),
  to: nullable(scalar),
});

export interface ChangedConfig {
  readonly revision: number;
  /** The keys that changed; empty if the configuration was the same before. */
  readonly changes: readonly ConfigDifference[];
  /** Hosts that get another subnet, with those that they had. */
  readonly moved: readonly { readonly node: NodeRef; readonly subnets: readonly string[] }[];
}
export const changedConfig: Parser<ChangedConfig> = shape<ChangedConfig>({
  revision: number,
  changes: array(configDifference),
  moved: array(shape<ChangedConfig['moved'][number]>({ node: nodeRef, subnets: array(string) })),
});

export interface ConfigHistoryEntry extends ConfigRevision {
  /** When the change was made, by this host's clock. */
  readonly at: string;
  /** The host that made the change; null if the history begins with it. */
  readonly by: NodeRef | null;
  /** The changes from the revision before; empty for the oldest revision that is kept. */
  readonly changes: readonly ConfigDifference[];
}
export const configHistoryEntry: Parser<ConfigHistoryEntry> = shape<ConfigHistoryEntry>({
  revision: number,
  at: string,
  by: nullable(nodeRef),
  changes: array(configDifference),
  config: anyObject,
});

export interface ReservedLease {
  readonly subnet: string;
  readonly node: NodeRef;
  /** The subnet that the host has now, and keeps; null if it has none. */
  readonly holds: string | null;
}
export const reservedLease: Parser<ReservedLease> = shape<ReservedLease>({
  subnet: string,
  node: nodeRef,
  holds: nullable(string),
});

export interface ReleasedLease {
  readonly subnet: string;
  /** The host that held the subnet, or had it reserved. */
  readonly node: NodeRef;
  /** Whether a reservation was removed. */
  readonly reservation: boolean;
  /** The state of the lease that was removed; null if there was none. */
  readonly lease: LeaseState | null;
  /** The host that still uses the subnet; null if none does. */
  readonly keptBy: NodeRef | null;
}
export const releasedLease: Parser<ReleasedLease> = shape<ReleasedLease>({
  subnet: string,
  node: nodeRef,
  reservation: boolean,
  lease: nullable(leaseState),
  keptBy: nullable(nodeRef),
});

/** The time for which one host held a subnet. */
export interface TenureEntry {
  readonly subnet: string;
  readonly nodeId: string;
  readonly nodeName: string;
  /** When the host got the subnet, by this host's clock; null if that was before the history begins. */
  readonly from: string | null;
  /** When the host's tenure ended; null if it still holds the subnet. */
  readonly until: string | null;
}
export const tenureEntry: Parser<TenureEntry> = shape<TenureEntry>({
  subnet: string,
  nodeId: string,
  nodeName: string,
  from: nullable(string),
  until: nullable(string),
});

export interface TokenEntry {
  readonly id: string;
  readonly role: MemberRole;
  readonly expiresAt: string;
  /** How many hosts may still join with the token; null for any number. */
  readonly usesLeft: number | null;
}
const tokenFields = { id: string, role: memberRole, expiresAt: string, usesLeft: nullable(number) };
export const tokenEntry: Parser<TokenEntry> = shape<TokenEntry>(tokenFields);

export interface CreatedToken extends TokenEntry {
  /** The token with its secret, which is never shown again. */
  readonly token: string;
  readonly joinCommand: string;
}
export const createdToken: Parser<CreatedToken> = shape<CreatedToken>({
  ...tokenFields,
  token: string,
  joinCommand: string,
});

/** The replicated state, with the term and voters of this host's replica. */
export interface SavedState {
  readonly nodeId: string;
  readonly term: number;
  readonly voters: readonly number[];
  /** The state as in snapshots of the state machine. */
  readonly state: object;
}
export const savedState: Parser<SavedState> = shape<SavedState>({
  nodeId: string,
  term: number,
  voters: array(number),
  state: anyObject,
});

export interface RoleChange {
  readonly node: NodeRef;
  /** The role that the host has now. */
  readonly role: MemberRole;
  /** What has to happen before the change takes effect, as a sentence; null if nothing has. */
  readonly pending: string | null;
}
export const roleChange: Parser<RoleChange> = shape<RoleChange>({
  node: nodeRef,
  role: memberRole,
  pending: nullable(string),
});

export interface RemovedMember {
  readonly node: NodeRef;
  /** The subnet that the host held. */
  readonly subnet: string | null;
  /** Whether the lease was given back. If not, it stays and its state is `absent`. */
  readonly released: boolean;
}
export const removedMember: Parser<RemovedMember> = shape<RemovedMember>({
  node: nodeRef,
  subnet: nullable(string),
  released: boolean,
});

export interface NewLeader {
  readonly leader: NodeRef;
}
export const newLeader: Parser<NewLeader> = shape<NewLeader>({ leader: nodeRef });

export interface Left {
  readonly node: NodeRef;
  /** The subnet that was given back. */
  readonly subnet: string | null;
}
export const left: Parser<Left> = shape<Left>({ node: nodeRef, subnet: nullable(string) });

export interface VersionAnswer {
  readonly version: string;
  readonly pid: number;
}
export const versionAnswer: Parser<VersionAnswer> = shape<VersionAnswer>({ version: string, pid: number });

export interface WhyAnswer {
  readonly facts: WhyFacts;
  readonly conclusion: Conclusion;
  /** The full name of the container or host that has the address; null if it is not known. */
  readonly name?: string | null;
}
export const whyAnswer: Parser<WhyAnswer> = shape<WhyAnswer>({
  facts: whyFacts,
  conclusion,
  name: optional(nullable(string)),
});

/** The result of a ping from the base address of this host's lease. */
export interface PingAnswer {
  readonly ip: string;
  /** The full name of the container or host that has the address; null if it is not known. */
  readonly name?: string | null;
  /** The host whose lease has the address. */
  readonly node: NodeRef;
  readonly source: string;
  /** The outcome of the ping. `unsent`: no route leads there, or the packet is too long for the link. */
  readonly result: 'answered' | 'silent' | 'unsent';
  readonly rttMs: number | null;
  /** The path that was selected when the ping ended. */
  readonly path: PathState | 'local';
  readonly mtu: number | null;
}
export const pingAnswer: Parser<PingAnswer> = shape<PingAnswer>({
  ip: string,
  name: optional(nullable(string)),
  node: nodeRef,
  source: string,
  result: oneOf('answered', 'silent', 'unsent'),
  rttMs: nullable(number),
  path: oneOf(...PATH_STATES, 'local'),
  mtu: nullable(number),
});
