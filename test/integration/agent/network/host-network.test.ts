/** The host's network runs from leases alone, without a cluster, a data directory or extras. */
import { readdirSync, readFileSync } from 'node:fs';
import { expect, onTestFinished, test } from 'vitest';
import { HostNetwork } from '../../../../src/agent/network/host-network.ts';
import { openNetworkResources } from '../../../../src/agent/network/resources.ts';
import { listRoutes } from '../../../../src/agent/operations/reports/network-state.ts';
import { resolveAgentOptions } from '../../../../src/config/agent-options.ts';
import { Cleanup } from '../../../../src/lib/async/cleanup.ts';
import { orThrow } from '../../../../src/lib/errors.ts';
import { createLog } from '../../../../src/lib/logging/log.ts';
import { FAMILIES } from '../../../../src/lib/net/ip.ts';
import { becomes, until } from '../../../support/eventually.ts';
import { TestCluster } from '../../../support/in-process/test-cluster.ts';
import { networkConfig, nodeIdOf, snapshot } from '../../../support/samples/leases.ts';
import { importsOf } from '../../../support/source-rules.ts';

const ROOT = new URL('../../../../', import.meta.url);

test('leases alone give routes, firewall rules, subnet.env and reports', async () => {
  const cleanup = new Cleanup();
  onTestFinished(() => cleanup.run());
  const lan = cleanup.add(await TestCluster.create());
  const { system, runDir, subnetFile, address, nftables } = lan.addHost('a');
  const own = { number: 1, address };
  const peer = { number: 2, address: lan.addHost('b').address };
  const config = networkConfig({ Type: 'host-gw' });
  const log = createLog({ level: 'error', format: 'json', colours: false }, { write: () => undefined });
  const flags = { 'subnet-file': [subnetFile] };
  const { options } = orThrow(resolveAgentOptions({ flags, stored: {}, hostName: 'a' }));
  const hints = {
    config: null,
    joins: null,
    peers: [],
    families: FAMILIES,
    last: { iface: null, addresses: [] },
  };
  const resources = await openNetworkResources(system, { ...hints, options, runDir, log }, cleanup);
  const network = new HostNetwork(resources, {
    nodeId: nodeIdOf(1),
    keys: { privateKey: () => null },
    subnetFileCopy: `${subnetFile}.copy`,
    nameOf: () => 'b',
    onChange: () => undefined,
    log,
  });
  cleanup.add(network);
  const routedPeers = async () => (await listRoutes(network)).flatMap((route) => route.peer ?? []);

  network.setLeases(snapshot(config, own, [own, peer]));
  network.setEnabled(true);
  await until('the network is ready', () => network.dataPlane.ready);
  expect(readFileSync(subnetFile, 'utf8')).toContain('FLANNEL_SUBNET=10.5.1.1/24');
  expect(nftables.text('tsflannel')).toContain(peer.address);
  await becomes('the routes', routedPeers, ['b']);
  expect(network.problems).toEqual([]);

  network.setLeases(snapshot(config, own, [own]));
  await until('the route is gone', async () =>
    (await listRoutes(network)).every(({ dst }) => dst !== '10.5.2.0/24'),
  );

  system.kernel.links = system.kernel.links.map((link) => ({ ...link, mtu: 1400 }));
  system.kernel.emit({ kind: 'link', iface: 'eth0', vxlan: false });
  await becomes('the MTU of the interface', () => network.dataPlane.host?.mtu, 1400);

  network.setEnabled(false);
  system.kernel.links = system.kernel.links.map((link) => ({ ...link, mtu: 1500 }));
  system.kernel.emit({ kind: 'link', iface: 'eth0', vxlan: false });
  await becomes('the MTU of the interface', () => network.watcher.selection?.host.mtu, 1500);
  network.setLeases(snapshot(config, own, [own, peer]));
  await network.resync();
  const destinations = system.kernel.routes.map(({ dst }) => dst);
  expect(destinations, 'a change of the interface enables no disabled network').not.toContain('10.5.2.0/24');
  network.setEnabled(true);
  await becomes('the routes', routedPeers, ['b']);
});

test('its files import neither the running cluster nor an extra, not even through other files', () => {
  const folder = 'src/agent/network';
  const reached = new Set(readdirSync(new URL(folder, ROOT)).map((name) => `${folder}/${name}`));
  for (const path of reached) {
    // The records of members have Raft's ids.
    const text = readFileSync(new URL(path, ROOT), 'utf8').replace(/^import type .*raft\/index\.ts';$/gm, '');
    const imports = importsOf({ path, text });
    for (const target of imports) if (/^(src|raft)\//.test(target)) reached.add(target);
  }
  const forbidden = /^src\/(agent\/(?!network\/|parts\.ts)|cluster\/(?!state\/)|services\/)|^raft\/index\.ts/;
  expect([...reached]).toContain('src/dataplane/render.ts');
  expect([...reached].filter((path) => forbidden.test(path))).toEqual([]);
});
