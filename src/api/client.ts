/**
 * The command line's end of the control socket: one connection for each call. Every failure is a TsflannelError: exit
 * 5 if no agent listens, 8 if the agent does not respond in time. An error from the agent is passed on unchanged.
 */

import { request as httpRequest, type IncomingMessage } from 'node:http';
import { dirname, join } from 'node:path';
import { RUN_DIR_BYTES_MAX } from '../config/path-limits.ts';
import { EXIT, isSystemError, TsflannelError } from '../lib/errors.ts';
import { accepts, looseObject, type Parser } from '../lib/text/strict-json.ts';
import {
  type Answer,
  DEADLINE_GRACE_MS,
  MAX_ANSWER_BYTES,
  type MethodName,
  PARSERS,
  type Params,
  PROTOCOL_VERSION,
  type Request,
  readJsonBody,
  refusal,
  SOCKET_NAME,
} from './protocol.ts';
import { withUnknownOutcome } from './unknown-outcome.ts';

/** Calls a method of the agent whose socket is in `runDir`. `timeoutMs` has to be a whole number. */
export async function call<M extends MethodName>(
  runDir: string,
  method: M,
  params: Params<M>,
  { timeoutMs }: { readonly timeoutMs: number },
): Promise<Answer<M>> {
  const socketPath = join(runDir, SOCKET_NAME);
  const request: Request = { version: PROTOCOL_VERSION, method, params, timeoutMs };
  const signal = AbortSignal.timeout(timeoutMs + DEADLINE_GRACE_MS);
  const response = await post(socketPath, request, signal).catch((error: unknown) => {
    const failure = signal.aborted ? noAnswer(socketPath, timeoutMs) : unreachable(socketPath, error);
    const wasSent = signal.aborted || failure.refusal.code === 'agent-gone';
    throw wasSent ? withUnknownOutcome(method, failure) : failure;
  });
  if (accepts(looseObject({ error: refusal }), response)) throw new TsflannelError(response.error);
  const answer: Parser<unknown> = PARSERS[method].answer;
  if (accepts(looseObject({ result: answer }), response)) return response.result as Answer<M>;
  throw TsflannelError.of(
    'protocol-mismatch',
    EXIT.failed,
    `The agent at ${socketPath} runs an incompatible version.`,
    'Restart the agent, so that it runs the installed version.',
  );
}

async function post(socketPath: string, request: Request, signal: AbortSignal): Promise<unknown> {
  const response = await new Promise<IncomingMessage>((resolve, reject) => {
    const headers = { 'content-type': 'application/json' };
    httpRequest({ socketPath, method: 'POST', path: '/', headers, signal, agent: false }, resolve)
      .on('error', reject)
      .end(JSON.stringify(request));
  });
  return await readJsonBody(response, MAX_ANSWER_BYTES).finally(() => response.destroy());
}

function unreachable(socketPath: string, error: unknown): TsflannelError {
  const code = isSystemError(error) ? error.code : undefined;
  switch (code) {
    case 'ENOENT':
    case 'ENOTDIR':
    case 'ECONNREFUSED':
      return TsflannelError.of(
        'agent-not-running',
        EXIT.noAgent,
        `No agent is running on this host: nothing listens at ${socketPath}.`,
        Buffer.byteLength(dirname(socketPath)) > RUN_DIR_BYTES_MAX
          ? `Use a --run-dir of at most ${RUN_DIR_BYTES_MAX} bytes; a socket path cannot be longer.`
          : 'Start it with "systemctl enable --now tsflannel" ("tsflannel agent --detach" without systemd). On a new host run "tsflannel init" or "tsflannel join" first.',
        { cause: error },
      );
    case 'EACCES':
    case 'EPERM':
      return TsflannelError.of(
        'permission-denied',
        EXIT.failed,
        `Only root may use ${socketPath}.`,
        'Run the command as root, for example with sudo.',
        { cause: error },
      );
    default:
      return TsflannelError.of(
        'agent-gone',
        EXIT.noAgent,
        `The agent at ${socketPath} stopped before it ` +
          `responded${error instanceof Error ? ` (${error.message})` : ''}.`,
        'Read its log, then run the command again.',
        { cause: error },
      );
  }
}

function noAnswer(socketPath: string, timeoutMs: number): TsflannelError {
  return TsflannelError.of(
    'agent-silent',
    EXIT.timeout,
    `The agent at ${socketPath} did not respond within ${timeoutMs / 1_000} s.`,
    'Allow more time with --timeout, or read its log.',
  );
}
