/**
 * The request by which a host asks for another replica's status, to work out a recovery plan, and its response. On the
 * wire, both are called `standing`.
 */
import { NAME_PATTERN } from '../../config/limits.ts';
import {
  boolean,
  flag,
  integer,
  list,
  oneOf,
  openObject,
  optional,
  type Parsed,
  text,
} from '../../lib/text/strict-json.ts';
import { replicaId, role } from '../state/members/member.ts';
import { nodeId } from '../state/members/node-id.ts';

/**
 * The most hosts in one list of a status. That is more than the voters of any cluster, also during a change.
 */
export const STATUS_HOSTS_MAX = 64;

const name = text(NAME_PATTERN);

/**
 * What the sender says of its own data directory. `witness` is the host that has detected a rollback, by having seen a
 * later state.
 */
const fault = openObject({
  kind: oneOf('rolled-back', 'damaged', 'missed-recovery'),
  epoch: integer(1),
  witness: optional(nodeId),
  /** The voters that the sender had itself found to be rolled back, before it stopped. */
  unfit: optional(list(nodeId, STATUS_HOSTS_MAX)),
});
export type Fault = Parsed<typeof fault>;

export const REPLICA_STATUS_REQUEST = { replica: replicaId, fault: optional(fault) };

/**
 * What the responder knows of the sender. `running`: the sender's agent is connected from another machine.
 * `unknown`: there is no trace of the sender.
 */
const senderStatus = oneOf('member', 'running', 'removed', 'unknown');
export type SenderStatus = Parsed<typeof senderStatus>;

const replicaStatus = openObject({
  name,
  role,
  hasQuorum: boolean,
  lastTerm: integer(0),
  lastIndex: integer(0),
  voters: list(openObject({ id: nodeId, name }), STATUS_HOSTS_MAX),
  /** The voters that are known to be rolled back or damaged. */
  unfit: list(nodeId, STATUS_HOSTS_MAX),
});
export type ReplicaStatus = Parsed<typeof replicaStatus>;

export const REPLICA_STATUS_RESPONSE = {
  sender: senderStatus,
  /** The responder's status. Only a sender that is a member or has a lease gets it. */
  standing: optional(replicaStatus),
  /** Set if a leader has contradicted the responder's committed entries. */
  hasDiverged: flag,
};
