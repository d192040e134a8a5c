/**
 * The replicated record of a member of the cluster. Members recognise each other by replica id and public key; name,
 * address and role may change.
 */
import { hash } from 'node:crypto';
import type { ReplicaId } from '../../../../raft/index.ts';
import { DNS_NAME_PATTERN, NAME_PATTERN, PORT_MAX } from '../../../config/limits.ts';
import {
  boolean,
  flag,
  integer,
  ip,
  nullable,
  type ObjectOf,
  object,
  oneOf,
  optional,
  type Parsed,
  type Parser,
  text,
} from '../../../lib/text/strict-json.ts';
import { clusterTime } from '../leases/lease.ts';
import { type NodeId, nodeId, toNodeId } from './node-id.ts';

export const replicaId = integer(1) as Parser<ReplicaId>;
export const port = integer(1, PORT_MAX);
export const dnsName = text(DNS_NAME_PATTERN);
/** A member's role. A `learner` may become a voter; a `bound-learner` is never promoted automatically. */
export const role = oneOf('voter', 'learner', 'bound-learner');
export type Role = Parsed<typeof role>;

/** The addresses at which a host is reached. */
export const LOCATION = {
  /** The address from which other members see the host connect, and by which `--peers` names it. */
  address: ip,
  port,
  /** The address on the host's interface, if it is not `address`. Hosts in different networks may have the same one. */
  localAddress: optional(ip),
  /** Set if `address` was observed, not configured: other hosts may share it, and it may change. */
  behindNat: flag,
  /** The name from `--dns-name`. Hosts without a leader resolve the voters' names. Needs feature level 8. */
  dnsName: optional(dnsName),
};
export type Location = ObjectOf<typeof LOCATION>;

/** The location in a record or command, without its other fields. */
export function locationOf({ address, port, localAddress, behindNat, dnsName }: Location): Location {
  const nat = { ...(localAddress && { localAddress }), ...(behindNat && { behindNat }) };
  return { address, port, ...nat, ...(dnsName && { dnsName }) };
}

/**
 * Whether two locations have the same address. If either is behind NAT, where hosts share an address, the local
 * addresses must match too.
 */
export function isAt(recorded: Location, location: Location): boolean {
  const isShared = recorded.behindNat || location.behindNat;
  return (
    recorded.address === location.address && (!isShared || recorded.localAddress === location.localAddress)
  );
}

/** The properties that a host announces when it joins. */
export const PROFILE = {
  nodeId,
  /** The public identity key; SPKI DER in base64. The node id is its digest. */
  publicKey: text(/^[A-Za-z0-9+/]{40,1024}={0,2}$/),
  name: text(NAME_PATTERN),
  ...LOCATION,
  /** Whether the host is to vote: true for `--voter`, false for `--learner` or a binding token, null if the cluster decides. */
  wantsVoter: nullable(boolean),
};
export const memberProfile = object(PROFILE);
export type MemberProfile = Parsed<typeof memberProfile>;

/** What the leader has found out about an ephemeral host. */
export const ephemeralRecord = object({
  /** Set if the host's kernel is known to reply to probes. Otherwise an unanswered probe proves nothing. */
  repliesToProbes: flag,
  /** The state's `leaderTime` since which no voter has reached the host; left out while the host is up. */
  goneSince: optional(integer(0)),
  /** Set if the host has vanished together with most others, so that age alone does not remove it. */
  inMassLoss: flag,
});
export type EphemeralRecord = Parsed<typeof ephemeralRecord>;

export const member = object({
  ...PROFILE,
  /** The id of the host's Raft replica. Each join assigns a new id, and no id is ever used twice. */
  replicaId,
  joinedAt: clusterTime,
  /** Set between `member drain` and `member resume`. Needs feature level 9. */
  drained: flag,
  /** Set from a join with an ephemeral token until `member promote`. Needs feature level 11. */
  ephemeral: optional(ephemeralRecord),
});
export type Member = Parsed<typeof member>;

/** True for an ephemeral host that the leader has found to be gone. */
export function isGone(host: Member | undefined): boolean {
  return host?.ephemeral?.goneSince !== undefined;
}

/** Computes the node id: the first 128 bits of SHA-256 of the identity key in SPKI DER. */
export function nodeIdOf(publicKey: string): NodeId {
  const digest = hash('sha256', Buffer.from(publicKey, 'base64'));
  return toNodeId(digest.slice(0, 32));
}
