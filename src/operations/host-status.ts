/**
 * The status of any host of the cluster as that host sees itself: this agent asks the other one, and answers when it is
 * asked. What comes from another host is checked, and control characters are taken out, because a terminal obeys them.
 */
import type { StatusRequest } from '../cluster/rpc.ts';
import { accepts } from '../config/strict-json.ts';
import type { HostAnswer } from '../control/answers.ts';
import { deadline } from '../deadline.ts';
import { EXIT, type Refusal, refuse, TsflannelError } from '../errors.ts';
import { buildStatus } from '../observe/health.ts';
import { type Status, status } from '../observe/status.ts';
import { type FactSources, gatherFacts } from './gather-facts.ts';

/**
 * The timeout for another host's status. A host that is up answers within milliseconds. One that is not must not hold up
 * the view of the others.
 */
const ASK_MS = 2_000;

export async function hostStatus(sources: FactSources, id: string, signal: AbortSignal): Promise<HostAnswer> {
  const { replica, nodeId } = sources;
  if (id === nodeId) return { status: ownStatus(sources), reason: null };
  const member = [...(replica?.state?.members.values() ?? [])].find((one) => one.nodeId === id);
  if (replica === null || member === undefined) return { status: null, reason: 'silent' };
  const { configuration, leader } = replica.raft;
  // Learners have no session with each other, so the leader passes the question on.
  const areConnected = [replica.id, member.replicaId].some((one) => configuration.voters.includes(one));
  const asked = areConnected ? member.replicaId : leader;
  if (asked === null) return { status: null, reason: 'silent' };
  const request: StatusRequest = { method: 'status', of: member.replicaId };
  const answer = await replica.ask(asked, request, deadline(ASK_MS, signal));
  const isOld = answer?.kind === 'refused' && answer.refusal.code === 'not-understood';
  const view = answer?.kind === 'host-view' ? plain(answer.view) : null;
  return accepts(status, view)
    ? { status: view, reason: null }
    : { status: null, reason: isOld ? 'old' : 'silent' };
}

/** Answers a member that asks for this host, or for a learner that it has no session with. Throws TsflannelError. */
export async function answerStatus(sources: FactSources, request: StatusRequest): Promise<object> {
  const { replica } = sources;
  if (replica === null || request.of === replica.id) return ownStatus(sources);
  const { voters, learners } = replica.raft.configuration;
  // Only voters pass a question on, and only to learners, so none goes in circles.
  if (!voters.includes(replica.id) || !learners.includes(request.of)) throw new TsflannelError(noAnswer());
  const answer = await replica.ask(request.of, request, deadline(ASK_MS));
  if (answer?.kind === 'host-view') return answer.view;
  throw new TsflannelError(answer?.kind === 'refused' ? answer.refusal : noAnswer());
}

/** This host's status, without the details of each path, which `tsflannel paths` shows on the host itself. */
function ownStatus(sources: FactSources): Status {
  const { peers, ...own } = buildStatus(gatherFacts(sources));
  return { ...own, peers: peers.map(({ direct: _, vxlan: __, wireguard: ___, ...peer }) => peer) };
}

/** Matches control characters in JSON text, escaped or not. */
const CONTROL = /\\[bfnrtu]|[\u007f-\u009f]/;

/** Removes control characters from a status. Rewrites text only if it has some: hundreds of hosts may answer at once. */
function plain(view: object): unknown {
  const text = JSON.stringify(view);
  if (!CONTROL.test(text)) return view;
  return JSON.parse(text, (_, value: unknown) =>
    typeof value === 'string' ? value.replace(/\p{Cc}/gu, ' ') : value,
  );
}

function noAnswer(): Refusal {
  const text = 'The host that was asked for does not answer.';
  return refuse('no-answer', EXIT.timeout, text, 'See that it is up and its agent runs.');
}
