/** Conntrack's timeout for half-closed connections, which a late reply through a service address needs. */
import { expect, test, vi } from 'vitest';
import { HostError } from '../../../src/lib/errors.ts';
import { becomes } from '../../support/eventually.ts';
import { testCluster } from '../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../support/in-process/test-host.ts';

const TIMEOUT = 'net/netfilter/nf_conntrack_tcp_timeout_close_wait';

async function clusterWith(seconds: string) {
  const hosts = await testCluster(['a', 'b']);
  for (const { system } of [hosts.a, hosts.b]) system.settings.set(TIMEOUT, seconds);
  await hosts.a.text('network create shop');
  await hosts.a.runContainer('client', { networks: ['shop'] });
  return hosts;
}

const timeoutOf = (host: TestHost): string | undefined => host.system.settings.get(TIMEOUT);

async function runService(server: TestHost, client: TestHost): Promise<void> {
  await server.runContainer('worker', { networks: ['shop'], labels: { 'io.tsflannel.service': 'jobs' } });
  await becomes(
    'the service has rules',
    () => client.nftables.text('tsflannel-services').includes('dnat'),
    true,
  );
}

test('the first service raises the timeout, and down restores it also after a restart', async () => {
  const { a, b } = await clusterWith('60');
  expect(timeoutOf(a)).toBe('60');
  await runService(b, a);
  await becomes('the timeout', () => timeoutOf(a), '3600');
  await a.stop();
  await a.start();
  await a.stop();
  expect(timeoutOf(a)).toBe('3600');
  await a.text('down');
  expect(timeoutOf(a)).toBe('60');
});

test("an administrator's longer timeout stays, whether it was set before or after the service", async () => {
  const { a, b } = await clusterWith('60');
  a.system.settings.set(TIMEOUT, '7200');
  await runService(b, a);
  await becomes('the timeout', () => timeoutOf(b), '3600');
  b.system.settings.set(TIMEOUT, '9000');
  for (const host of [a, b]) {
    await host.stop();
    await host.text('down');
  }
  expect([timeoutOf(a), timeoutOf(b)]).toEqual(['7200', '9000']);
});

test('services work where the timeout cannot be changed', async () => {
  const { a, b } = await clusterWith('60');
  const write = vi.spyOn(a.system.sysctls, 'write').mockImplementation(async (key, value) => {
    if (key === TIMEOUT) throw new HostError('read-only file system');
    a.system.settings.set(key, value);
  });
  await runService(b, a);
  await becomes('the attempt', () => write.mock.calls.some(([key]) => key === TIMEOUT), true);
  await a.text('status --wait healthy');
});
