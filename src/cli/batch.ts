/** Runs a command such as `network rm` for each of its arguments. */
import { EXIT, type ExitCode, TsflannelError, type UserError } from '../lib/errors.ts';
import type { Context } from './context.ts';

interface Batch<Result> {
  readonly call: (reference: string) => Promise<Result>;
  readonly text: (results: readonly Result[]) => string;
  readonly isIgnored?: (error: UserError) => boolean;
}

/**
 * The exit codes of errors that concern only one argument. Any other error, such as a missing quorum, ends the batch,
 * because it would repeat for each argument.
 */
const PER_ARGUMENT: readonly ExitCode[] = [EXIT.failed, EXIT.conflict, EXIT.unsafe];

/**
 * Calls `batch.call` for each argument, and continues after an error as Docker does. The exit code is that of the
 * first error. If any call succeeded, the JSON document lists the results, and the errors go to standard error.
 */
export async function forEach<Result>(
  context: Context,
  references: readonly string[],
  batch: Batch<Result>,
): Promise<ExitCode> {
  const results: Result[] = [];
  const errors: TsflannelError[] = [];
  for (const reference of new Set(references)) {
    try {
      results.push(await batch.call(reference));
    } catch (error) {
      if (!(error instanceof TsflannelError)) throw error;
      if (batch.isIgnored?.(error.refusal) !== true) errors.push(error);
      if (!PER_ARGUMENT.includes(error.refusal.exitCode)) break;
    }
  }
  const [first] = errors;
  const { output } = context;
  const isReported = results.length > 0 || first === undefined;
  if (isReported) output.report({ document: results, text: batch.text(results) });
  else await output.failure(first);
  for (const { refusal } of errors.slice(isReported ? 0 : 1))
    output.remark(`tsflannel: ${refusal.text}\n${refusal.fix}`);
  return first?.refusal.exitCode ?? EXIT.ok;
}
