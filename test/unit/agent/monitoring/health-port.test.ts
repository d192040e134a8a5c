import { afterEach, beforeEach, expect, onTestFinished, test, vi } from 'vitest';
import { HealthPort } from '../../../../src/agent/monitoring/health-port.ts';
import { serveHttp } from '../../../../src/lib/http-server.ts';
import { type Ip, toIp } from '../../../../src/lib/net/ip.ts';

vi.mock('../../../../src/lib/http-server.ts', async (original) => ({
  ...(await original<object>()),
  serveHttp: vi.fn(),
}));

const ip = toIp('10.0.0.11');
const MISSING = [{ code: 'metrics-not-served', text: expect.stringContaining('does not have that address') }];
const log = { error: vi.fn(), warn: vi.fn(), info: vi.fn(), debug: vi.fn() };
const server = { port: 9473, close: vi.fn(), [Symbol.asyncDispose]: vi.fn() };

beforeEach(() => {
  vi.useFakeTimers();
  vi.clearAllMocks();
  vi.mocked(serveHttp).mockResolvedValue(server);
});
afterEach(() => vi.useRealTimers());

function failWith(code: string): void {
  vi.mocked(serveHttp).mockRejectedValue(Object.assign(new Error(code), { code }));
}

async function open(addresses: ReadonlySet<Ip> = new Set()): Promise<HealthPort> {
  const endpoints = { ip, port: server.port, isReady: () => true, metrics: async () => '' };
  const port = await HealthPort.open({ ...endpoints, requiresAddress: false, host: { addresses }, log });
  onTestFinished(() => port.close());
  return port;
}

test.each(['EADDRNOTAVAIL', 'EAFNOSUPPORT'])('after %s, warns once and listens when it can', async (code) => {
  failWith(code);
  const port = await open();
  await vi.advanceTimersByTimeAsync(60_000);
  expect(port.problems).toMatchObject(MISSING);
  expect(log.warn).toHaveBeenCalledOnce();

  vi.mocked(serveHttp).mockResolvedValue(server);
  await vi.advanceTimersByTimeAsync(5_000);
  expect(port.problems).toEqual([]);

  await port.close();
  expect(server.close).toHaveBeenCalledOnce();
});

test('a taken port fails the start, but only warns once the agent runs', async () => {
  failWith('EADDRINUSE');
  await expect(open()).rejects.toThrow('the port is in use');

  failWith('EADDRNOTAVAIL');
  const port = await open();
  failWith('EADDRINUSE');
  await vi.advanceTimersByTimeAsync(5_000);
  expect(port.problems).toMatchObject([{ text: expect.stringContaining('the port is in use') }]);
});

test('warns while the host has lost the address of a running server', async () => {
  const addresses = new Set([ip]);
  const port = await open(addresses);
  addresses.clear();
  expect(port.problems).toMatchObject(MISSING);
  addresses.add(ip);
  expect(port.problems).toEqual([]);
});
