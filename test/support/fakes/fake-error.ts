/** Errors with any code, for tests that choose the code at run time or invent it. */
import { type ExitCode, TsflannelError, type UserError } from '../../../src/lib/errors.ts';

export function fakeUserError(code: string, exitCode: ExitCode, text: string, fix: string): UserError {
  return { code, exitCode, text, fix };
}

export function fakeError(code: string, exitCode: ExitCode, text: string, fix: string): TsflannelError {
  return new TsflannelError({ code, exitCode, text, fix });
}
