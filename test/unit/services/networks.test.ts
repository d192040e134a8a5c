/** DNS on named networks, from what Docker says about the containers of two hosts to the response that a query gets. */
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import {
  namedContainers,
  type OwnedNameKey,
  ownedNameKeys,
} from '../../../src/cluster/state/containers/names.ts';
import { bridgeOf } from '../../../src/cluster/state/networks/named-network.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import type { EngineContainer } from '../../../src/runtime/containers/containers.ts';
import type { EngineNetwork } from '../../../src/runtime/engine/engine.ts';
import type { NetworkWithSlice } from '../../../src/services/catalog/container-networks.ts';
import type { LocalContainer } from '../../../src/services/catalog/local/local-container.ts';
import { localContainers } from '../../../src/services/catalog/local/local-containers.ts';
import { ownedNamesOf } from '../../../src/services/catalog/local/owned-names.ts';
import { published } from '../../../src/services/catalog/local/published.ts';
import { servicesOf } from '../../../src/services/catalog/services.ts';
import type { Query } from '../../../src/services/dns/intercept/interceptor.ts';
import { selectNames } from '../../../src/services/dns/intercept/name-selection.ts';
import { namingProblems } from '../../../src/services/dns/problems.ts';
import { requireOneOwner } from '../../../src/services/dns/resolve/ambiguous-name.ts';
import { Directory } from '../../../src/services/dns/resolve/directory.ts';
import {
  readQuestion,
  reverseName,
  TYPE,
  writeAnswer,
  writeQuery,
} from '../../../src/services/dns/resolve/message.ts';
import { targetsOfTypedName } from '../../../src/services/dns/resolve/network-lookup.ts';
import { Responder } from '../../../src/services/dns/resolve/responder.ts';
import { addressesOf } from '../../../src/services/dns/resolve/target.ts';
import type { Sender } from '../../../src/services/dns/senders/attribution.ts';
import { LanNames } from '../../../src/services/dns/upstream/lan-names.ts';
import type { Resolver } from '../../../src/services/dns/upstream/upstream.ts';
import { Usage } from '../../../src/services/dns/usage.ts';
import { query } from '../../support/samples/dns-query.ts';
import { host, named } from '../../support/samples/services.ts';
import { interceptedNames } from './intercepted-names.ts';

/** The second byte of each network's addresses. The third is the host, and the fourth the container, from 2 on. */
const BYTE: Readonly<Record<string, number>> = { tsflannel: 5, staging: 6, prod: 7, back: 8, private: 9 };
const D = 'tsflannel.internal';
/** The only service with an address, on the network `prod`. */
const FRONT = { network: '7'.repeat(10), name: 'front', address: toIp('10.7.0.9'), unusedSince: null };

const networksOn = (slot: number): readonly NetworkWithSlice[] =>
  ['staging', 'prod', 'back'].map((name) => ({
    id: `${BYTE[name]}`.repeat(10),
    name,
    internal: name === 'back',
    range: toCidr(`10.${BYTE[name]}.0.0/16`),
    slice: toCidr(`10.${BYTE[name]}.${slot}.0/24`),
    gateway: toIp(`10.${BYTE[name]}.${slot}.1`),
  }));

/** Each line is `NAME[@PROJECT[/SERVICE]] NETWORK[:ALIAS]... [stopped]`. SERVICE is its Compose service and its service label. */
function containersOn(slot: number, lines: readonly string[]): readonly LocalContainer[] {
  const containers = lines.map((line, place): EngineContainer => {
    const [first = '', ...words] = line.split(' ');
    const [name = '', project, service] = first.split(/[@/]/);
    const isStopped = words.includes('stopped');
    const endpoints = words
      .filter((word) => word !== 'stopped')
      .map((word) => {
        const [network = '', ...aliases] = word.split(':');
        const addresses = isStopped ? [] : [toIp(`10.${BYTE[network]}.${slot}.${place + 2}`)];
        return { network, addresses, aliases, links: [] };
      });
    const labels = {
      ...(project && { 'com.docker.compose.project': project }),
      ...(service && { 'com.docker.compose.service': service, 'io.tsflannel.service': service }),
    };
    const state = isStopped ? 'stopped' : 'running';
    return {
      id: `${slot}${place}`.padEnd(64, 'c'),
      name,
      state,
      labels,
      labelPrefixes: [],
      networkOwner: null,
      endpoints,
      details: null,
    };
  });
  const named = networksOn(slot);
  const networks = named.map((each) => ({
    id: each.name,
    name: each.name,
    device: bridgeOf(each),
    subnets: [],
  }));
  return localContainers(
    containers,
    networks as unknown as EngineNetwork[],
    [toCidr(`10.5.${slot}.0/24`)],
    named,
  );
}

/** Host a with the containers `here`, and host b, which has had each list of `there` in turn. */
function cluster(here: readonly string[], ...there: readonly (readonly string[])[]) {
  const named = networksOn(1);
  const namesOf = (name: string, history: readonly (readonly LocalContainer[])[]) => {
    const ownedNames = history.reduce<readonly OwnedNameKey[]>(
      (before, now) =>
        ownedNamesOf(
          before,
          now,
          [],
          named.map(({ id }) => id),
        ),
      [],
    );
    const more = {
      isOwn: name === 'a',
      addresses: [toIp(name === 'a' ? '192.0.2.1' : '192.0.2.2')],
      ownedNames: ownedNameKeys(ownedNames),
    };
    return host(name, namedContainers(published(history.at(-1) ?? [])), more);
  };
  const containers = containersOn(1, here);
  const hosts = [
    namesOf('a', [containers]),
    namesOf(
      'b',
      there.map((lines) => containersOn(2, lines)),
    ),
  ];
  const directory = new Directory(hosts, named, servicesOf([FRONT], hosts));
  const scope = { directory, isLocal: () => false, allowsCrossProject: true };
  const usage = new Usage();
  /** The resolver denies every name, unless a test says otherwise. */
  const resolver = vi.fn(async (_to: Resolver, query: Buffer) => respond(query, []));
  const onShortName = vi.fn();

  /** The addresses or the name in the response, its error code, or `dropped`. */
  async function ask(who: string | Sender, name: string, more: Partial<Query> = {}): Promise<string> {
    const sender: Sender =
      typeof who === 'string'
        ? { kind: 'container', clients: containers.filter((each) => each.name === who) }
        : who;
    const payload = writeQuery(Buffer.from('id'), name);
    if (name.endsWith('.arpa')) payload.writeUInt16BE(TYPE.ptr, payload.length - 4);
    let result = 'dropped';
    const responder = new Responder({
      scope: () => scope,
      containers: () => containers,
      networks: () => ({
        named,
        sharedRanges: [toCidr('10.5.0.0/16')],
        gateways: named.map(({ gateway }) => gateway),
      }),
      isDockerStuck: () => false,
      awaitsAddress: (label) => label === 'unassigned',
      attribution: { senderOf: () => sender },
      upstream: { ask: resolver },
      isInSearchDomain: async (query, asked) =>
        await new LanNames({ ask: resolver }).isInAny(query, asked, ['lan']),
      usage,
      respond: (_query, response) => {
        result = summary(response, payload.length, name);
      },
      onUsage: () => {},
      onShortName,
    });
    const [from, to] = [toIp('127.0.0.1'), toIp('127.0.0.53')];
    responder.handle({
      from,
      fromPort: 1024,
      to,
      toPort: 53,
      origin: 'host-local',
      interfaceIndex: 1,
      payload,
      ...more,
    });
    await new Promise(setImmediate);
    return result;
  }
  return { ask, containers, scope, usage, resolver, onShortName };
}

function respond(query: Buffer, addresses: readonly string[]): Buffer {
  const question = readQuestion(query);
  if (question === null) return query;
  return writeAnswer(
    query,
    question,
    addresses.length === 0 ? { kind: 'no such name' } : { kind: 'addresses', addresses: addresses.map(toIp) },
  );
}

function summary(response: Buffer, recordsAt: number, name: string): string {
  const code = response.readUInt8(3) & 0x0f;
  if (code !== 0) return code === 3 ? 'NXDOMAIN' : 'SERVFAIL';
  // Each record has 12 bytes before its data.
  if (name.endsWith('.arpa'))
    return (
      response
        .toString('latin1', recordsAt + 12)
        .match(/[\w-]+/g)
        ?.slice(0, 2)
        .join('.') ?? ''
    );
  const addressAt = (place: number): string =>
    response
      .subarray(recordsAt + 16 * place + 12)
      .subarray(0, 4)
      .join('.');
  if (response.readUInt16BE(6) === 0) return 'no records';
  return Array.from({ length: response.readUInt16BE(6) }, (_, place) => addressAt(place))
    .sort()
    .join(' ');
}

const reverse = (address: string): string => reverseName(toIp(address));
const fromAddress = (from: string, to: string): Partial<Query> => ({
  origin: 'container',
  from: toIp(from),
  to: toIp(to),
});
const HOST: Sender = { kind: 'host', isUnsure: false };
const HERE = [
  's@app staging',
  'p@app prod',
  'shared@app tsflannel',
  'outside private',
  'proxy staging prod',
  'inner back',
];
const THERE = ['sdb@app staging:db', 'pdb@app prod:db', 'tdb@app tsflannel:db', 'bdb back:db'];

describe('each network has a db, and all projects have the same name', () => {
  const { ask } = cluster(HERE, THERE);

  test.each(['db', 'db.b', `db.${D}`, `db.b.${D}`])('%s is the db of the own network', async (name) => {
    const found = await Promise.all(['s', 'p', 'shared', 'inner'].map((who) => ask(who, name)));
    expect(found).toEqual(['10.6.2.2', '10.7.2.3', '10.5.2.4', '10.8.2.5']);
  });

  test.each([
    'pdb',
    'pdb.b',
    `pdb.${D}`,
    `pdb.app.${D}`,
    `db.prod.${D}`,
    `db.prod.network.${D}`,
    reverse('10.7.2.3'),
  ])('%s resolves only on its network', async (name) => {
    expect(await ask('p', name)).toBe(name.endsWith('.arpa') ? 'pdb.b' : '10.7.2.3');
    for (const who of ['s', 'shared', 'outside', 'inner', HOST])
      expect(await ask(who, name)).toBe('NXDOMAIN');
  });

  test.each(['tdb', 'tdb.b', `tdb.${D}`, reverse('10.5.2.4')])(
    '%s of the shared network is hidden from a named one',
    async (name) => {
      expect(await ask('s', name)).toBe('NXDOMAIN');
    },
  );

  test('hosts resolve on a named network, unless it is internal', async () => {
    expect([await ask('s', 'b'), await ask('inner', 'b'), await ask('inner', `b.${D}`)]).toEqual([
      '192.0.2.2',
      'NXDOMAIN',
      'no records',
    ]);
  });

  test.each(['', 'staging.', 'network.', 'staging.network.', 'app.', 'project.', 'app.project.'])(
    `%s${D} exists without records, because there are names below it`,
    async (prefix) => expect(await ask('s', `${prefix}${D}`)).toBe('no records'),
  );

  test("the names above another network's records, and those beside any record, do not exist", async () => {
    for (const name of ['prod', 'prod.network', 'ging', 'x.staging', 'x.db'])
      expect(await ask('s', `${name}.${D}`)).toBe('NXDOMAIN');
    expect([await ask('inner', `app.${D}`), await ask(HOST, `prod.${D}`)]).toEqual(['NXDOMAIN', 'NXDOMAIN']);
    expect([await ask(HOST, D), await ask(HOST, `app.${D}`)]).toEqual(['no records', 'no records']);
  });

  test('commands find a name on all networks, and take a network after it', () => {
    const { directory } = cluster(HERE, THERE).scope;
    expect(targetsOfTypedName(directory, 'db').map((each) => directory.networkOf(each))).toEqual([
      null,
      'staging',
      'prod',
      'back',
    ]);
    expect(targetsOfTypedName(directory, 'db.prod').flatMap(addressesOf)).toEqual(['10.7.2.3']);
    expect(() => requireOneOwner('db', [{ network: 'prod' }, { network: null }])).toThrow(
      'several networks are named db: prod, tsflannel',
    );
  });
});

describe("Docker's names with a dot", () => {
  const [ALIAS, PUBLIC] = ['auth.example.org', '198.51.100.1'];
  const withPublicNames = (...args: Parameters<typeof cluster>) => {
    const made = cluster(...args);
    made.resolver.mockImplementation(async (_to, query) => respond(query, [PUBLIC]));
    return made;
  };
  const there = [...THERE, `idp prod:${ALIAS}`, 'mock@app tsflannel:mock.example.org'];

  test.each([
    ['db.prod', ['p', 'proxy'], '10.7.2.3'],
    [ALIAS, ['p', 'proxy'], '10.7.2.6'],
    [`${ALIAS}.prod`, ['p', 'proxy'], '10.7.2.6'],
    ['db.tsflannel', ['shared'], '10.5.2.4'],
    ['mock.example.org', ['shared'], '10.5.2.7'],
  ])('%s is the container for %j, and public for everybody else', async (name, members, address) => {
    const { ask, resolver, scope, containers, usage } = withPublicNames(HERE, there);
    for (const who of members) expect(await ask(who, name)).toBe(address);
    expect(resolver).not.toHaveBeenCalled();
    const others = ['s', 'p', 'shared', 'outside', 'proxy'].filter((who) => !members.includes(who));
    for (const who of [...others, HOST, { ...HOST, isUnsure: true }])
      expect(await ask(who, name)).toBe(PUBLIC);
    expect(interceptedNames(scope.directory, containers, usage).get(name)).toBe('released');
    expect(interceptedNames(scope.directory, containers.slice(0, 1), usage).has(name)).toBe(false);
  });

  test('hide the public IPv6 address, but not the mail server', async () => {
    const { ask, resolver } = withPublicNames(HERE, there);
    expect([await ask('p', ALIAS, { payload: query(ALIAS, TYPE.aaaa) }), resolver.mock.calls]).toEqual([
      'no records',
      [],
    ]);
    await ask('p', ALIAS, { payload: query(ALIAS, TYPE.mx) });
    expect(resolver).toHaveBeenCalledOnce();
  });

  test('are public again once the container has stopped', async () => {
    const { ask } = withPublicNames(HERE, [`idp prod:${ALIAS}`], [`idp prod:${ALIAS} stopped`]);
    expect([await ask('p', ALIAS), await ask('p', 'idp.prod')]).toEqual([PUBLIC, PUBLIC]);
  });

  test('yield to NAME.HOST', async () => {
    expect(await cluster(HERE, [...THERE, 'other prod:db.b']).ask('p', 'db.b')).toBe('10.7.2.3');
  });

  test('are not guessed for a container whose networks disagree, or for a DNS server', async () => {
    const { ask, containers } = withPublicNames(HERE, [...there, `second staging:${ALIAS}`]);
    const clients = containers
      .filter(({ name }) => name === 'p')
      .map((p) => ({ ...p, getsShortNames: false }));
    expect([await ask('proxy', ALIAS), await ask({ kind: 'container', clients }, ALIAS)]).toEqual([
      PUBLIC,
      PUBLIC,
    ]);
  });

  test('reach an uncertain sender only if the upstream resolver lacks them', async () => {
    for (const [make, address] of [
      [cluster, '10.7.2.6'],
      [withPublicNames, PUBLIC],
    ] as const) {
      const { ask, containers } = make(['p prod'], there);
      expect(await ask({ kind: 'unknown', clients: containers }, ALIAS)).toBe(address);
    }
  });

  test('are not held without an agent in a cluster that is too large to list', async () => {
    const { ask, scope, containers, usage } = cluster(HERE, there);
    for (const name of [ALIAS, 'db.prod', 'db']) await ask('p', name);
    const crowd = host('c', Array(3_000).fill(named('x', '10.5.3.2')));
    const directory = new Directory([...scope.directory.hosts, crowd], scope.directory.networks);
    const names = interceptedNames(directory, containers, usage);
    expect([ALIAS, 'db.prod', 'db'].filter((name) => names.has(name))).toEqual(['db']);
  });

  test('are found by commands', () => {
    expect(targetsOfTypedName(cluster(HERE, there).scope.directory, ALIAS).flatMap(addressesOf)).toEqual([
      '10.7.2.6',
    ]);
  });
});

test("an internal network's DNS address fails an external name if the container may have a second resolver", async () => {
  const { ask, resolver } = cluster(['inner back', 'both back prod'], THERE);
  const found = [
    await ask('inner', 'example.org', fromAddress('10.8.1.2', '10.8.0.1')),
    await ask('both', 'example.org', fromAddress('10.8.1.3', '10.8.0.1')),
  ];
  expect([found, resolver.mock.calls]).toEqual([['NXDOMAIN', 'SERVFAIL'], []]);
});

describe('a container on several networks', () => {
  test('gets no address for a name that two of them have, and can name the network or the host', async () => {
    const { ask, usage } = cluster([...HERE, 'local prod:api'], [...THERE, 'remote staging:api']);
    expect([await ask('proxy', 'db'), await ask('proxy', `db.${D}`)]).toEqual(['NXDOMAIN', 'NXDOMAIN']);
    expect(usage.ambiguities.values()).toEqual([{ container: 'proxy', name: 'db' }]);
    const names = [`db.staging.${D}`, `db.prod.${D}`, 'pdb', 'api.b'];
    expect(await Promise.all(names.map((name) => ask('proxy', name)))).toEqual([
      '10.6.2.2',
      '10.7.2.3',
      '10.7.2.3',
      '10.6.2.6',
    ]);
  });

  test('gets an address on the network that has the alias, and one address if both have it', async () => {
    const { ask } = cluster(HERE, ['both staging:one prod:two']);
    const found = [
      await ask('proxy', 'two'),
      await ask('proxy', 'both'),
      await ask('s', 'two'),
      await ask('p', 'both'),
    ];
    expect(found).toEqual(['10.7.2.2', '10.6.2.2', 'NXDOMAIN', '10.7.2.2']);
  });

  test.each([
    ['named', 'staging prod', 'mine@app prod:db', 'other@blog staging:db', '10.7.2.2'],
    ['shared', 'staging tsflannel', 'mine@app tsflannel:db', 'other@blog staging:db', '10.5.2.2'],
  ])("prefers its own project's service on the %s network", async (_kind, networks, mine, other, address) => {
    expect(await cluster([`web@app ${networks}`], [mine, other]).ask('web', 'db')).toBe(address);
  });

  test.each([
    ['web@app staging tsflannel', 'mine@app staging:db', 'other@app tsflannel:db'],
    ['web@app staging prod', 'mine@app staging:db', 'other@blog prod:db'],
    ['web staging tsflannel', 'mine staging:db', 'other tsflannel:db'],
  ])('never falls over to another network: %s, %s, %s', async (web, mine, other) => {
    expect(await cluster([web, other], [mine]).ask('web', 'db')).toBe('10.6.2.2');
    for (const later of [[`${mine} stopped`], []]) {
      const { ask, resolver } = cluster([web, other], [mine], later);
      for (const name of ['db', `db.${D}`, `db.b.${D}`]) expect(await ask('web', name)).toBe('NXDOMAIN');
      expect(resolver).not.toHaveBeenCalled();
    }
  });

  test('follows a container that has moved to another of them', async () => {
    expect(await cluster(HERE, ['x@app staging:db'], ['x@app prod:db']).ask('proxy', 'db')).toBe('10.7.2.2');
  });

  test("is reported if Docker may give it a local container in place of its own project's", () => {
    const problemsOf = (local: string) => {
      const { scope, containers } = cluster(['web@app staging prod', local], ['mine@app staging:db']);
      return namingProblems(scope, containers).map(({ text }) => text);
    };
    expect(problemsOf('other@blog prod:db')).toEqual([
      expect.stringContaining('"db" may resolve to other for web'),
    ]);
    expect(problemsOf('other@blog back:db')).toEqual([]);
  });
});

describe('a name that two projects have on one named network', () => {
  const [API, MINE, OTHER] = ['api@shop prod', 'mine@shop prod:db', 'other@blog prod:db'];

  test.each([
    ['both on another host', [API], [MINE, OTHER]],
    ['both on this host', [API, MINE, OTHER], []],
    ["while the client's own is stopped", [API], [`${MINE} stopped`, OTHER]],
  ])('is reported: %s', (_, here, there) => {
    const { scope, containers } = cluster(here, there);
    expect(namingProblems(scope, containers).map(({ text }) => text)).toEqual([
      'Several Compose projects use the same name on network prod: "db" may resolve to other for api.',
    ]);
  });

  test.each([
    ['only its holders and a proxy are there', ['proxy@edge prod', MINE], [OTHER]],
    ["the project's own network decides", [`${API} staging`], [`${MINE} staging:db`, OTHER]],
    ['the other holder is stopped', [API], [MINE, `${OTHER} stopped`]],
  ])('is not reported if %s', (_, here, there) => {
    const { scope, containers } = cluster(here, there);
    expect(namingProblems(scope, containers)).toEqual([]);
  });

  test.each([
    ['audit', ['names-projects-merged']],
    ['enforce', []],
  ] as const)('under the policy %s gives the problems %j', (policy, codes) => {
    const { scope, containers } = cluster([API], [MINE, OTHER]);
    const networks = scope.directory.networks.map((network) => ({ ...network, policy }));
    const directory = new Directory(scope.directory.hosts, networks);
    expect(namingProblems({ ...scope, directory }, containers).map(({ code }) => code)).toEqual(codes);
  });
});

describe('an uncertain sender', () => {
  test('gets an error where the containers of the host disagree, and the address where they agree', async () => {
    const ask = (here: readonly string[], name: string) => {
      const { ask, containers } = cluster(here, THERE.slice(0, 2));
      return ask({ kind: 'unknown', clients: containers }, name);
    };
    const mixed = HERE.slice(0, 2);
    expect([await ask(mixed, 'db'), await ask(mixed, 'db.b'), await ask(mixed, `db.${D}`)]).toEqual([
      'NXDOMAIN',
      'NXDOMAIN',
      'SERVFAIL',
    ]);
    expect(await ask(['one prod', 'two prod'], `db.${D}`)).toBe('10.7.2.3');
  });

  test.each(['db', 'db.b', `db.${D}`])(
    "is not given the shared network's %s just after a restart, and retries",
    async (name) => {
      expect(await cluster(HERE, THERE).ask({ kind: 'host', isUnsure: true }, name)).toBe('dropped');
    },
  );
});

describe('the agent passes no query on', () => {
  test.each(['pdb', 'db', 'db.b', 'pdb.b', 'secret.example.org', reverse('192.0.2.2')])(
    'from an internal network: %s',
    async (name) => {
      const { ask, resolver, onShortName } = cluster(HERE, THERE);
      expect(await ask('inner', name, fromAddress('10.8.1.7', '10.8.1.1'))).not.toBe('dropped');
      expect(await ask('inner', name)).not.toBe('dropped');
      await ask('inner', name, {
        ...fromAddress('10.8.1.7', '192.0.2.53'),
        payload: Buffer.from('not a query'),
      });
      expect([resolver.mock.calls, onShortName.mock.calls]).toEqual([[], []]);
    },
  );

  test.each([
    ['s', '10.6.1.2', '10.7.1.3'],
    ['s', '10.6.1.2', '10.5.1.4'],
    ['shared', '10.5.1.4', '10.6.1.2'],
  ])('into another network: from %s at %s to %s', async (who, from, to) => {
    const { ask, resolver } = cluster(HERE, THERE);
    expect(await ask(who, 'bdb', fromAddress(from, to))).toBe('NXDOMAIN');
    expect(resolver).not.toHaveBeenCalled();
  });
});

test("a resolver's cached address on the shared network does not reach a named one", async () => {
  const { ask, resolver } = cluster(HERE, THERE);
  resolver.mockImplementation(async (_to, query) => respond(query, ['10.5.2.4']));
  expect([await ask('s', 'db.b'), await ask('s', 'tdb.b')]).toEqual(['10.6.2.2', 'NXDOMAIN']);
});

test('without an agent, the kernel holds only the names of networks that containers of this host are on', () => {
  const { scope, containers, usage } = cluster(
    ['s staging'],
    [...THERE.slice(0, 2), 'tdb tsflannel', 'old staging stopped'],
  );
  const names = interceptedNames(scope.directory, containers, usage);
  const outageActions = ['db', 'sdb', 'old', 'tdb', 'pdb'].map((name) => names.get(name));
  expect(outageActions).toEqual([
    'held',
    'held',
    'held-for-containers',
    'delayed-for-containers',
    'released',
  ]);
});

test.each([
  ['an unrelated container', 'o private'],
  ['a container on another network of the cluster', 'o tsflannel'],
])('without an agent, a name in use stays held, unless %s gets it from upstream', async (_, other) => {
  const { ask, scope, containers, usage } = cluster(['s staging', other], THERE);
  const action = () => interceptedNames(scope.directory, containers, usage).get('sdb');
  await ask('s', 'sdb');
  expect(action()).toBe('held');
  await ask('o', 'sdb');
  expect(action()).toMatch(/^delayed/);
});

test('a name that another network may need from upstream stays held on its own network', async () => {
  const { ask, scope, containers, usage } = cluster(['s staging', 'o tsflannel'], THERE.slice(0, 2));
  const networksOf = (name: string) =>
    selectNames(scope.directory, containers, usage).heldOn.flatMap((shard) => shard.get(name) ?? []);
  const staging = `${BYTE['staging']}`.repeat(10);
  expect(networksOf('sdb')).toEqual([staging]);
  await ask('s', 'sdb');
  expect(networksOf('sdb')).toEqual([]);
  await ask('o', 'sdb');
  expect([networksOf('sdb'), networksOf('pdb'), networksOf('b')]).toEqual([[staging], [], []]);
});

test("held names are listed in the search domains, but for root only until the host's own clients need them", () => {
  const { scope, containers, usage } = cluster(['s staging'], THERE.slice(0, 2));
  const actions = (...names: readonly string[]) => {
    const all = interceptedNames(scope.directory, containers, usage, undefined, ['lan']);
    return names.map((name) => all.get(name));
  };
  expect(actions('sdb.lan', 'pdb.lan', 'b.lan')).toEqual(['searched', undefined, undefined]);
  usage.passedOn.set('sdb.lan', true);
  expect(actions('sdb.lan')).toEqual(['searched-for-containers']);
});

test('a lookup of a service waits for its address, and is not denied', async () => {
  const { ask } = cluster([...HERE, 'api@app staging:unassigned:other stopped'], THERE);
  expect([await ask('s', 'unassigned'), await ask('s', `unassigned.staging.${D}`)]).toEqual([
    'dropped',
    'dropped',
  ]);
  expect(await ask('s', 'other')).toBe('NXDOMAIN');
});

test('a lookup of SERVICE.NETWORK waits for the address too, but only on that network', async () => {
  const { ask, scope, containers, usage } = cluster(HERE, THERE);
  expect(await ask('s', 'unassigned.staging')).toBe('dropped');
  for (const name of ['unassigned.prod', 'unassigned.example.org', 'other.staging'])
    expect(await ask('s', name)).not.toBe('dropped');
  const replicas = containers.map((each) => ({ ...each, service: 'unassigned' }));
  expect(interceptedNames(scope.directory, replicas, usage).get('unassigned.staging')).toBe('released');
});

test('a query that containers of two networks have sent with one id is dropped, not denied', async () => {
  const { ask, containers } = cluster(HERE, ['one staging:db', 'two prod:db']);
  const both: Sender = {
    kind: 'container',
    clients: containers.filter(({ name }) => ['s', 'p'].includes(name)),
  };
  expect(await ask('s', 'db')).toBe('10.6.2.2');
  expect([await ask(both, 'db'), await ask(both, `db.${D}`)]).toEqual(['dropped', 'dropped']);
  expect(await ask(both, 'nobody')).toBe('NXDOMAIN');
});

describe('a service with the name of its Compose service', () => {
  const replica = 'shop-front-1@shop/front prod:www';

  test('gives other hosts its address for the short name, also while its container is stopped', async () => {
    expect(await cluster(HERE, [replica]).ask('p', 'front')).toBe(FRONT.address);
    expect(await cluster(HERE, [`${replica} stopped`]).ask('p', 'front')).toBe(FRONT.address);
    expect(await cluster(HERE, [replica]).ask('s', 'front')).toBe('NXDOMAIN');
  });

  test.each([
    'www',
    'shop-front-1',
    'tasks.front',
    'front.prod',
    'front.b',
    `front.${D}`,
    `front.prod.${D}`,
    `front.shop.${D}`,
  ])("gives the container's address for %s", async (name) => {
    expect(await cluster(HERE, [replica]).ask('p', name)).toBe('10.7.2.2');
  });

  test.each([
    ["a replica is on the client's host", [replica], [replica], '10.7.1.3 10.7.2.2'],
    [
      'a replica is announced without the service, as by 0.6.0',
      [],
      [replica, 'old@shop prod:front'],
      '10.7.2.2 10.7.2.3',
    ],
    ['two projects have the service', [], [replica, 'blog-front-1@blog/front prod'], '10.7.2.2 10.7.2.3'],
    ['the service has no address', [], ['shop-front-1@shop/front staging'], '10.6.2.2'],
  ])("gives the containers' addresses if %s", async (_, here, there, expected) => {
    const addresses = await cluster(['web@shop prod staging', ...here], there).ask('web', 'front');
    expect(addresses.split(' ').sort().join(' ')).toBe(expected);
  });
});

describe('tasks.NAME', () => {
  const here = [...HERE, 'one@app prod:nats'];
  const there = ['two@app prod:nats', 'other@app staging:nats', 'plain@app tsflannel:nats'];

  test("lists the containers of all hosts on the client's named network", async () => {
    const { ask, scope } = cluster(here, there);
    const all = await ask('one', `nats.prod.${D}`);
    expect(all.split(' ')).toHaveLength(2);
    expect(await ask('one', 'tasks.nats')).toBe(all);
    expect(await ask('proxy', `tasks.nats.prod.${D}`)).toBe(all);
    expect(await ask('s', 'tasks.nats')).toBe('10.6.2.3');
    expect(targetsOfTypedName(scope.directory, 'tasks.two').flatMap(addressesOf)).toEqual(['10.7.2.2']);
  });

  test('does not exist outside that network, or if several networks have the name', async () => {
    const { ask } = cluster(here, there);
    for (const who of ['shared', 'outside', 'proxy', HOST])
      expect(await ask(who, 'tasks.nats')).toBe('NXDOMAIN');
    for (const who of ['s', HOST]) expect(await ask(who, `tasks.nats.prod.${D}`)).toBe('NXDOMAIN');
  });

  test.each([
    ['yields to a name in a search domain', 'tasks.two', /^tasks\.two\.lan$/, 'NXDOMAIN'],
    ['does not yield to a wildcard in a search domain', 'tasks.two', /\.lan$/, '10.7.2.2'],
    ['leaves NAME.HOST ahead of a search domain', 'tasks.b', /^tasks\.b\.lan$/, '10.7.2.5'],
  ])('%s', async (_title, name, lanNames, expected) => {
    const { ask, resolver } = cluster(here, [...there, 'tasks prod']);
    resolver.mockImplementation(async (_to, sent) =>
      respond(sent, lanNames.test(readQuestion(sent)?.name ?? '') ? ['192.168.1.9'] : []),
    );
    expect(await ask('one', name)).toBe(expected);
  });

  test('a search domain counts only with the resolver that has the name and denies a wildcard', async () => {
    const lan = new LanNames({
      ask: async ({ to }, sent) => {
        if (readQuestion(sent)?.name === 'tasks.db.lan')
          return respond(sent, to === '192.0.2.2' ? [] : ['192.168.1.9']);
        return to === '192.0.2.3' ? null : respond(sent, []);
      },
    });
    const searchAt = (to: string) => lan.isInAny({ to: toIp(to), interfaceIndex: 0 }, 'tasks.db', ['lan']);
    expect(await searchAt('192.0.2.1')).toBe(true);
    expect(await searchAt('192.0.2.2')).toBe(false);
    expect(await searchAt('192.0.2.3')).toBe(false);
  });

  const router = { to: toIp('192.0.2.1'), interfaceIndex: 0 };
  const respondAsRouter = (sent: Buffer) =>
    respond(sent, readQuestion(sent)?.name === 'tasks.db.lan' ? ['192.168.1.9'] : []);

  test('a search domain that hangs does not hide a name in another', async () => {
    const lan = new LanNames({
      ask: async (_to, sent) =>
        readQuestion(sent)?.name.endsWith('.vpn') ? new Promise<null>(() => {}) : respondAsRouter(sent),
    });
    expect(await lan.isInAny(router, 'tasks.db', ['vpn', 'lan'])).toBe(true);
  });

  test('a lost query for a search domain is repeated after half a minute', async () => {
    vi.useFakeTimers();
    onTestFinished(() => void vi.useRealTimers());
    let isDown = true;
    const lan = new LanNames({ ask: async (_to, sent) => (isDown ? null : respondAsRouter(sent)) });
    const search = () => lan.isInAny(router, 'tasks.db', ['lan']);
    expect(await search()).toBe(false);
    isDown = false;
    expect(await search()).toBe(false);
    vi.advanceTimersByTime(30_000);
    expect(await search()).toBe(true);
  });

  test('yields to a name of the upstream resolver', async () => {
    const { ask, resolver } = cluster(here, there);
    resolver.mockImplementation(async (_to, sent) => respond(sent, ['203.0.113.9']));
    expect(await ask('one', 'tasks.nats')).toBe('203.0.113.9');
  });

  test.each([
    ['an alias', 'tasks.web', 'todo prod:tasks.web', '10.7.2.2'],
    ['NAME.HOST', 'tasks.b', 'tasks prod', '10.7.2.2'],
    ['NAME.NETWORK', 'tasks.prod', 'tasks prod', '10.7.2.2'],
    ['NAME.HOST of a stopped container', 'tasks.b', 'tasks prod stopped', 'NXDOMAIN'],
    ['NAME.NETWORK of a stopped container', 'tasks.prod', 'tasks prod stopped', 'NXDOMAIN'],
    ['NAME.PROJECT of a stopped container', `tasks.web.${D}`, 'tasks@web prod stopped', 'NXDOMAIN'],
  ])('yields to %s', async (_, name, holder, expected) => {
    const { ask } = cluster(HERE, [holder, 'rival prod:web:b:prod']);
    expect(await ask('p', name)).toBe(expected);
  });
});
