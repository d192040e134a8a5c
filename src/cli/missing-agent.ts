/** Says why no agent runs, where the usual advice to start it would not help. */
import { existsSync } from 'node:fs';
import { KUBERNETES_TERMS } from '../api/problems/runtime-terms.ts';
import { EXIT, TsflannelError } from '../lib/errors.ts';
import type { Context } from './context.ts';

/** Returns any other error unchanged. On a marked host this asks the voters, so it is called only for an error that is shown. */
export async function explainMissingAgent(error: unknown, context: Context): Promise<unknown> {
  if (!(error instanceof TsflannelError) || error.refusal.code !== 'agent-not-running') return error;
  const { dataDir, runDir } = context.directories;
  const { nodeDirectory } = await import('../cluster/state/leases/node-record.ts');
  // A missing agent cannot tell its platform. This directory exists before the node's record, which needs the API server.
  const isNode = existsSync(nodeDirectory(runDir));
  const { isMarked } = await import('../cluster/recovery/marks.ts');
  if (!isNode && !(await isMarked(dataDir))) return error;
  const { problem } = await import('../api/problems/catalogue.ts');
  const { text, fix } = isNode
    ? problem('agent-not-running', {}, KUBERNETES_TERMS)
    : problem(
        'agent-not-running',
        await (await context.deps.recovery()).readStoppedAgent(context.directories),
      );
  return TsflannelError.of('agent-not-running', EXIT.noAgent, text, fix);
}

/** `work`, whose failure for lack of an agent is explained. */
export async function explained<T>(context: Context, work: Promise<T>): Promise<T> {
  try {
    return await work;
  } catch (error) {
    throw await explainMissingAgent(error, context);
  }
}
