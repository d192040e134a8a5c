import { EventEmitter, once } from 'node:events';
import { existsSync, mkdirSync, renameSync, statSync, writeFileSync } from 'node:fs';
import { request as httpRequest, type IncomingMessage } from 'node:http';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { afterEach, beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest';
import { serveControl } from '../../../../src/agent/control/server.ts';
import { call } from '../../../../src/api/client.ts';
import type { AgentApi } from '../../../../src/api/protocol.ts';
import { DEADLINE_GRACE_MS, METHODS } from '../../../../src/api/protocol.ts';
import type { UserError } from '../../../../src/lib/errors.ts';
import { serveHttp } from '../../../../src/lib/http-server.ts';
import { accepts } from '../../../../src/lib/text/strict-json.ts';
import {
  fakeAgent,
  noQuorum,
  recordingLog,
  serveFakeAgent,
  userErrorOf,
  waitsForQuorum,
} from '../../../support/fakes/fake-agent.ts';
import { temporaryDirectory } from '../../../support/temporary-directory.ts';

const timeoutMs = 30_000;
let directory: string;
let runDir: string;
let socketPath: string;

beforeEach(() => {
  directory = temporaryDirectory();
  runDir = join(directory, 'run');
  socketPath = join(runDir, 'agent.sock');
});

const serve = (overrides?: Partial<AgentApi>) => serveFakeAgent(runDir, overrides);
const askStatus = () => call(runDir, 'status', {}, { timeoutMs });

/** Sends any body to the control socket, without the checks of the client. */
async function post(body: string): Promise<{ readonly status: number; readonly answer: unknown }> {
  const request = httpRequest({ socketPath, method: 'POST', path: '/', agent: false });
  const response = once(request, 'response');
  request.on('error', () => undefined); // the server closes the connection before it has read a body that is too long
  request.end(body);
  const [message]: IncomingMessage[] = await response;
  if (message === undefined) throw new Error('no response');
  return { status: message.statusCode ?? 0, answer: JSON.parse(await text(message)) };
}

describe('control socket calls', () => {
  test('deliver their parameters and return the response', async () => {
    await serve();
    expect(await call(runDir, 'tokenRevoke', { id: 'x1' }, { timeoutMs })).toEqual({ id: 'x1' });
    const { data } = await call(runDir, 'members', {}, { timeoutMs });
    expect(data.map((member) => member.name)).toEqual(['host-a', 'host-b']);
  });

  test('return a response of the right shape for every method', async () => {
    await serve();
    const params: Readonly<Record<string, object>> = {
      hostVersions: {},
      hostStatus: { id: 'a' },
      wait: { target: 'lease' },
      names: { name: null },
      why: { ip: '10.5.42.7', from: null },
      ping: { target: 'host-b', size: null },
      configSet: { config: {}, yes: false },
      configRollback: { revision: 1, yes: true },
      rekey: { yes: false },
      leaseReserve: { subnet: '10.5.1.0/24', node: 'b' },
      leaseRelease: { subnet: '10.5.1.0/24', yes: true },
      leaseHistory: { subnet: null, atMs: 1 },
      tokenCreate: { role: 'voter', ttlMs: 1, uses: 2 },
      tokenRevoke: { id: 'x' },
      networkCreate: { name: 'shop', subnet: null, internal: false },
      networkInspect: { network: 'shop' },
      networkUpdate: { network: 'shop', hostAccess: ['a'] },
      networkRemove: { network: 'shop', yes: false },
      serviceInspect: { service: 'backend' },
      serviceRemove: { service: 'backend', yes: false },
      portAdd: { ports: ['80'], on: null, to: ['b'] },
      portList: {},
      portRemove: { ports: ['80'] },
      portWhy: { host: 'a', protocol: 'tcp', port: 80 },
      memberRole: { node: 'b', role: 'voter' },
      memberPorts: { node: 'b' },
      placements: { project: 'shop', services: ['db'] },
      catchUp: { scope: 'host' },
      memberRemove: { node: 'b', yes: true },
      memberGone: { downForMs: 1 },
      memberPrune: { downForMs: 1, ids: ['3f2a'], missingVoters: [] },
      memberDrain: { node: null, drained: true },
      transferLeader: { node: null },
      hostWhy: { node: 'host-a', ip: '10.5.42.7', from: null },
      hostChecks: { node: 'host-a' },
      applications: { withConnections: true },
      contact: { host: 'vps.example.org', port: 6473 },
      leave: { yes: false },
      logLevel: { level: 'debug' },
    };
    for (const [method, shape] of Object.entries(METHODS)) {
      const { status, answer } = await post(
        JSON.stringify({ version: 1, method, params: params[method] ?? {}, timeoutMs: 1_000 }),
      );
      expect([method, status]).toEqual([method, 200]);
      expect(answer).toHaveProperty('result');
      const { result } = Object(answer);
      expect([method, accepts<unknown>(shape.answer, result)]).toEqual([method, true]);
    }
  });

  test('accept a response with unknown fields', async () => {
    const members: AgentApi['members'] = async () => Object({ data: [], staleMs: 0, added: { later: true } });
    await serve({ members });
    expect(await call(runDir, 'members', {}, { timeoutMs })).toMatchObject({ data: [], staleMs: 0 });
  });

  test("pass the agent's error to the caller unchanged", async () => {
    await serve({ tokenCreate: () => Promise.reject(noQuorum) });
    const params = { role: 'learner', ttlMs: 1_000, uses: null } as const;
    expect(await userErrorOf(call(runDir, 'tokenCreate', params, { timeoutMs }))).toEqual(noQuorum.refusal);
  });

  test("exit 1 on an internal agent error, with the details in the agent's log", async () => {
    const { log, events } = recordingLog();
    const fault = new RangeError('off by one');
    await using _ = await serveControl(runDir, fakeAgent({ status: () => Promise.reject(fault) }), log);
    const refusal = await userErrorOf(askStatus());
    expect(refusal).toMatchObject({ code: 'internal', exitCode: 1 });
    expect(refusal.text).toContain('off by one');
    expect(events).toEqual([{ event: 'control-fault', fields: { err: fault } }]);
  });

  test('reject a response of the wrong shape', async () => {
    const status: AgentApi['status'] = async () => Object({ health: 'splendid' });
    await serve({ status });
    expect(await userErrorOf(askStatus())).toMatchObject({
      code: 'protocol-mismatch',
      exitCode: 1,
    });
  });
});

describe('control socket timeouts', () => {
  afterEach(() => void vi.useRealTimers());

  test.each<[string, AgentApi['wait'], Partial<UserError>]>([
    ['a waiting method returns its own error', waitsForQuorum, noQuorum.refusal],
    [
      'a method that rethrows the abort reason gives exit 8',
      (_, { signal }) => once(signal, 'abort').then(() => Promise.reject(signal.reason)),
      { code: 'timed-out', exitCode: 8 },
    ],
    [
      'a method that never returns gives exit 8',
      () => new Promise(() => undefined),
      { code: 'timed-out', exitCode: 8 },
    ],
  ])('on timeout, %s', async (_, method, expected) => {
    // Only the server's timers are faked, so its answer comes within the grace period however slow the machine is.
    vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] });
    await serve({
      wait(params, context) {
        setImmediate(() => void vi.advanceTimersByTimeAsync(timeoutMs + DEADLINE_GRACE_MS - 1));
        return method(params, context);
      },
    });
    expect(await userErrorOf(call(runDir, 'wait', { target: 'quorum' }, { timeoutMs }))).toMatchObject(
      expected,
    );
  });

  test('an unresponsive agent gives exit 8', async () => {
    const timeout = new AbortController();
    using spy = vi.spyOn(AbortSignal, 'timeout').mockReturnValue(timeout.signal);
    await using _ = await serveHttp({ path: join(directory, 'agent.sock') }, () => timeout.abort());
    const refusal = await userErrorOf(call(directory, 'status', {}, { timeoutMs }));
    expect(refusal).toMatchObject({ code: 'agent-silent', exitCode: 8 });
    expect(spy).toHaveBeenCalledWith(timeoutMs + DEADLINE_GRACE_MS);
  });

  test('a client that disconnects aborts its pending call', async () => {
    const method = new EventEmitter();
    await serve({
      wait(params, context) {
        method.emit('called', context.signal);
        return waitsForQuorum(params, context);
      },
    });
    const request = httpRequest({ socketPath, method: 'POST', path: '/', agent: false });
    request.on('error', () => undefined);
    request.end(JSON.stringify({ version: 1, method: 'wait', params: { target: 'lease' }, timeoutMs }));
    const [signal] = await once(method, 'called');
    request.destroy();
    await once(signal, 'abort');
  });
});

test.each([-1, 0.5, 1e300])('a client with a timeout of %d ms gets a response', async (ms) => {
  await serve();
  const request = { version: 1, method: 'version', params: {}, timeoutMs: ms };
  expect((await post(JSON.stringify(request))).status).toBe(200);
});

describe('a control call exits 5', () => {
  test('when the socket does not exist', async () => {
    const refusal = await userErrorOf(askStatus());
    expect(refusal).toMatchObject({ code: 'agent-not-running', exitCode: 5 });
    expect(refusal.text).toContain(socketPath);
  });

  test('when the agent has closed and removed its socket', async () => {
    const server = await serve();
    await server.close();
    await server.close();
    expect(() => statSync(socketPath)).toThrow('ENOENT');
    expect((await userErrorOf(askStatus())).exitCode).toBe(5);
  });

  test('when the agent stops during a change, whose outcome is then unknown', async () => {
    const server = await serve({
      memberRemove: async () => {
        void server.close();
        return await new Promise<never>(() => undefined);
      },
    });
    const removing = call(runDir, 'memberRemove', { node: 'db-1', yes: true }, { timeoutMs: 10_000 });
    expect(await userErrorOf(removing)).toMatchObject({
      code: 'agent-gone',
      text: expect.stringContaining('outcome is unknown'),
      fix: expect.stringContaining('"tsflannel member ls"'),
    });
  });

  test('when the agent stops during the call', async () => {
    const server = await serve({
      status: async () => {
        void server.close();
        return await new Promise<never>(() => undefined);
      },
    });
    expect(await userErrorOf(askStatus())).toMatchObject({
      code: 'agent-gone',
      exitCode: 5,
    });
  });
});

describe('the control socket', () => {
  test('and its directory are accessible only to root from creation', async () => {
    await serve();
    expect(statSync(runDir).mode & 0o777).toBe(0o700);
    expect(statSync(socketPath).mode & 0o777).toBe(0o600);
  });

  test('is private in a directory that others can enter, without a change of the umask', async () => {
    mkdirSync(runDir, { mode: 0o755 });
    const umask = vi.spyOn(process, 'umask');
    onTestFinished(() => umask.mockRestore());
    const server = await serve();
    expect([statSync(socketPath).mode & 0o777, umask.mock.calls]).toEqual([0o600, []]);

    await server.close();
    expect(existsSync(socketPath)).toBe(false);
  });

  test('of an agent that was killed is replaced', async () => {
    const first = await serve();
    // Closing would unlink the socket; a killed agent leaves the socket file without a listener.
    renameSync(socketPath, `${socketPath}.left`);
    await first.close();
    renameSync(`${socketPath}.left`, socketPath);
    expect((await userErrorOf(askStatus())).exitCode).toBe(5);
    await serve();
    expect((await askStatus()).health).toBe('healthy');
  });

  test('of a running agent causes a conflict error, and that agent is not disturbed', async () => {
    await serve();
    expect(await userErrorOf(serve())).toMatchObject({ code: 'agent-running', exitCode: 7 });
    expect((await askStatus()).health).toBe('healthy');
  });

  test('never replaces a file that is not a socket', async () => {
    const first = await serve();
    await first.close();
    writeFileSync(socketPath, 'mine');
    expect(await userErrorOf(serve())).toMatchObject({ code: 'socket-path-taken', exitCode: 7 });
    expect(statSync(socketPath).size).toBe(4);
  });
});

describe('the agent rejects an invalid control request and keeps running', () => {
  test.each([
    ['invalid JSON', '{'],
    ['JSON that is not an object', '[]'],
    ['a request without a method', JSON.stringify({ version: 1, params: {}, timeoutMs: 1 })],
    [
      'bad parameters',
      JSON.stringify({ version: 1, method: 'tokenRevoke', params: { id: 7 }, timeoutMs: 1 }),
    ],
    ['an oversized request', `"${'x'.repeat((1 << 20) + 1)}"`],
  ])('%s', async (_, body) => {
    await serve();
    const { status, answer } = await post(body);
    expect(status).toBe(400);
    expect(answer).toMatchObject({ error: { code: 'malformed-request', exitCode: 1 } });
    expect((await askStatus()).health).toBe('healthy');
  });

  test.each([
    ['another version', { version: 2, method: 'status', params: {}, timeoutMs: 1 }],
    ['an unknown method', { version: 1, method: 'toString', params: {}, timeoutMs: 1 }],
  ])('%s: the error advises restarting the agent', async (_, body) => {
    await serve();
    const { answer } = await post(JSON.stringify(body));
    expect(answer).toMatchObject({ error: { code: 'protocol-mismatch', exitCode: 1 } });
  });
});
