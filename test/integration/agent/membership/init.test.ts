/** The network that `init` chooses, and what a start leaves behind when it fails at its last step. */
import { mkdirSync } from 'node:fs';
import { expect, onTestFinished, test, vi } from 'vitest';
import { loadMembershipFiles } from '../../../../src/agent/membership/data-directory.ts';
import { createIdentity, saveIdentity } from '../../../../src/cluster/certificates/identity.ts';
import type { RawAgentOptions } from '../../../../src/config/agent-options.ts';
import { serveHttp } from '../../../../src/lib/http-server.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { becomes } from '../../../support/eventually.ts';
import { errorOf } from '../../../support/expect-errors.ts';
import { freePort } from '../../../support/free-port.ts';
import { TestCluster } from '../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../support/in-process/test-host.ts';
import { configOf } from '../../../support/samples/cluster-state.ts';

const NETWORK = configOf('{"Network":"10.5.0.0/16"}');
const WIDE_NETWORK = configOf('{"Network":"10.0.0.0/8","SubnetMin":"10.8.0.0","SubnetMax":"10.9.255.0"}');
const INSIDE_WIDE_NETWORK = toIp('10.200.0.5');

async function newHost(): Promise<TestHost> {
  const cluster = await TestCluster.create();
  onTestFinished(() => cluster[Symbol.asyncDispose]());
  return cluster.addHost('vps');
}

/** Returns options with a port for /healthz that another program has. */
async function takeHealthPort({ address }: TestHost): Promise<RawAgentOptions> {
  const port = await freePort();
  const server = await serveHttp({ host: address, port }, (_, response) => response.end());
  onTestFinished(() => server.close());
  return { 'healthz-ip': [address], 'healthz-port': [`${port}`] };
}

test('an init whose agent cannot start leaves no cluster, and can be repeated with another network', async () => {
  const host = await newHost();
  const flags = await takeHealthPort(host);
  expect(await errorOf(host.init(WIDE_NETWORK, { flags }))).toMatchObject({ code: 'health-port' });
  expect(await loadMembershipFiles(host.dataDir)).toMatchObject({ file: null, identity: null });
  const { network } = await host.init(NETWORK, { flags: { 'healthz-port': ['0'] } });
  expect(network.Network).toBe('10.5.0.0/16');
});

test('a missing metrics address fails a first init and join, and is only a warning for a member', async () => {
  await using cluster = await TestCluster.create();
  const [founder, joiner] = [cluster.addHost('vps'), cluster.addHost('nas')];
  const flags = { 'healthz-ip': ['192.0.2.77'], 'healthz-port': ['9473'] };
  expect(await errorOf(founder.init(NETWORK, { flags }))).toMatchObject({ code: 'health-port' });
  const { token } = await founder.init(NETWORK, { flags: { 'healthz-port': ['0'] } });

  await founder.stop();
  await founder.start(flags);
  const expected = { health: 'healthy', problems: [{ code: 'metrics-not-served' }] } as const;
  await becomes('the status', () => founder.status(), expected);

  expect(await errorOf(joiner.join(token, founder, { flags }))).toMatchObject({ code: 'health-port' });
});

test('a failed init keeps the identity that the host had before', async () => {
  const host = await newHost();
  const identity = createIdentity();
  mkdirSync(host.dataDir);
  await saveIdentity(host.dataDir, identity);
  const flags = await takeHealthPort(host);
  expect(await errorOf(host.init(NETWORK, { flags }))).toMatchObject({ code: 'health-port' });
  expect((await loadMembershipFiles(host.dataDir)).identity?.nodeId).toBe(identity.nodeId);
});

test("init narrows a network that contains the host's LAN", async () => {
  const host = await newHost();
  host.system.kernel.addInterface('eth1', null, INSIDE_WIDE_NETWORK, 24);
  const { network } = await host.init(WIDE_NETWORK);
  expect(network.Network).toBe('10.8.0.0/15');
});

test('init narrows a network that contains an address in --peers', async () => {
  const host = await newHost();
  // As the host's public address, the peer is on no interface, and is not contacted.
  const flags = { iface: ['eth0'], 'public-ip': [INSIDE_WIDE_NETWORK] };
  vi.spyOn(host.system, 'listenAddress').mockResolvedValue(host.address);
  const peers = [{ ip: INSIDE_WIDE_NETWORK, port: null }];
  const { network } = await host.init(WIDE_NETWORK, { flags, peers });
  expect(network.Network).toBe('10.8.0.0/15');
});
