/** Asks a connected member whether its version may run beside this one. */
import type { ReplicaId } from '../../../raft/index.ts';
import { isUnsupported } from '../../api/versions.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { unlessMalformed } from '../../lib/text/strict-json.ts';
import { HOST_QUERIES } from './queries/registry.ts';
import type { RpcClient } from './rpc.ts';

/** Whether a member's version is too old to run beside this one; null if the member has not responded. */
export async function isTooOld(
  client: RpcClient,
  member: ReplicaId,
  signal: AbortSignal,
): Promise<boolean | null> {
  const { response: parse, timeoutMs } = HOST_QUERIES.version;
  const response = await client.ask(member, { method: 'version' }, deadline(timeoutMs, signal));
  if (response?.kind === 'refused' && response.refusal.code === 'not-understood') return true;
  const view = response?.kind === 'host-view' ? unlessMalformed(() => parse(response.view)) : undefined;
  return view === undefined ? null : isUnsupported(view.version);
}
