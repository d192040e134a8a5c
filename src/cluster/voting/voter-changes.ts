/** The leader's next change of the Raft configuration: the voter policy, applied to what this leader has observed. */
import {
  type Membership,
  PeerHealth,
  type RaftStatus,
  type ReplicaId,
  type Term,
} from '../../../raft/index.ts';
import { LEARNER_TIMEOUT_MS } from '../../config/limits.ts';
import { type Log, reportTo } from '../../lib/log.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { Member } from '../state/members/member.ts';
import type { NodeId } from '../state/members/node-id.ts';
import { candidatesOf, desiredConfiguration } from '../state/members/voters.ts';
import type { ClusterState } from '../state/state.ts';
import type { Blocked } from './connectivity.ts';
import { isMajority } from './quorum-guard.ts';
import { VoterChecks, type VoterChecksOptions } from './voter-checks.ts';

/** A voter that has not responded for this long is taken to be down, even if its session still looks open. */
const ACTIVE_MS = 3_000;

export interface ObservingReplica {
  readonly state: ClusterState | null;
  nameOf(replica: ReplicaId): string;
}

export class VoterChanges {
  /** Called when `next` may have a new result for a reason other than a change of the replica. */
  onEvidence: () => void = () => undefined;
  readonly #replica: ObservingReplica;
  readonly #attempt: VoterChecksOptions['attempt'];
  readonly #log: Log;
  readonly #health = new PeerHealth({ activeMs: LEARNER_TIMEOUT_MS });
  #current: { readonly term: Term; readonly checks: VoterChecks } | null = null;

  constructor(replica: ObservingReplica, attempt: VoterChecksOptions['attempt'], log: Log) {
    this.#attempt = attempt;
    this.#replica = replica;
    this.#log = log;
  }

  /** The learners and voters that other voters cannot connect to, as found in this term. */
  blocked(term: Term): Blocked {
    if (this.#current?.term !== term) return new Map();
    const { blockedVoters, blockedLearners } = this.#current.checks;
    return new Map([...blockedVoters, ...blockedLearners]);
  }

  /** Has a learner checked again without a pause, because its address or its requested role has changed. */
  recheck(nodeId: NodeId): void {
    const learner = this.#replica.state?.members.get(nodeId)?.replicaId;
    this.#current?.checks.forgetLearners((id) => id === learner);
  }

  /** The next configuration for these members; null if there is nothing to change now. Starts the checks that are due. */
  next(raft: RaftStatus, members: readonly Member[], peers: readonly Ip[]): Membership | null {
    const { id, configuration: current } = raft;
    const checks = this.#checksOf(raft.term);
    const nowMs = performance.now();
    const observed = this.#health.observe(raft, nowMs);
    const replaceable = checks.replaceableVoters.filter((voter) => voter !== id);
    const health = { ...observed, dead: new Set([...observed.dead, ...replaceable]) };
    const input = { members, peers, current, health };

    const learners = new Set(current.learners);
    const demoted = members.filter((one) => one.wantsVoter === false).map((one) => one.replicaId);
    checks.forgetLearners((learner) => !learners.has(learner));
    const isActive = (voter: ReplicaId): boolean =>
      nowMs - (raft.progress.get(voter)?.lastActive ?? Number.NEGATIVE_INFINITY) < ACTIVE_MS;
    checks.reviewVoters(current.voters.filter((voter) => voter === id || isActive(voter)));
    checks.reviewCandidates(
      current.voters.filter((voter) => !demoted.includes(voter)),
      candidatesOf(input).map(({ replicaId, wantsVoter }) => ({
        id: replicaId,
        isRequested: wantsVoter === true,
      })),
    );

    const target = desiredConfiguration({ ...input, blocked: new Set(checks.blockedLearners.keys()) });
    if (target === null) return null;
    if (!isMajority(target.voters, (voter) => voter === id || isActive(voter))) {
      // Demotions wait while they would cost the quorum. Hosts are still added and removed.
      const undecided = members.map((member) => ({ ...member, wantsVoter: null }));
      return desiredConfiguration({ ...input, members: undecided, blocked: learners });
    }
    const staying = target.voters.filter((voter) => !learners.has(voter));
    const added = target.voters.filter((voter) => learners.has(voter));
    // While a promotion is being checked, hosts are still added and removed.
    return checks.permits(staying, added) ? target : desiredConfiguration({ ...input, blocked: learners });
  }

  #checksOf(term: Term): VoterChecks {
    if (this.#current?.term === term) return this.#current.checks;
    const replica = this.#replica;
    const checks = new VoterChecks({
      attempt: this.#attempt,
      onResult: () => this.onEvidence(),
      onBlocked: (host, from) =>
        this.#log.info(
          'host-cannot-vote',
          'A host is unfit to vote because other hosts cannot connect to it.',
          {
            host: replica.nameOf(host),
            from: from.map((witness) => replica.nameOf(witness)),
          },
        ),
      onError: reportTo(this.#log, 'voter-check-failed', 'Cannot check whether hosts accept connections.'),
    });
    this.#current = { term, checks };
    return checks;
  }
}
