/**
 * The agent's end of the control socket: an HTTP server on `agent.sock` (mode 0600) in the run directory (0700). It
 * replaces a socket that a dead agent left, and refuses to start if another agent answers there. Requests are bounded
 * in size, time and number, checked before they reach the AgentApi, and answered exactly once.
 */

import { lstat, mkdir, unlink } from 'node:fs/promises';
import { createServer, type IncomingMessage, type Server, type ServerResponse } from 'node:http';
import { connect } from 'node:net';
import { join } from 'node:path';
import { DecodeError } from '../config/strict-json.ts';
import { deadline } from '../deadline.ts';
import { EXIT, refuse, TsflannelError } from '../errors.ts';
import type { Log } from '../observe/log.ts';
import {
  type AgentApi,
  type Call,
  DEADLINE_GRACE_MS,
  isMethodName,
  isRequest,
  MAX_REQUEST_BYTES,
  METHODS,
  type MethodName,
  type Params,
  PROTOCOL_VERSION,
  type Request,
  type Response,
  SOCKET_NAME,
} from './protocol.ts';

/** The time in which a request has to arrive, and the longest wait that a caller may ask for. */
const RECEIVE_TIMEOUT_MS = 5_000;
const WAIT_MS_MAX = 3_600_000;
/** Most open connections. Each waiting caller keeps one open; no use needs more. */
const CONNECTIONS_MAX = 64;

export interface ControlServer extends AsyncDisposable {
  /** Ends waiting calls and removes the socket. Idempotent. */
  close(): Promise<void>;
}

/** Starts the server. Throws a TsflannelError (exit 7) if another agent answers at the socket. */
export async function serveControl(runDir: string, api: AgentApi, log: Log): Promise<ControlServer> {
  const path = join(runDir, SOCKET_NAME);
  await mkdir(runDir, { recursive: true, mode: 0o700 });
  await removeStaleSocket(path);
  const server = createServer((request, response) => void handle(api, log, request, response));
  server.maxConnections = CONNECTIONS_MAX;
  server.requestTimeout = RECEIVE_TIMEOUT_MS;
  server.headersTimeout = RECEIVE_TIMEOUT_MS;
  await listenPrivately(server, path);
  let closed: Promise<void> | undefined;
  const close = (): Promise<void> => (closed ??= closeServer(server));
  return { close, [Symbol.asyncDispose]: close };
}

async function removeStaleSocket(path: string): Promise<void> {
  const found = await lstat(path).catch(ignoreMissing);
  if (found === undefined) return;
  if (!found.isSocket()) {
    throw new TsflannelError(
      refuse(
        'socket-path-taken',
        EXIT.conflict,
        `${path} exists and is not a socket.`,
        'Move the file away, or use another --run-dir.',
      ),
    );
  }
  if (await somebodyListens(path)) {
    throw new TsflannelError(
      refuse(
        'agent-running',
        EXIT.conflict,
        `Another agent is already running on this host; it answers at ${path}.`,
        'See "tsflannel status". Stop that agent first, or use another --run-dir and --data-dir.',
      ),
    );
  }
  await unlink(path).catch(ignoreMissing);
}

function ignoreMissing(error: unknown): undefined {
  if (error instanceof Error && 'code' in error && error.code === 'ENOENT') return undefined;
  throw error;
}

async function somebodyListens(path: string): Promise<boolean> {
  return await new Promise((resolve) => {
    const socket = connect(path);
    socket.once('connect', () => {
      socket.destroy();
      resolve(true);
    });
    socket.once('error', () => resolve(false));
  });
}

/** Listens with a umask that keeps others out. A chmod after `listen` would leave the socket open for a moment. */
async function listenPrivately(server: Server, path: string): Promise<void> {
  await new Promise<void>((resolve, reject) => {
    server.once('error', reject);
    const before = process.umask(0o177);
    server.listen(path, () => {
      server.off('error', reject);
      resolve();
    });
    process.umask(before);
  });
}

async function closeServer(server: Server): Promise<void> {
  await new Promise<void>((resolve) => {
    server.close(() => resolve());
    server.closeAllConnections();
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
  const answer = await answerTo(api, request, gone.signal).catch((error: unknown) => failure(log, error));
  if (response.destroyed) return;
  const status = 'error' in answer ? 400 : 200;
  response.writeHead(status, { 'content-type': 'application/json', connection: 'close' });
  response.end(JSON.stringify(answer));
}

async function answerTo(api: AgentApi, message: IncomingMessage, gone: AbortSignal): Promise<Response> {
  const request = parseJson(await readBody(message));
  if (!isRequest(request)) throw malformed('it lacks a part or has one of the wrong type');
  if (request.version !== PROTOCOL_VERSION || !isMethodName(request.method)) throw unknownMethod(request);
  const timeoutMs = Math.ceil(Math.min(Math.max(0, request.timeoutMs), WAIT_MS_MAX));
  const signal = deadline(timeoutMs, gone);
  const call = dispatch(api, request.method, request.params, { signal });
  const result = await settledBefore(timeoutMs + DEADLINE_GRACE_MS / 2, call, signal, request.method);
  return { version: PROTOCOL_VERSION, result };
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
    return METHODS[method].params(params);
  } catch (error) {
    if (!(error instanceof DecodeError)) throw error;
    throw malformed(`a parameter of ${method} is invalid (${error.message})`);
  }
}

/**
 * Waits for the method's result. A method that does not end in time is answered for with a refusal, but its own refusal
 * comes first.
 */
async function settledBefore<T>(
  ms: number,
  call: Promise<T>,
  signal: AbortSignal,
  method: string,
): Promise<T> {
  let timer: NodeJS.Timeout | undefined;
  const late = new Promise<never>((_, reject) => {
    timer = setTimeout(() => reject(timedOut(method)), ms);
  });
  try {
    return await Promise.race([call, late]);
  } catch (error) {
    if (signal.aborted && !(error instanceof TsflannelError)) throw timedOut(method);
    throw error;
  } finally {
    clearTimeout(timer);
  }
}

async function readBody(message: IncomingMessage): Promise<string> {
  const chunks: Buffer[] = [];
  let bytes = 0;
  // Keep the connection when the body is too long, so that the caller gets the refusal.
  for await (const chunk of message.iterator({ destroyOnReturn: false })) {
    if (!Buffer.isBuffer(chunk)) throw new TypeError('the request has an encoding');
    bytes += chunk.length;
    if (bytes > MAX_REQUEST_BYTES) throw malformed(`it is longer than ${MAX_REQUEST_BYTES} bytes`);
    chunks.push(chunk);
  }
  return Buffer.concat(chunks).toString('utf8');
}

function parseJson(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    throw malformed('it is not JSON');
  }
}

/** The response for an error. A refusal is passed on unchanged; anything else is a bug, and the log has its details. */
function failure(log: Log, error: unknown): Response {
  if (error instanceof TsflannelError) return { version: PROTOCOL_VERSION, error: error.refusal };
  log.error('control-fault', 'a request of the local API failed unexpectedly', { err: error });
  const reason = error instanceof Error ? error.message : String(error);
  return {
    version: PROTOCOL_VERSION,
    error: refuse(
      'internal',
      EXIT.failed,
      `The agent failed unexpectedly: ${reason}.`,
      'This is a bug. Please report it with the details in the log of the agent.',
    ),
  };
}

function malformed(why: string): TsflannelError {
  return new TsflannelError(
    refuse(
      'malformed-request',
      EXIT.failed,
      `The agent does not understand the request: ${why}.`,
      'Use a tsflannel command with the version of the agent.',
    ),
  );
}

function unknownMethod(request: Request): TsflannelError {
  return new TsflannelError(
    refuse(
      'protocol-mismatch',
      EXIT.failed,
      `The running agent does not support "${request.method.slice(0, 64)}" (version ${request.version} of the protocol).`,
      'Restart the agent, so that it runs the installed version.',
    ),
  );
}

function timedOut(method: string): TsflannelError {
  return new TsflannelError(
    refuse(
      'timed-out',
      EXIT.timeout,
      `The agent did not finish "${method}" in time.`,
      'See "tsflannel status", or allow more time with --timeout.',
    ),
  );
}
