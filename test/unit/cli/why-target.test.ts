/** What the list of containers changes in the conclusion of `why --from`. Every probe succeeds. */
import { describe, expect, test, vi } from 'vitest';
import type { Container } from '../../../src/api/applications.ts';
import type { CauseCode } from '../../../src/api/problems/cause-codes.ts';
import { cause, works } from '../../../src/api/problems/conclusions.ts';
import { askWhy } from '../../../src/cli/why-target.ts';
import { toIp } from '../../../src/lib/net/ip.ts';

function container(name: string, host: string, address: string): Container {
  const unknown = { id: null, image: null, project: null, service: null, health: null, exitCode: null };
  const networks = [{ name: 'shop', kind: 'named', addresses: [toIp(address)], names: [name] }] as const;
  return {
    ...unknown,
    node: { id: host, name: host },
    name,
    state: 'running',
    networks,
    ports: [],
    stale: false,
  };
}

const api = container('api', 'a', '10.6.1.2');
const db = container('db', 'b', '10.6.2.2');
const backup: Container = {
  ...api,
  name: 'backup',
  networks: [{ name: 'host', kind: 'local', addresses: [], names: [] }],
};

function cluster(containers: readonly Container[], hostAccess: 'all' | readonly string[] = []) {
  const hosts = containers.flatMap(({ node, unavailable }) =>
    unavailable ? { ...node, state: 'unreachable', lastSeen: null } : [],
  );
  const ask = vi.fn(async (method: string, { ip, from, node }: Record<string, unknown>) => {
    if (method === 'applications') return { hosts, containers };
    if (method === 'portWhy') return null;
    if (method === 'names') return [{ kind: 'container', addresses: ['10.6.2.2'] }];
    if (method === 'networkInspect') return { name: 'shop', hostAccess };
    const owner = { kind: node === 'b' ? 'own' : 'peer' };
    return { facts: { ip, from, owner, here: null }, conclusion: works('works', 'It responds.') };
  });
  const why = async (target: string, from: string) =>
    (await askWhy(Object({ ask }), { text: target, source: from, node: undefined })).conclusion;
  return { ask, why };
}

describe('a client with the network mode host', () => {
  test.for([['all'], [['a']]] as const)('is probed from its host with host access %j', async ([access]) => {
    const { ask, why } = cluster([backup, db], access);
    expect(await why('db.shop.tsflannel.internal:5432', 'backup')).toMatchObject({ kind: 'works' });
    expect(await why('db:5432', 'backup')).toMatchObject({
      kind: 'cause',
      fix: 'Use db.shop.tsflannel.internal.',
    });
    expect(ask).toHaveBeenCalledWith('hostWhy', { node: 'a', ip: '10.6.2.2', from: null, port: 5432 });
  });

  test('without host access gets the command that adds its host', async () => {
    const { code, fix } = await cluster([backup, db], ['c']).why('db:5432', 'backup');
    expect(code).toBe('networks-isolated');
    expect(fix).toContain('"tsflannel network update shop --host-access=c,a"');
    expect(fix).toMatch(/all users and programs of the host\. Use the name db\.shop\.tsflannel\.internal\.$/);
  });

  test('without host access is first told to join a network, which opens less', async () => {
    const { fix } = await cluster([backup, db], ['c']).why('db:5432', 'backup');
    expect(fix).toMatch(/^On a, recreate backup without "--network host", .* If backup has to keep/);
  });

  test('needs no host access for its own host or the shared network', async () => {
    const onShared: Container = { ...db, networks: db.networks.map((each) => ({ ...each, kind: 'shared' })) };
    for (const containers of [
      [{ ...backup, node: db.node }, db],
      [backup, onShared],
    ])
      expect(await cluster(containers).why('10.6.2.2', 'backup')).toMatchObject({ kind: 'works' });
  });

  test('is reported if it has stopped', async () => {
    const { why } = cluster([{ ...backup, state: 'stopped' }, db], 'all');
    await expect(why('db', 'backup')).rejects.toThrow('backup on a is not running');
  });
});

test.for(['localhost:5432', '127.0.0.1:5432'])(
  '%s is a cause only for a client that does not share it',
  async (target) => {
    const { why } = cluster([api, db, backup, { ...api, name: 'proxy', networkOwner: 'api', networks: [] }]);
    for (const client of ['api', 'proxy', 'backup'])
      expect(await why(target, client)).toMatchObject({ kind: 'unknown' });
    expect(await why(target, 'db')).toMatchObject({ kind: 'cause' });
  },
);

test('a second database is mentioned only if spread has placed the service elsewhere', async () => {
  const first = { ...db, project: 'shop', service: 'db' };
  const second = { ...first, name: 'copy', node: { id: 'c', name: 'c' }, networks: [] };
  expect((await cluster([api, first, second]).why('db', 'api')).text).toBe('It responds.');
  expect((await cluster([api, first, { ...second, placedOn: 'b' }]).why('db', 'api')).text).toContain(
    'runs on both b and c',
  );
});

test('a service in two projects is mentioned unless both share it on purpose', async () => {
  const blue = { ...db, project: 'blue', replicaOf: 'store', sharesService: true };
  const green = { ...container('db2', 'b', '10.6.2.3'), project: 'green', replicaOf: 'store' };
  expect((await cluster([api, blue, green]).why('store', 'api')).text).toContain('the wrong one');
  const shared = cluster([api, blue, { ...green, sharesService: true }]);
  expect((await shared.why('store', 'api')).text).toBe('It responds.');
});

test("an agent that does not say which network it took gives no verdict on a project's own container", async () => {
  const onOwn = (one: Container, address: string): Container => ({
    ...one,
    node: api.node,
    networks: [...one.networks, { name: 'own', kind: 'local', addresses: [toIp(address)], names: [] }],
  });
  const client = onOwn(api, '172.18.0.2');
  expect(await cluster([client, db]).why('db:80', 'api')).toMatchObject({ kind: 'works' });
  const { why } = cluster([client, onOwn(db, '172.18.0.3')]);
  expect(await why('db:80', 'api')).toMatchObject({
    kind: 'unknown',
    fix: expect.stringContaining('Upgrade'),
  });
});

test('a container that was shut down with its host is not taken for a typing mistake', async () => {
  const networks = db.networks.map((network) => ({ ...network, addresses: [] }));
  const gone: Container = { ...db, networks, state: 'stopped', stale: true, unavailable: true };
  const { code, text } = await cluster([api, gone, container('db2', 'a', '10.6.1.3')]).why('db', 'api');
  expect([code, text]).toEqual(['peer-silent', expect.stringContaining('db is on b')]);
});

test('a sender that two projects have on their own networks is ambiguous', async () => {
  const workers = ['blog', 'wiki'].map(
    (project, at): Container => ({
      ...api,
      name: `${project}-worker-1`,
      project,
      service: 'worker',
      networks: [{ name: project, kind: 'local', addresses: [toIp(`172.2${at}.0.2`)], names: [] }],
    }),
  );
  await expect(cluster([...workers, db]).why('db', 'worker')).rejects.toThrow('are named worker');
});

describe('a host whose name DNS withholds', () => {
  async function whyWith(host: object, text: string) {
    const facts = {
      ip: '10.5.2.0',
      host: 'a',
      network: 'shop',
      owner: { kind: 'peer' },
      here: null,
      lookup: { addresses: [] },
    };
    const responses: Record<string, unknown> = {
      applications: { hosts: [{ ...db.node, ...host }], containers: [api] },
      portWhy: null,
      names: [],
      leases: { data: [{ nodeName: 'b', subnet: '10.5.2.0/24' }] },
      hostWhy: { facts, conclusion: cause('networks-isolated', 'The networks differ.', '') },
    };
    const ask = async (method: string) => responses[method];
    return (await askWhy(Object({ ask }), { text, source: 'api', node: undefined })).conclusion;
  }

  test.for(['b', 'b:8080', 'http://b.tsflannel.internal'])('is named for %s if it is off', async (target) => {
    expect(await whyWith({ state: 'unreachable', offline: true }, target)).toMatchObject({
      code: 'peer-silent',
      text: 'b is not responding.',
    });
  });

  test('is not taken for another network while its agent responds', async () => {
    expect(await whyWith({ state: 'ok' }, 'b:8080')).toMatchObject({ code: 'name-unresolved' });
  });
});

describe("a host's name that the cluster's DNS does not give to the client", () => {
  async function whyFrom(client: Container, text: string, code: CauseCode = 'name-unresolved') {
    const lookup = { resolver: 'cluster', addresses: [] };
    const responses: Record<string, unknown> = {
      applications: { hosts: [{ ...db.node, state: 'ok' }], containers: [client] },
      portWhy: null,
      names: [{ kind: 'host', nodeName: 'b', addresses: ['192.0.2.2'] }],
      leases: { data: [{ nodeName: 'b', subnet: '10.5.2.0/24' }] },
      hostWhy: {
        facts: { ip: '10.5.2.0', host: 'a', owner: { kind: 'peer' }, here: null, lookup },
        conclusion: cause(code, 'It fails.', "The agent's advice."),
      },
    };
    const ask = async (method: string) => responses[method];
    return (await askWhy(Object({ ask }), { text, source: 'api', node: undefined })).conclusion;
  }
  const own = { name: 'shop_default', kind: 'local', addresses: [toIp('172.18.0.2')], names: [] } as const;

  test.for(['b:9100', 'b.tsflannel.internal:9100'])(
    'leads to the address for %s if the client is on no network of the cluster',
    async (target) => {
      expect(await whyFrom({ ...api, networks: [own] }, target)).toMatchObject({
        code: 'name-unresolved',
        fix: 'Use the address that "tsflannel names b" shows.',
      });
    },
  );

  test('comes before an egress exception for an address that the client would not use', async () => {
    const { code } = await whyFrom({ ...api, networks: [own] }, 'b:9100', 'egress-denied');
    expect(code).toBe('name-unresolved');
  });

  test("keeps the agent's advice if the client is on a network of the cluster too", async () => {
    const { fix } = await whyFrom({ ...api, networks: [own, ...api.networks] }, 'b:9100');
    expect(fix).toBe("The agent's advice.");
  });
});
