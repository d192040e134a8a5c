/** An agent outlasts a kernel whose lists are interrupted, as while many containers start or end. */
import { expect, test, vi } from 'vitest';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { KernelError } from '../../../../src/linux/kernel.ts';
import { becomes } from '../../../support/eventually.ts';
import { testCluster } from '../../../support/in-process/test-cluster.ts';

const ADDED = toIp('192.168.77.1');

test('the agent keeps running while every list is interrupted, and then catches up', async () => {
  const { a } = await testCluster(['a', 'b']);
  await a.text('network create shop --policy enforce --egress internet');
  const { kernel } = a.system;
  const interrupted = new KernelError(
    'EINTR',
    'list links',
    'the kernel state kept changing during the dump',
  );
  const interfaces = vi.spyOn(kernel, 'interfaces').mockRejectedValue(interrupted);
  const ports = vi.spyOn(a.system, 'findBridgePorts').mockRejectedValue(interrupted);
  const others = (['read', 'defaultRoutes', 'foreignRoutes', 'neighboursOn'] as const).map((list) =>
    vi.spyOn(kernel, list).mockRejectedValue(interrupted),
  );
  kernel.addInterface('eth1', null, ADDED, 24);
  kernel.emit({ kind: 'overflow' });
  await a.docker.run('web', { networks: ['shop'] });
  await becomes('whether the search for ports was retried', () => ports.mock.calls.length > 4, true);

  for (const spy of [interfaces, ports, ...others]) spy.mockRestore();
  await becomes('the new address', () => a.agent.network.watcher.addresses.has(ADDED), true);
  await becomes(
    'the bindings',
    () => a.nftables.items('tsflannel-policy', 'tsf-bindings', 'bridge').length,
    1,
  );
  await becomes('the errors', async () => (await a.problems()).filter((one) => one.severity === 'error'), []);
  expect(a.log.join('')).not.toContain('feature-failed');
});
