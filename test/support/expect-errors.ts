/** Expectations about the errors of commands. */
import { expect } from 'vitest';
import { TsflannelError, type UserError } from '../../src/lib/errors.ts';

/** Matches an error whose text and advice contain these phrases. */
export function errorWith(code: string, exitCode: number, text = '', fix = ''): object {
  return { code, exitCode, text: expect.stringContaining(text), fix: expect.stringContaining(fix) };
}

/** The error with which an operation fails. Throws if it succeeds. */
export async function errorOf(operation: Promise<unknown>): Promise<UserError> {
  const outcome = await operation.catch((error: unknown) => error);
  if (outcome instanceof TsflannelError) return outcome.refusal;
  throw new Error(`expected a TsflannelError, but got ${JSON.stringify(outcome)}`, { cause: outcome });
}
