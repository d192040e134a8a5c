/** A poll reuses the last firewall configuration, and must still notice what changes without an event. */
import { readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test, vi } from 'vitest';
import { resolveAgentOptions } from '../../../src/config/agent-options.ts';
import type { FirewallConfig } from '../../../src/dataplane/firewall/rules/config.ts';
import { FirewallPass } from '../../../src/dataplane/firewall-pass.ts';
import { orThrow } from '../../../src/lib/errors.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { recordingLog } from '../../support/fakes/fake-agent.ts';
import { FakeKernel } from '../../support/fakes/fake-kernel.ts';
import { lease, networkConfig, nodeIdOf, snapshot } from '../../support/samples/leases.ts';
import { temporaryDirectory } from '../../support/temporary-directory.ts';
import { useFakeTime } from '../cluster/fixtures.ts';
import { firewall, macStore } from './fixtures.ts';

const own = { number: 1, address: '10.99.1.11' };
const leases = snapshot(networkConfig({ Type: 'vxlan' }), own, [{ number: 2, address: '10.99.1.12' }]);

useFakeTime();

async function afterFirstPass() {
  const subnetFile = join(temporaryDirectory(), 'subnet.env');
  const flags = { 'subnet-file': [subnetFile] };
  const { options } = orThrow(resolveAgentOptions({ flags, stored: {}, hostName: 'a' }));
  const kernel = new FakeKernel();
  const applied: FirewallConfig[] = [];
  const apply: typeof firewall.apply = async (config) => {
    applied.push(config);
    return 'unchanged';
  };
  const pass: FirewallPass = new FirewallPass(
    {
      nodeId: nodeIdOf(own.number),
      kernel,
      firewall: { ...firewall, apply },
      macStore,
      agent: options,
      subnetFileCopy: `${subnetFile}.copy`,
      log: recordingLog().log,
    },
    {
      state: () => ({
        ...pass.findings,
        leases,
        own: lease(own, leases.config.Backend),
        host: { iface: 'eth0', index: 2, address: toIp(own.address), address6: null, mtu: 1500 },
        keyPair: null,
        paths: new Map(),
        onLink: new Set(),
        engine: null,
        counted: [],
        options,
      }),
      ruledOut: () => null,
      updateRoutes: () => undefined,
      settleRoutes: async () => undefined,
      hasAgentProbes: () => false,
      wake: () => undefined,
    },
  );
  await pass.run();
  return { pass, kernel, applied, subnetFile };
}

test('a poll that reuses the configuration restores a deleted subnet.env', async () => {
  const { pass, applied, subnetFile } = await afterFirstPass();
  rmSync(subnetFile);
  await pass.poll();
  expect(applied[1]).toBe(applied[0]);
  expect(readFileSync(subnetFile, 'utf8')).toContain('FLANNEL_SUBNET=10.5.1.1/24');
});

test('a poll notices that the container bridge has appeared or disappeared', async () => {
  const { pass, kernel, applied } = await afterFirstPass();
  kernel.addAddress('docker0', toIp('10.5.1.1'), 24);
  await pass.poll();
  kernel.routes = kernel.routes.filter(({ iface }) => iface !== 'docker0');
  await pass.poll();
  expect(applied.map(({ families }) => families[0]?.bridge)).toEqual([undefined, 'docker0', undefined]);
});

test('a poll does not reuse a configuration that is a minute old', async () => {
  const { pass, applied } = await afterFirstPass();
  vi.advanceTimersByTime(60_000);
  await pass.poll();
  expect(applied).toHaveLength(2);
  expect(applied[1]).not.toBe(applied[0]);
});
