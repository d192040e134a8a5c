/**
 * The agent's end of the control socket: an HTTP server on `agent.sock` (mode 0600) in the run directory (0700). It
 * replaces a socket that a dead agent left, and refuses to start if another agent answers there. Requests are bounded
 * in size, time and number, checked before they reach the AgentApi, and answered exactly once.
 */

import { lstat, mkdir, rm } from 'node:fs/promises';
import type { IncomingMessage, ServerResponse } from 'node:http';
import { connect } from 'node:net';
import { join } from 'node:path';
import {
  type AgentApi,
  type Call,
  DEADLINE_GRACE_MS,
  isMethodName,
  isRequest,
  MAX_REQUEST_BYTES,
  type MethodName,
  PARSERS,
  type Params,
  PROTOCOL_VERSION,
  type Request,
  readJsonBody,
  SOCKET_NAME,
} from '../../api/protocol.ts';
import { UnconfirmedError, withUnknownOutcome } from '../../api/unknown-outcome.ts';
import { deadline } from '../../lib/async/deadline.ts';
import {
  EXIT,
  isSystemError,
  messageOf,
  TsflannelError,
  type UserError,
  userError,
} from '../../lib/errors.ts';
import { type HttpServer, serveHttp } from '../../lib/http-server.ts';
import type { Log } from '../../lib/logging/log.ts';
import { DecodeError } from '../../lib/text/strict-json.ts';
import { bindPrivateSocket } from '../../linux/syscalls/private-socket.ts';

/** The longest wait that a caller may ask for. */
const WAIT_MS_MAX = 3_600_000;

/** Starts the server. Throws a TsflannelError (exit 7) if another agent answers at the socket. */
export async function serveControl(runDir: string, api: AgentApi, log: Log): Promise<HttpServer> {
  const path = join(runDir, SOCKET_NAME);
  await mkdir(runDir, { recursive: true, mode: 0o700 });
  await removeStaleSocket(path);

  const fd = bindPrivateSocket(path);
  const server = await serveHttp({ fd }, (request, response) => void handle(api, log, request, response));
  // Unlink the path only once: by a second `close`, the next agent may have created its socket there.
  let closed: Promise<void> | undefined;
  const close = (): Promise<void> => (closed ??= unlinkAndClose(path, server));
  return { port: 0, close, [Symbol.asyncDispose]: close };
}

/**
 * Removes the socket file and closes the server. Node would not remove the file, because it did not bind the socket
 * itself. If the removal fails, the next start treats the file as stale.
 */
async function unlinkAndClose(path: string, server: HttpServer): Promise<void> {
  await rm(path, { force: true }).catch(() => undefined);
  await server.close();
}

async function removeStaleSocket(path: string): Promise<void> {
  const found = await lstat(path).catch((error: unknown) => {
    if (!isSystemError(error, 'ENOENT')) throw error;
  });
  if (found === undefined) return;
  if (!found.isSocket()) {
    throw TsflannelError.of(
      'socket-path-taken',
      EXIT.conflict,
      `${path} exists and is not a socket.`,
      'Move the file away, or use another --run-dir.',
    );
  }
  if (await isListening(path)) {
    throw TsflannelError.of(
      'agent-running',
      EXIT.conflict,
      `Another agent is already running on this host (socket ${path}).`,
      'See "tsflannel status". A host runs one agent, so stop that one first.',
    );
  }
  await rm(path, { force: true });
}

async function isListening(path: string): Promise<boolean> {
  return await new Promise((resolve) => {
    const socket = connect(path);
    socket.once('connect', () => {
      socket.destroy();
      resolve(true);
    });
    socket.once('error', () => resolve(false));
  });
}

async function handle(
  api: AgentApi,
  log: Log,
  request: IncomingMessage,
  response: ServerResponse,
): Promise<void> {
  const gone = new AbortController();
  response.once('close', () => gone.abort());
  response.on('error', () => gone.abort());
  const answer = await answerTo(api, request, gone.signal).then(
    (result) => ({ result }),
    (error: unknown) => ({ error: userErrorOf(log, error) }),
  );
  if (response.destroyed) return;
  const status = 'error' in answer ? 400 : 200;
  response.writeHead(status, { 'content-type': 'application/json', connection: 'close' });
  response.end(JSON.stringify({ version: PROTOCOL_VERSION, ...answer }));
}

async function answerTo(api: AgentApi, message: IncomingMessage, gone: AbortSignal): Promise<unknown> {
  const request = await readJsonBody(message, MAX_REQUEST_BYTES).catch((error: unknown) => {
    throw error instanceof RangeError ? malformed(`it is ${error.message}`) : error;
  });
  if (request === undefined) throw malformed('it is not JSON');
  if (!isRequest(request)) throw malformed('a field is missing or has the wrong type');
  const { version, method, params } = request;
  if (version !== PROTOCOL_VERSION || !isMethodName(method)) throw unknownMethod(request);
  const timeoutMs = Math.ceil(Math.min(Math.max(0, request.timeoutMs), WAIT_MS_MAX));
  const signal = deadline(timeoutMs, gone);
  // Waits half the grace period beyond the deadline, so that the method's own error can beat our generic timeout.
  let timer: NodeJS.Timeout | undefined;
  const overdue = new Promise<never>((_, reject) => {
    timer = setTimeout(() => reject(timedOut(method)), timeoutMs + DEADLINE_GRACE_MS / 2);
  });
  try {
    return await Promise.race([dispatch(api, method, params, { signal }), overdue]);
  } catch (error) {
    if (error instanceof UnconfirmedError) throw withUnknownOutcome(method, error);
    throw signal.aborted && !(error instanceof TsflannelError) ? timedOut(method) : error;
  } finally {
    clearTimeout(timer);
  }
}

async function dispatch<M extends MethodName>(
  api: AgentApi,
  method: M,
  params: unknown,
  call: Call,
): Promise<unknown> {
  return await api[method](parametersOf(method, params), call);
}

function parametersOf<M extends MethodName>(method: M, params: unknown): Params<M> {
  try {
    return PARSERS[method].params(params);
  } catch (error) {
    if (!(error instanceof DecodeError)) throw error;
    throw malformed(`a parameter of ${method} is invalid (${error.message})`);
  }
}

/**
 * The error to send to the caller. A TsflannelError is passed on unchanged; any other error is a bug, and is logged.
 */
export function userErrorOf(log: Log, error: unknown): UserError {
  if (error instanceof TsflannelError) return error.refusal;
  log.error('control-fault', 'A request failed unexpectedly.', { err: error });
  return userError(
    'internal',
    EXIT.failed,
    `The agent failed unexpectedly: ${messageOf(error)}.`,
    'This is a bug. Please report it and include the agent log.',
  );
}

function malformed(why: string): TsflannelError {
  return TsflannelError.of(
    'malformed-request',
    EXIT.failed,
    `The agent does not understand the request: ${why}.`,
    'Use the same version of the tsflannel command as the running agent.',
  );
}

function unknownMethod(request: Request): TsflannelError {
  return TsflannelError.of(
    'protocol-mismatch',
    EXIT.failed,
    `The running agent does not support "${request.method.slice(0, 64)}" (protocol version ${request.version}).`,
    'Restart the agent, so that it runs the installed version.',
  );
}

function timedOut(method: MethodName): TsflannelError {
  const error = TsflannelError.of(
    'timed-out',
    EXIT.timeout,
    `The agent timed out while handling "${method}".`,
    'See "tsflannel status", or allow more time with --timeout.',
  );
  return withUnknownOutcome(method, error);
}
