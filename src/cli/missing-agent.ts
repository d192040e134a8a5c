/** Says why no agent runs, and gives the one step that fits this host. */
import { existsSync } from 'node:fs';
import { KUBERNETES_TERMS } from '../api/problems/runtime-terms.ts';
import { RUN_DIR_BYTES_MAX } from '../config/path-limits.ts';
import { EXIT, TsflannelError, type UserError } from '../lib/errors.ts';
import type { Context } from './context.ts';

type Message = Pick<UserError, 'text' | 'fix'>;

const SET_UP =
  'On the first host, create a cluster with "tsflannel init --detach". ' +
  'On any other, run the "tsflannel join" line that "tsflannel token create" prints on a voter.';

/**
 * Adds the cause and the next step to the error for a missing agent, and returns any other error unchanged. On a host that is
 * marked as rolled back or copied this asks the voters, so call it only for an error that is shown.
 */
export async function explainMissingAgent(error: unknown, context: Context): Promise<unknown> {
  if (!(error instanceof TsflannelError) || error.refusal.code !== 'agent-not-running') return error;
  const { text, fix } = (await obstacleMessage(context)) ?? (await startMessage(error.refusal, context));
  return TsflannelError.of('agent-not-running', EXIT.noAgent, text, fix, { cause: error });
}

/**
 * The message for a host whose agent a user cannot simply start: a Kubernetes node, or a host that is marked as rolled
 * back or copied. Otherwise null.
 */
async function obstacleMessage({ directories, deps }: Context): Promise<Message | null> {
  const { nodeDirectory } = await import('../cluster/state/leases/node-record.ts');
  // Recognise a Kubernetes node by this directory. Unlike the node's record file in it, it exists even if the API
  // server was never reached.
  const isNode = existsSync(nodeDirectory(directories.runDir));
  const { isMarked } = await import('../cluster/recovery/marks.ts');
  if (!isNode && !(await isMarked(directories.dataDir))) return null;

  const { problem } = await import('../api/problems/catalogue.ts');
  if (isNode) return problem('agent-not-running', {}, KUBERNETES_TERMS);
  return problem('agent-not-running', await (await deps.recovery()).readStoppedAgent(directories));
}

/**
 * The message that says how to start this host's agent. Returns `general` if the membership is unknown, as for a user
 * who may not read cluster.json.
 */
async function startMessage(general: Message, context: Context): Promise<Message> {
  const { directories } = context;
  const { loadClusterFile } = await import('../cluster/cluster-file.ts');
  const file = await loadClusterFile(directories.dataDir).catch(() => undefined);
  if (file === undefined || Buffer.byteLength(directories.runDir) > RUN_DIR_BYTES_MAX) return general;

  const { text } = general;
  if (file === null) return { text: `This host is not in a cluster. ${text}`, fix: SET_UP };
  if (file.state !== 'member')
    return {
      text,
      fix: `"tsflannel ${file.command}" has not finished here. Unless it is still running, repeat it.`,
    };

  const { startCommand } = await import('./start/start-command.ts');
  return { text, fix: `Start it with "${await startCommand(context)}".` };
}

/** Awaits `work`, and explains its error if no agent is running. */
export async function explained<T>(context: Context, work: Promise<T>): Promise<T> {
  try {
    return await work;
  } catch (error) {
    throw await explainMissingAgent(error, context);
  }
}
