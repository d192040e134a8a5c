/** The part of `doctor` for a host that is in no cluster: checks what `init` and `join` need, and lists each result. */
import { hostname } from 'node:os';
import { resolveAgentOptions } from '../../config/agent-options.ts';
import { networkConfigFromOptions } from '../../config/network-config.ts';
import type { CheckResult } from '../../diagnose/doctor/checks.ts';
import { checkPreconditions } from '../../diagnose/doctor/preconditions.ts';
import { readPreconditions } from '../../diagnose/doctor/read-preconditions.ts';
import { orThrow } from '../../lib/errors.ts';
import type { Context } from '../context.ts';
import { readSetupFlags } from '../start/agent-start.ts';
import { withServiceDocker } from '../start/service-defaults.ts';
import { type Paint, pairs } from '../text/format.ts';

/** Runs the checks for the options that the user would give to `init`. */
export async function preflight(context: Context): Promise<readonly CheckResult[]> {
  const { flags, directories, terminal } = await withServiceDocker(context);
  const agent = orThrow(
    resolveAgentOptions({ flags: await readSetupFlags(context), stored: {}, hostName: hostname() }),
  );
  const network = flags.texts('network')?.at(-1);
  const parsed = orThrow(networkConfigFromOptions(network === undefined ? {} : { network }));
  const setup = { ...directories, options: agent.options, config: parsed.config };
  return checkPreconditions(await readPreconditions({ ...setup, environment: terminal.environment }));
}

/** One line for each precondition, and the next step. */
export function preflightText(results: readonly CheckResult[], paint: Paint): string {
  const rows = results.map(({ code, title, state, reason }): [string, string] => [
    `${code} ${title}`,
    state === 'ok' ? paint.good(state) : state === 'failed' ? paint.bad(state) : `${state}: ${reason}`,
  ]);
  const next = results.some(({ state }) => state === 'failed')
    ? 'This host is in no cluster. Fix the failed checks before "tsflannel init" or "tsflannel join".'
    : 'This host is in no cluster, and is ready for "tsflannel init" or "tsflannel join".';
  return `${pairs(rows)}\n\n${next}`;
}
