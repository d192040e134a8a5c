/**
 * Decides whose word counts, for all that another host says apart from its requests (rpc-server.ts has those). Pure.
 *
 * - A voter is a host that the log lists as one, or that proves the CA key to a host that has missed its promotion.
 * - A learner only responds, and speaks for itself. What it says about this host is reported under its name.
 * - An only voter has no other witness, so it also obeys a learner that may become a voter. A bound learner never stops it.
 *
 * The Raft core adds two rules of its own: a non-voter cannot disturb a live leader, and raises a term only by bounded steps.
 */
import {
  type Configuration,
  LEARNER_TERM_STEP_MAX,
  type Message,
  type RaftSummary,
  type Refusal,
  type ReplicaId,
} from '../../../raft/index.ts';
import type { NodeId } from '../state/members/node-id.ts';
import { type ClusterState, isRetired, memberByReplica } from '../state/state.ts';

/** What a host knows of the members' roles. */
export interface Roles {
  readonly self: ReplicaId;
  readonly configuration: Configuration;
  /** The leader that this host follows. It still commits its own demotion, after the configuration has dropped it. */
  readonly leader: ReplicaId | null;
  /** The voters in cluster.json. */
  readonly known: readonly ReplicaId[];
  /** The hosts that have proved the CA key. */
  readonly proven: readonly ReplicaId[];
  readonly state: ClusterState | null;
}

/** A peer's replica id; undefined for a host of this cluster that has no member record here. */
export type Speaker = ReplicaId | undefined;

export function countsAsVoter({ self, configuration, leader, known, proven }: Roles, peer: Speaker): boolean {
  if (peer === undefined) return false;
  const { voters, outgoing, learners } = configuration;
  if (peer === leader || voters.includes(peer) || outgoing.includes(peer) || proven.includes(peer))
    return true;
  // A new host that replays the log passes through configurations in which today's voters are learners.
  const hasArrived = voters.includes(self) || outgoing.includes(self) || learners.includes(self);
  return !hasArrived && known.includes(peer);
}

function isOnlyVoter({ self, configuration: { voters, outgoing }, known }: Roles): boolean {
  const all = voters.length === 0 ? known : [...voters, ...outgoing];
  return all.length > 0 && all.every((voter) => voter === self);
}

function mayBecomeVoter({ configuration, state }: Roles, peer: Speaker): boolean {
  if (state === null) return false;
  // A host that this one has no trace of has joined in the history that this one has lost.
  if (peer === undefined) return true;
  const member = memberByReplica(state, peer);
  if (member !== undefined) return member.wantsVoter !== false;
  // A session outlasts its host's removal for a moment, and the record of a listed learner may not be applied yet.
  return !isRetired(state, peer) && !configuration.learners.includes(peer);
}

/** Who may make a statement. */
const SPEAKERS = {
  /** Containers keep their addresses only as long as a source confirms them, so a proof that may lapse is not enough. */
  'listed voters': ({ configuration }: Roles, peer: Speaker): boolean =>
    peer !== undefined && configuration.voters.includes(peer),
  'voters, or the successors of an only voter': (roles: Roles, peer: Speaker): boolean =>
    countsAsVoter(roles, peer) || (isOnlyVoter(roles) && mayBecomeVoter(roles, peer)),
  'voters, or any learner of an only voter': (roles: Roles, peer: Speaker): boolean =>
    countsAsVoter(roles, peer) || isOnlyVoter(roles),
} as const;

/**
 * What a host can say about others, in a refusal, a response or a comparison of histories. These count from any member:
 *
 * - Where a member or the leader is. That is a hint, which the host there must confirm with its key.
 * - That its own data directory was rolled back or is damaged. That only changes advice.
 * - Its own feature level. A low one blocks new features, with an error that names the host.
 * - What the contact that a user gives to `join` says of a recovery or an expiry. It only makes `join` try the user's token.
 */
const STATEMENTS = {
  /** "I have seen a later state of your disk", or "you have joined again since". */
  rollback: 'voters, or the successors of an only voter',
  /** "You are not a member." */
  removal: 'voters, or the successors of an only voter',
  /** "You are running on another machine too." */
  copy: 'voters, or the successors of an only voter',
  /** "I have committed other changes than you." */
  history: 'voters, or the successors of an only voter',
  /** "The cluster was recovered without you." */
  'newer-epoch': 'voters, or the successors of an only voter',
  /** "I see you at this address", which becomes the public address, or selects the interface. */
  'own-address': 'voters, or any learner of an only voter',
  /** "These are the containers of other hosts." */
  'relayed-lists': 'listed voters',
} as const satisfies Record<string, keyof typeof SPEAKERS>;

export type Statement = keyof typeof STATEMENTS;

export function counts(statement: Statement, roles: Roles, peer: Speaker): boolean {
  return SPEAKERS[STATEMENTS[statement]](roles, peer);
}

/** The same rule from the speaker's side: whether a voter acts on what this host says about it. */
export function ownClaimCounts(
  own: { readonly isLearner: boolean; readonly isBound: boolean },
  voter: { readonly isOnlyVoter: boolean },
): boolean {
  return !own.isLearner || (voter.isOnlyVoter && !own.isBound);
}

/** The roles according to the log alone. */
export function listedRoles(self: ReplicaId, configuration: Configuration): Roles {
  return { self, configuration, leader: null, known: [], proven: [], state: null };
}

/** What the refusal of a session says; null if it has no effect. */
export const REFUSALS = {
  identity: 'removal',
  'rolled-back': 'rollback',
  context: null,
} as const satisfies Record<Refusal['reason'], Statement | null>;

/** The part that the sender of a Raft message plays. */
export const MESSAGES = {
  'append-request': 'leader',
  'heartbeat-request': 'leader',
  'snapshot-chunk': 'leader',
  'timeout-now': 'leader',
  'pre-vote-request': 'candidate',
  'vote-request': 'candidate',
  'pre-vote-response': 'responder',
  'vote-response': 'responder',
  'append-accepted': 'responder',
  'append-rejected': 'responder',
  'heartbeat-response': 'responder',
  'snapshot-received': 'responder',
} as const satisfies Record<Message['kind'], 'leader' | 'candidate' | 'responder'>;

/** `in-turn` accepts the message only if the known voters have had their chance to elect each other (vote-turns.ts). */
export type Verdict = 'accept' | 'in-turn' | 'ignore';

/**
 * The verdict on a Raft message from a host that is not known to be a voter. Versions up to 0.9.0 prove the CA key only
 * once they lead, so such a host may get a vote, which writes no entry.
 */
export function verdictOnLearner(
  message: Message,
  { leader, last }: Pick<RaftSummary, 'leader' | 'last'>,
): Verdict {
  switch (MESSAGES[message.kind]) {
    case 'responder':
      return 'accept'; // quorums count only voters
    case 'leader':
      return 'ignore';
    case 'candidate':
      // Beyond that step, no leader would catch up with this host's term.
      if (leader !== null || message.term > last.term + LEARNER_TERM_STEP_MAX) return 'ignore';
      return message.kind === 'pre-vote-request' ? 'accept' : 'in-turn';
  }
}

/** What the leader has observed at an address that a host claims. */
export interface AddressEvidence {
  /** True if the cluster has seen the claimant connect from there. */
  readonly connectsFromThere: boolean;
  /** The hosts whose keys respond there, at the port of the claimant and at that of the address's present holder. */
  readonly atClaimantPort: NodeId | null;
  readonly atHolderPort: NodeId | null;
}

/** Whether a host gets an address that another has on record. Its own word is not enough, or it could cut off any host. */
export function provesAddress(claimant: NodeId, holder: NodeId, evidence: AddressEvidence): boolean {
  const isThere = evidence.connectsFromThere || evidence.atClaimantPort === claimant;
  return isThere && evidence.atHolderPort !== holder;
}
