/**
 * Routes a query to the agent of another host. Learners have no session with each other, so the leader passes on a
 * query from one learner to another. Only voters pass queries on, and only to learners, so no query can loop.
 */
import type { ReplicaId } from '../../../raft/index.ts';
import type { Replica } from '../../cluster/replica.ts';
import type { HostViewRequest, StatusRequest } from '../../cluster/rpc.ts';
import { deadline } from '../../lib/deadline.ts';
import { EXIT, TsflannelError, userError } from '../../lib/errors.ts';

/** The replica to send a query about `target` to: the target itself or the leader; null while there is no leader. */
export function firstHop({ id, raft }: Replica, target: ReplicaId): ReplicaId | null {
  const { voters } = raft.configuration;
  return voters.includes(id) || voters.includes(target) ? target : raft.leader;
}

export function mayPassOn({ id, raft }: Replica, target: ReplicaId): boolean {
  return raft.configuration.voters.includes(id) && raft.configuration.learners.includes(target);
}

/** Passes a query on to a learner. Throws TsflannelError with the learner's refusal, or if no response comes in time. */
export async function passOn(
  replica: Replica,
  learner: ReplicaId,
  question: StatusRequest | HostViewRequest,
  timeoutMs: number,
): Promise<object> {
  const answer = await replica.ask(learner, question, deadline(timeoutMs));
  if (answer?.kind === 'host-view') return answer.view;
  throw answer?.kind === 'refused' ? new TsflannelError(answer.refusal) : noAnswer();
}

export function noAnswer(): TsflannelError {
  const text = 'The requested host is not responding.';
  return new TsflannelError(
    userError('no-answer', EXIT.timeout, text, 'Check that it is up and that its agent is running.'),
  );
}
