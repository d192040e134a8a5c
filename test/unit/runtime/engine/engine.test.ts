import type { ServerResponse } from 'node:http';
import { describe, expect, test } from 'vitest';
import { deadline } from '../../../../src/lib/async/deadline.ts';
import {
  readEngineInfo,
  readNetworks,
  readNetworksAndContainers,
  readStranded,
} from '../../../../src/runtime/engine/engine.ts';
import { EngineClient } from '../../../../src/runtime/engine/engine-client.ts';
import { FakeEngine, type FakeNetwork } from '../../../support/fakes/fake-engine.ts';

const BRIDGE = {
  Id: 'b'.repeat(64),
  Name: 'bridge',
  Driver: 'bridge',
  IPAM: { Driver: 'default', Options: null, Config: [{ Subnet: '172.17.0.0/16', Gateway: '172.17.0.1' }] },
  EnableIPv6: false,
  Options: { 'com.docker.network.bridge.name': 'docker0' },
  Labels: null,
};
const HOST = {
  Id: 'a'.repeat(64),
  Name: 'host',
  Driver: 'host',
  IPAM: { Driver: 'default', Options: null, Config: null },
};
const COMPOSE = {
  Id: 'c'.repeat(64),
  Name: 'shop_default',
  Driver: 'bridge',
  IPAM: { Driver: 'default', Config: [{ Subnet: '172.18.0.0/16' }, { Subnet: 'fd00::/64' }] },
  EnableIPv6: true,
  Options: {},
  Labels: { 'com.docker.compose.project': 'shop' },
};

async function facts(prepare: (engine: FakeEngine) => void) {
  await using engine = await FakeEngine.start();
  prepare(engine);
  using client = await EngineClient.connect(engine.socket);
  const listed = await readNetworksAndContainers(client);
  return {
    facts: { ...(await readEngineInfo(client)), ...listed, stranded: await readStranded(client, listed) },
    requests: engine.requests.map(({ path }) => path),
  };
}

const failure = async (prepare: (engine: FakeEngine) => void): Promise<string> => {
  const error: unknown = await facts(prepare).catch((reason: unknown) => reason);
  if (!(error instanceof Error)) throw new Error('it was understood');
  return error.message;
};

describe('the Docker API client', () => {
  test('uses the newest common API version, and assumes iptables for Docker 20.10', async () => {
    const { facts: found, requests } = await facts((engine) => {
      engine.networks = [COMPOSE, HOST, BRIDGE];
      engine.containers = [
        { Id: '1', Names: ['/web', '/shop/web'], networks: [COMPOSE.Id] },
        { Id: '2', Names: ['/db'], networks: [COMPOSE.Id, BRIDGE.Id] },
      ];
    });
    expect(requests[0]).toBe('/version');
    expect(requests.slice(1).every((path) => path.startsWith('/v1.41/'))).toBe(true);
    expect(found).toMatchObject({
      version: '20.10.24+dfsg1',
      apiVersion: '1.41',
      firewallBackend: 'iptables',
      addressPools: null,
    });
    expect(
      found.networks.map(({ name, device, subnets, containers }) => ({ name, device, subnets, containers })),
    ).toEqual([
      { name: 'host', device: null, subnets: [], containers: [] },
      { name: 'bridge', device: 'docker0', subnets: ['172.17.0.0/16'], containers: ['db'] },
      {
        name: 'shop_default',
        device: 'br-cccccccccccc',
        subnets: ['172.18.0.0/16', 'fd00::/64'],
        containers: ['db', 'web'],
      },
    ]);
  });

  test('returns the same object for a container until its entry changes, and lists the containers once', async () => {
    await using engine = await FakeEngine.start();
    const web = { Id: '1', Names: ['/web'], networks: [COMPOSE.Id] };
    engine.networks = [COMPOSE];
    engine.containers = [web, { ...web, Id: '2', Names: ['/db'] }];
    using client = await EngineClient.connect(engine.socket);
    const before = await readNetworksAndContainers(client);
    engine.containers = [web, { ...web, Id: '2', Names: ['/renamed'] }];
    const after = await readNetworksAndContainers(client);
    expect(after.containers[0]).toBe(before.containers[0]);
    expect(after.containers.map(({ name }) => name)).toEqual(['web', 'renamed']);
    expect(await readStranded(client, after)).toEqual([]);
    expect(engine.requests.filter(({ path }) => path.includes('/containers/json'))).toHaveLength(2);
  });

  test('lists stopped containers that cannot start because the managed network was removed', async () => {
    const ours = (Id: string) => ({ ...COMPOSE, Id, Name: 'tsflannel' });
    const stopped = (name: string, id: string) => ({
      Id: name,
      Names: [`/${name}`],
      NetworkSettings: { Networks: { tsflannel: { NetworkID: id } } },
    });
    const containers = [stopped('web', 'old'), stopped('created', ''), stopped('fresh', 'new')];
    const stranded = async (networks: FakeNetwork[]): Promise<readonly string[]> => {
      const { facts: found } = await facts((engine) => {
        engine.networks = networks;
        engine.answers.set('/containers/json', (response) => void response.end(JSON.stringify(containers)));
      });
      return found.stranded;
    };
    expect(await stranded([BRIDGE])).toEqual(['created', 'fresh', 'web']);
    expect(await stranded([BRIDGE, ours('new')])).toEqual(['web']);
  });

  test.each([
    ['iptables', 'iptables'],
    ['iptables+firewalld', 'iptables'],
    ['nftables', 'nftables'],
    ['nftables+firewalld', 'nftables'],
  ])('reads the firewall backend of Docker 29: %s', async (driver, backend) => {
    const { facts: found, requests } = await facts((engine) => {
      engine.version = { Version: '29.1.3', ApiVersion: '1.52', MinAPIVersion: '1.44', Os: 'linux' };
      engine.info = {
        FirewallBackend: { Driver: driver, Info: [['ReloadedAt', 'today']] },
        DefaultAddressPools: [{ Base: '10.200.0.0/16', Size: 24 }],
      };
    });
    expect(requests).toContain('/v1.49/info');
    expect(found).toMatchObject({
      version: '29.1.3',
      apiVersion: '1.49',
      firewallBackend: backend,
      addressPools: ['10.200.0.0/16'],
    });
  });

  test("fails if Docker no longer supports the client's API version", async () => {
    const text = await failure((engine) => {
      engine.version = { Version: '40.0.0', ApiVersion: '1.90', MinAPIVersion: '1.60' };
    });
    expect(text).toContain('1.60');
  });

  test.each<[string, (engine: FakeEngine) => void, string]>([
    ['no version', (engine) => (engine.version = {}), '/version: ApiVersion: missing'],
    [
      'a version that is not a string',
      (engine) => (engine.version = { Version: 1, ApiVersion: '1.41' }),
      '/version: Version: not text',
    ],
    [
      'an unsupported API version',
      (engine) => (engine.version = { Version: '9', ApiVersion: '2.0' }),
      '/version: ApiVersion: not a version of API 1',
    ],
    ['an array instead of an object', (engine) => (engine.info = []), '/info: not an object'],
    [
      'an invalid address pool',
      (engine) => (engine.info = { DefaultAddressPools: [{ Base: 'x' }] }),
      '/info: DefaultAddressPools: 0: Base: not a CIDR',
    ],
    [
      'invalid JSON',
      (engine) => engine.answers.set('/networks', (response) => void response.end('<html>')),
      '/networks: not a JSON array',
    ],
    [
      'endless nesting',
      (engine) => engine.answers.set('/networks', endless),
      '/networks: nested more than 1000 levels deep',
    ],
    ['an endless body', (engine) => engine.answers.set('/info', endless), 'MiB'],
    [
      'a prematurely closed connection',
      (engine) => engine.answers.set('/networks', (response) => void response.destroy()),
      '/networks: socket hang up',
    ],
  ])('rejects a response with %s', async (_, prepare, message) => {
    expect(await failure(prepare)).toContain(message);
  });

  test("quotes Docker's error message", async () => {
    const text = await failure((engine) =>
      engine.answers.set('/networks', (response) => {
        response.statusCode = 500;
        response.end(JSON.stringify({ message: 'the disk is full' }));
      }),
    );
    expect(text).toBe('the disk is full');
  });

  test('reports a Docker daemon that is not running', async () => {
    await expect(EngineClient.connect('/nonexistent/docker.sock')).rejects.toThrow('ENOENT');
  });
});

describe('an unusual container or network', () => {
  const many = (count: number): string[] => Array.from({ length: count }, (_, i) => `key${i}`);
  const entries = (count: number) => Object.fromEntries(many(count).map((key) => [key, 'x']));
  const WEB = { Id: '1', Names: ['/web'], networks: [BRIDGE.Id] };
  const beside = async (container: object, network: object = {}) =>
    (
      await facts((engine) => {
        engine.containers = [{ Id: '2', Names: ['/odd'], networks: [BRIDGE.Id], ...container }, WEB];
        engine.networks = [{ ...COMPOSE, ...network }, BRIDGE];
      })
    ).facts;

  test.each<[string, object, object?]>([
    ['5,000 labels', { Labels: entries(5_000) }],
    ['a label of 10 MiB', { Labels: { big: '"],\\'.repeat(1.7e6) } }],
    ['300 links', { Names: [...many(300).map((linker) => `/${linker}/db`), '/odd'] }],
    ['300 networks', { networks: [...many(300), BRIDGE.Id] }],
    ['300 options', {}, { Options: entries(300), Labels: entries(300) }],
    ['300 subnets', {}, { IPAM: { Config: many(300).map((_, i) => ({ Subnet: `fd00:${i}::/64` })) } }],
    ['an empty subnet', {}, { IPAM: { Config: [{ Subnet: '' }] } }],
  ])('is read with %s', async (_, container, network) => {
    const { containers, networks, unreadable } = await beside(container, network);
    expect([containers.map(({ name }) => name), networks.length, unreadable]).toEqual([
      ['odd', 'web'],
      2,
      [],
    ]);
  });

  test('has its name escaped and shortened', async () => {
    const { networks } = await beside({}, { Name: `a\u001b[2J\u202e${'b'.repeat(9_000)}` });
    expect(networks[1]?.name).toBe(`a\\u001b[2J\\u202e${'b'.repeat(236)}...`);
  });

  test('is reported and skipped when it is malformed or too large', async () => {
    const found = await beside({ Labels: { big: 'x'.repeat(17 << 20) } }, { EnableIPv6: 'yes' });
    expect(found.networks).toMatchObject([{ name: 'bridge', containers: ['web'] }]);
    expect(found.unreadable).toEqual([
      { kind: 'container', name: 'odd', reason: 'larger than 16 MiB' },
      { kind: 'network', name: 'shop_default', reason: 'EnableIPv6: not true or false' },
    ]);
  });
});

test('a command times out if Docker does not respond', async () => {
  await using engine = await FakeEngine.start();
  engine.hold('/version');
  await expect(EngineClient.connect(engine.socket, deadline(100))).rejects.toThrow('timed out');
});

test('a Docker client does not reconnect after its connection has closed', async () => {
  await using engine = await FakeEngine.start();
  using client = await EngineClient.connect(engine.socket);
  engine.hangUp();
  await client.ended;
  await expect(readNetworks(client)).rejects.toThrow('the connection has ended');
  await expect(client.follow({ type: [], event: [] }, () => undefined)).rejects.toThrow('has ended');
  expect(engine.connections).toBe(2);
});

function endless(response: ServerResponse): void {
  const chunk = '['.repeat(1 << 16);
  const more = (): void => {
    while (response.write(chunk));
    response.once('drain', more);
  };
  more();
}
