import { describe, expect, test } from 'vitest';
import { serveHealth } from '../../../../src/agent/monitoring/health-server.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { userErrorOf } from '../../../support/fakes/fake-agent.ts';

const ip = toIp('127.0.0.1');
const metrics = async (): Promise<string> => 'up 1\n';

describe('the health endpoints', () => {
  test("return flannel's response bodies before and after the agent is ready", async () => {
    let ready = false;
    await using server = await serveHealth({ ip, port: 0, isReady: () => ready, metrics });
    const get = async (path: string) => {
      const response = await fetch(`http://127.0.0.1:${server.port}${path}`);
      return [response.status, await response.text()];
    };
    expect(await get('/healthz')).toEqual([200, 'flanneld is running']);
    expect(await get('/readyz')).toEqual([503, 'flanneld is not ready yet']);
    ready = true;
    expect(await get('/readyz?verbose')).toEqual([200, 'flanneld is ready']);
    expect(await get('/metrics')).toEqual([200, 'up 1\n']);
    expect(await get('/')).toEqual([404, '404 page not found']);
  });

  test('reject all but read requests', async () => {
    await using server = await serveHealth({ ip, port: 0, isReady: () => true, metrics });
    const response = await fetch(`http://127.0.0.1:${server.port}/healthz`, { method: 'POST', body: 'x' });
    expect(response.status).toBe(405);
  });

  test('fail with exit 1 and name the port if it is in use', async () => {
    await using first = await serveHealth({ ip, port: 0, isReady: () => true, metrics });
    const refusal = await userErrorOf(serveHealth({ ip, port: first.port, isReady: () => true, metrics }));
    expect(refusal).toMatchObject({ code: 'health-port', exitCode: 1 });
    expect(refusal.text).toContain(`port ${first.port}: the port is in use`);
  });
});
