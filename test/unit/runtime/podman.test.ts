/** What differs with Podman, against a fake engine. test/docker/podman.long.test.ts has the real one. */

import { mkdirSync, symlinkSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { examplesOf, inTermsOf, PROBLEM_CODES, problem } from '../../../src/api/problems/catalogue.ts';
import { DOCKER_PROBLEMS } from '../../../src/api/problems/docker.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { readEngineInfo, readNetworks } from '../../../src/runtime/engine/engine.ts';
import { EngineClient, EngineError } from '../../../src/runtime/engine/engine-client.ts';
import { engineSocket } from '../../../src/runtime/engine/engine-socket.ts';
import { isOpen } from '../../../src/runtime/networks/bridge-options.ts';
import { planNetwork } from '../../../src/runtime/networks/managed-network.ts';
import { engineProblems } from '../../../src/runtime/networks/problems.ts';
import { PODMAN, podmanNetwork, readBridges } from '../../../src/runtime/podman.ts';
import type { NetworkRequest } from '../../../src/runtime/runtime.ts';
import { FakeEngine, PODMAN_VERSION } from '../../support/fakes/fake-engine.ts';
import { temporaryDirectory } from '../../support/temporary-directory.ts';

const SUBNET = toCidr('10.5.1.0/24');
const VAULT: NetworkRequest = {
  Name: 'vault',
  Driver: 'bridge',
  CheckDuplicate: true,
  Internal: true,
  EnableIPv4: true,
  EnableIPv6: false,
  IPAM: {
    Driver: 'default',
    Config: [{ Subnet: toCidr('10.6.0.0/16'), IPRange: toCidr('10.6.3.0/24'), Gateway: toIp('10.6.3.1') }],
  },
  Options: { 'com.docker.network.bridge.name': 'br-vault', 'com.docker.network.driver.mtu': '1450' },
  Labels: {},
};

async function startPodman(): Promise<FakeEngine> {
  const engine = await FakeEngine.start();
  engine.version = PODMAN_VERSION;
  return engine;
}

describe('the socket', () => {
  test.each([
    ['Podman alone', ['/usr/bin/podman'], '/run/podman/podman.sock'],
    ['Podman beside a stopped Docker', ['/run/podman/podman.sock', '/usr/sbin/dockerd'], '/run/docker.sock'],
    ["Podman beside Docker's socket", ['/run/podman/podman.sock', '/run/docker.sock'], '/run/docker.sock'],
    ['neither', [], '/run/docker.sock'],
  ])('of a host with %s', (_, files, path) => {
    expect(engineSocket({}, rootWith(files)).path).toBe(path);
  });

  test("is Podman's if Docker's is a link to it, unless DOCKER_HOST names another", () => {
    const root = rootWith(['/run/podman/podman.sock']);
    symlinkSync('podman/podman.sock', join(root, 'run/docker.sock'));
    expect(engineSocket({}, root).runtime).toBe('Podman');
    expect(engineSocket({ DOCKER_HOST: 'unix:///srv/api.sock' }, root).path).toBe('/srv/api.sock');
  });

  function rootWith(files: readonly string[]): string {
    const root = temporaryDirectory();
    for (const file of files) {
      mkdirSync(dirname(join(root, file)), { recursive: true });
      writeFileSync(join(root, file), '');
    }
    return root;
  }
});

test('Podman 5 is not an outdated Docker, and Podman 3 is an outdated Podman', async () => {
  await using engine = await startPodman();
  using client = await EngineClient.connect(engine.socket);
  const state = { ...(await readEngineInfo(client)), networks: [], stranded: [], unreadable: [] };
  const wanted = { networks: [toCidr('172.20.0.0/16')], leases: [toCidr('172.20.1.0/24')] };
  expect(engineProblems(state, wanted)).toEqual([]);
  expect(engineProblems({ ...state, version: '3.4.4' }, wanted)).toMatchObject([
    { text: 'Podman 3.4.4 is older than 4.3, the oldest tested version.' },
  ]);
});

test('no connection to Podman is kept for calls, and none is opened by a closed client', async () => {
  await using engine = await startPodman();
  const client = await EngineClient.connect(engine.socket);
  await readEngineInfo(client);
  await readEngineInfo(client);
  client[Symbol.dispose]();
  await expect(readEngineInfo(client)).rejects.toThrow(EngineError);
  expect(engine.connections).toBe(4);
});

test('the shared network is recognised by its labels, because Podman reports no options of Docker', async () => {
  await using engine = await startPodman();
  using client = await EngineClient.connect(engine.socket);
  const spec = { subnets: [SUBNET], mtu: 1450, masquerade: true };
  const plan = planNetwork([], client.apiMinor, spec);
  if (plan.kind !== 'create') throw new Error(plan.kind);
  const { labels } = podmanNetwork(plan.request, client.version);
  engine.networks = [
    { Id: 'a', Name: 'tsflannel', Driver: 'bridge', IPAM: { Config: [{ Subnet: SUBNET }] }, Labels: labels },
    { Id: 'b', Name: 'bridge', Driver: 'bridge' },
    { Id: 'c', Name: 'vault', Driver: 'bridge', Labels: podmanNetwork(VAULT, client.version).labels },
  ];
  const networks = await readNetworks(client);
  expect(networks).toMatchObject([{ device: 'tsfl0' }, { name: 'podman', device: null }, { internal: true }]);
  // A named network that counted as open would be recreated again and again.
  expect(networks.map(isOpen)).toEqual([true, false, false]);
  expect(planNetwork(networks, client.apiMinor, spec)).toEqual({ kind: 'keep', isOpen: true });
  expect(planNetwork(networks, client.apiMinor, { ...spec, mtu: 1400 }).kind).toBe('create');
});

test("an internal network leases this host's slice, and is not internal to netavark", () => {
  expect(podmanNetwork(VAULT, '5.4.2')).toMatchObject({
    subnets: [{ subnet: '10.6.0.0/16', lease_range: { start_ip: '10.6.3.2', end_ip: '10.6.3.254' } }],
    internal: false,
    options: { mtu: '1450', no_default_route: 'true' },
  });
  expect(podmanNetwork(VAULT, '4.3.1').options).not.toHaveProperty('no_default_route');
});

test("the bridges of tsflannel's networks are read from Podman's files, whatever else is there", async () => {
  const directory = temporaryDirectory();
  writeFileSync(join(directory, 'vault.json'), JSON.stringify(podmanNetwork(VAULT, '5.4.2')));
  writeFileSync(join(directory, 'other.json'), '{"network_interface":"podman1"}');
  writeFileSync(join(directory, 'broken.json'), '{');
  expect(await readBridges(directory)).toEqual(['br-vault']);
  expect(await readBridges(join(directory, 'missing'))).toEqual([]);
});

test('no network is created with the CNI backend', async () => {
  await using engine = await startPodman();
  engine.answers.set('/libpod/info', (response) => response.end('{"host":{"networkBackend":"cni"}}'));
  using client = await EngineClient.connect(engine.socket);
  await expect(PODMAN.createNetwork(client, VAULT)).rejects.toThrow('network_backend = "netavark"');
  expect(engine.requests.filter(({ method }) => method === 'POST')).toEqual([]);
});

describe('messages', () => {
  /** These need docker0, or a unit, bridge or firewall backend of Docker. */
  const DOCKER_ONLY = [
    'docker0-outside-lease',
    'docker-network-open-at-boot',
    'docker-bridges-missing',
    'network-internal-local',
    'network-backend-changed',
  ];
  const codes = PROBLEM_CODES.filter(
    (code) => (code in DOCKER_PROBLEMS || code.startsWith('network-')) && !DOCKER_ONLY.includes(code),
  );

  test.each(codes)('%s gives no advice for Docker', (code) => {
    for (const { text, fix } of examplesOf(code).map((found) => inTermsOf(PODMAN, found)))
      expect(`${text} ${fix}`).not.toMatch(/Docker|docker |daemon\.json|Start Podman with/);
  });

  test('the names of containers stay as they are', () => {
    const found = problem('docker-network-gone', { network: 'tsflannel', containers: ['docker', 'Docker'] });
    expect(inTermsOf(PODMAN, found).text).toMatch(/^Podman's network .*: docker, Docker\.$/);
  });
});
