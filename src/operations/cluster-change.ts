/** Changes of the replicated state that a person asks for: the state that they are decided on, and their proposal. */
import type { Replica } from '../cluster/replica.ts';
import type { Call } from '../control/protocol.ts';
import { type Refusal, TsflannelError } from '../errors.ts';
import type { Proposal } from '../state/command.ts';
import type { CommandResult, CommandResultKind } from '../state/command-result.ts';
import { toNodeId } from '../state/lease.ts';
import type { ClusterState } from '../state/state.ts';

/** The state with every write that was acknowledged before this call. Throws TsflannelError (exit 4) without a quorum. */
export async function newestState(replica: Replica, { signal }: Call): Promise<ClusterState> {
  await replica.readBarrier(signal);
  if (replica.state === null) throw new TsflannelError(replica.noQuorum());
  return replica.state;
}

/** Proposes a command and resolves with its result, which is of this kind. Throws TsflannelError for a refusal. */
export async function change<K extends CommandResultKind>(
  replica: Replica,
  proposal: Proposal,
  kind: K,
  { signal }: Call,
): Promise<CommandResult & { kind: K }> {
  const { result } = await replica.propose(proposal, signal);
  if (result.kind === 'refused') throw new TsflannelError(withNames(result.refusal, replica.state));
  if (!isKind(result, kind)) throw new TypeError(`a ${proposal.kind} gave ${result.kind}`);
  return result;
}

/** Puts names in place of node ids, because the state machine writes ids only and people know hosts by their names. */
function withNames(refusal: Refusal, state: ClusterState | null): Refusal {
  const text = refusal.text.replace(
    /\b[0-9a-f]{32}\b/g,
    (id) => state?.members.get(toNodeId(id))?.name ?? id,
  );
  return { ...refusal, text };
}

function isKind<K extends CommandResultKind>(
  result: CommandResult,
  kind: K,
): result is CommandResult & { kind: K } {
  return result.kind === kind;
}
