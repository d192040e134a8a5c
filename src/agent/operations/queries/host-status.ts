/**
 * The status of any host of the cluster, as that host sees itself: asks another host's agent, and answers such
 * queries. The answer of another host is validated, and its control characters are removed, because a terminal would
 * obey them.
 */

import type { HostAnswer } from '../../../api/answers.ts';
import { PATH_KINDS } from '../../../api/path-kinds.ts';
import { relayInUse } from '../../../api/relayed.ts';
import type { PeerStatus } from '../../../api/status.ts';
import { type Status, status } from '../../../api/status.ts';
import { notResponding } from '../../../cluster/forwarding.ts';
import type { StatusRequest } from '../../../cluster/rpc.ts';
import { deadline } from '../../../lib/deadline.ts';
import { TsflannelError } from '../../../lib/errors.ts';
import { accepts } from '../../../lib/strict-json.ts';
import type { RunningAgent } from '../operation.ts';
import { examinedStatus } from '../reports/status.ts';
import { askMember, mayPassOn, passOn } from './ask-member.ts';

/**
 * The timeout for another host's status. A host that is up answers within milliseconds, and a host that is down must
 * not delay the view of the others.
 */
const ASK_MS = 2_000;

export async function hostStatus(agent: RunningAgent, id: string, signal: AbortSignal): Promise<HostAnswer> {
  const { replica, nodeId } = agent;
  if (id === nodeId) return { status: await ownStatus(agent), reason: null };
  const member = [...(replica?.state?.members.values() ?? [])].find((one) => one.nodeId === id);
  if (replica === null || member === undefined) return { status: null, reason: 'silent' };
  const request: StatusRequest = { method: 'status', of: member.replicaId };
  const answer = await askMember(replica, member.replicaId, request, deadline(ASK_MS, signal));
  const isOld = answer?.kind === 'refused' && answer.refusal.code === 'not-understood';
  const view = answer?.kind === 'host-view' ? withoutControls(answer.view) : null;
  return accepts(status, view)
    ? { status: view, reason: null }
    : { status: null, reason: isOld ? 'old' : 'silent' };
}

/**
 * Answers a member that asks for the status of this host, or of a learner that the member has no session with. Throws
 * TsflannelError.
 */
export async function answerStatus(agent: RunningAgent, request: StatusRequest): Promise<object> {
  const { replica } = agent;
  if (replica === null || request.of === replica.id) return await ownStatus(agent);
  if (!mayPassOn(replica, request.of)) throw new TsflannelError(notResponding());
  return await passOn(replica, request.of, request, ASK_MS);
}

/** This host's status, without the details of each path, which `tsflannel paths` shows on the host itself. */
async function ownStatus(agent: RunningAgent): Promise<Status> {
  const { peers, ...own } = await examinedStatus(agent);
  return { ...own, peers: peers.map(withoutPaths) };
}

function withoutPaths({ ...peer }: PeerStatus): PeerStatus {
  // The tunnel to a relayed peer stays, because it names the relay.
  const kept = relayInUse(peer) === null ? null : peer.path;
  for (const kind of PATH_KINDS) if (kind !== kept) Reflect.deleteProperty(peer, kind);
  return peer;
}

/** Matches control characters in JSON text, escaped or not. */
const CONTROL = /\\[bfnrtu]|[\u007f-\u009f]/;

/**
 * Removes control characters from a response. To save time, one without any is returned as it is: hundreds of hosts
 * may answer at once.
 */
export function withoutControls(view: object): unknown {
  const text = JSON.stringify(view);
  if (!CONTROL.test(text)) return view;
  return JSON.parse(text, (_, value: unknown) =>
    typeof value === 'string' ? value.replace(/\p{Cc}/gu, ' ') : value,
  );
}
