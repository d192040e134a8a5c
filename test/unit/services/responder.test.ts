/** What depends on more than one query's name: the upstream resolver's reaction, earlier queries, and a sender that is not known yet. */
import { describe, expect, test, vi } from 'vitest';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { containerNetworks } from '../../../src/services/catalog/container-networks.ts';
import type { Query } from '../../../src/services/dns/intercept/interceptor.ts';
import { Directory } from '../../../src/services/dns/resolve/directory.ts';
import { type Answer, readQuestion, TYPE, writeAnswer } from '../../../src/services/dns/resolve/message.ts';
import { Responder } from '../../../src/services/dns/resolve/responder.ts';
import type { Sender } from '../../../src/services/dns/senders/attribution.ts';
import type { Upstream } from '../../../src/services/dns/upstream/upstream.ts';
import { Usage } from '../../../src/services/dns/usage.ts';
import { query } from '../../support/samples/dns-query.ts';
import { networkConfig, nodeIdOf, snapshot } from '../../support/samples/leases.ts';
import { host, locals, named } from '../../support/samples/services.ts';
import { interceptedNames } from './intercepted-names.ts';

const [DB, VAULT, HOST_B, PUBLIC] = ['10.5.2.2', '10.6.2.2', '192.0.2.2', '198.51.100.1'];
const BACK = { id: '00000000b2', name: 'back', range: toCidr('10.6.0.0/16'), internal: true, removingOn: [] };
const CONTAINERS = locals({ name: 'web' });
const SENDERS = {
  container: { kind: 'container', clients: CONTAINERS },
  host: { kind: 'host', isUnsure: false },
  unknown: { kind: 'unknown', clients: CONTAINERS },
  pending: { kind: 'pending' },
} satisfies Record<string, Sender>;
const ANSWERS = {
  'an address': { kind: 'addresses', addresses: [toIp(PUBLIC)] },
  'a denial': { kind: 'no such name' },
  'an error': { kind: 'failure' },
} satisfies Record<string, Answer>;
type Reaction = keyof typeof ANSWERS | 'silence' | 'no room';

function start(sender: Sender, reaction: Reaction, list: readonly (typeof BACK)[] = []) {
  const own = { number: 1, address: '192.0.2.1' };
  const leases = snapshot(networkConfig({ Type: 'vxlan' }), own, [own]);
  const networks = containerNetworks({
    ...leases,
    networks: { list, slots: [{ nodeId: nodeIdOf(1), slot: 1 }] },
  });
  const containers = [
    named('db', DB, { aliases: ['db.example.org'] }),
    named('vault', VAULT, { network: BACK.id }),
  ];
  const directory = new Directory([host('b.lan', containers, { addresses: [toIp(HOST_B)] })], networks.named);
  const state = { sender, isDockerStuck: false };
  const usage = new Usage();
  const responses: string[] = [];
  const upstream = vi.fn<Upstream['ask']>(async (_to, payload) => {
    const question = readQuestion(payload);
    if (reaction === 'no room') return 'busy';
    return reaction === 'silence' || question === null
      ? null
      : writeAnswer(payload, question, ANSWERS[reaction]);
  });
  const responder = new Responder({
    scope: () => ({ directory, isLocal: () => false, allowsCrossProject: true }),
    containers: () => CONTAINERS,
    networks: () => networks,
    isDockerStuck: () => state.isDockerStuck,
    awaitsAddress: () => false,
    attribution: { senderOf: () => state.sender },
    upstream: { ask: upstream },
    isInSearchDomain: async () => false,
    usage,
    respond: (_query, response) => {
      const code = response.readUInt8(3) & 0x0f;
      responses.push(code === 0 ? response.subarray(-4).join('.') : code === 3 ? 'NXDOMAIN' : 'SERVFAIL');
    },
    onUsage: () => {},
    onShortName: () => {},
  });
  /** Resolves with the responses that were sent since the last call. */
  async function ask(name: string, more: Partial<Query> = {}): Promise<string> {
    const [from, to, payload] = [toIp('127.0.0.1'), toIp('127.0.0.53'), query(name, TYPE.a)];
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
    return responses.splice(0).join() || 'nothing';
  }
  const intercepted = () => interceptedNames(directory, CONTAINERS, usage);
  return { ask, responder, responses, state, upstream, intercepted };
}

describe("the upstream resolver's reaction", () => {
  const REACTIONS = ['an address', 'a denial', 'an error', 'silence', 'no room'] as const;

  test.each([
    ['db', 'container', [DB, DB, DB, DB, DB]],
    ['db', 'host', [PUBLIC, DB, DB, 'SERVFAIL', 'nothing']],
    ['db', 'unknown', [PUBLIC, DB, DB, DB, 'nothing']],
    ['db.b', 'container', [PUBLIC, DB, DB, DB, 'nothing']],
    ['b.lan', 'container', [PUBLIC, HOST_B, 'SERVFAIL', 'SERVFAIL', 'nothing']],
    ['other', 'container', [PUBLIC, 'NXDOMAIN', 'SERVFAIL', 'nothing', 'nothing']],
  ] as const)('decides the response to %s for a %s sender', async (name, sender, wanted) => {
    const found = await Promise.all(REACTIONS.map((reaction) => start(SENDERS[sender], reaction).ask(name)));
    expect(found).toEqual(wanted);
  });

  test('is remembered if it denies NAME.HOST', async () => {
    const { ask, upstream } = start(SENDERS.container, 'a denial');
    expect([await ask('db.b'), await ask('db.b'), upstream.mock.calls.length]).toEqual([DB, DB, 1]);
  });

  test('ends the interception of NAME.HOST if that is a public name', async () => {
    const { ask, intercepted } = start(SENDERS.container, 'an address');
    expect(intercepted().has('db.b')).toBe(true);
    await ask('db.b');
    expect(intercepted().has('db.b')).toBe(false);
  });
});

describe('a resolver on this host gets no short name to cache', () => {
  test('when it queries another machine', async () => {
    const remote = { origin: 'host-remote', to: toIp('192.0.2.53') } as const;
    expect(await start(SENDERS.host, 'a denial').ask('db', remote)).toBe('NXDOMAIN');
  });

  test('when it forwards to a second local resolver', async () => {
    const { ask, upstream } = start(SENDERS.host, 'a denial');
    upstream.mockReturnValueOnce(new Promise(() => {}));
    await ask('db');
    expect(await ask('db', { to: toIp('127.0.0.1') })).toBe('NXDOMAIN');
  });
});

describe('a query from a container that Docker has not described', () => {
  test.each(['db', 'db.tsflannel', 'db.example.org'])('for %s waits, and gets one response', async (name) => {
    const { ask, responder, responses, state } = start(SENDERS.pending, 'an address');
    expect(await ask(name)).toBe('nothing');
    state.sender = SENDERS.container;
    responder.retry();
    responder.retry();
    expect(responses).toEqual([DB]);
  });

  test('stays within the internal network of its address while Docker is not responding', async () => {
    const { ask, state, upstream } = start(SENDERS.pending, 'an address', [BACK]);
    state.isDockerStuck = true;
    const route = { origin: 'container', from: toIp('10.6.1.9'), to: toIp('10.6.1.1') } as const;
    const found = [await ask('vault', route), await ask('db', route), await ask('secret.example.org', route)];
    expect([found, upstream.mock.calls]).toEqual([[VAULT, 'NXDOMAIN', 'NXDOMAIN'], []]);
  });
});
