import { beforeEach, expect, test, vi } from 'vitest';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { NewEndpoints } from '../../../../src/runtime/containers/new-endpoints.ts';
import { EngineError } from '../../../../src/runtime/engine/engine-client.ts';

type Engine = ConstructorParameters<typeof NewEndpoints>[0];

const ENDPOINTS: Readonly<Record<string, object>> = {
  '/networks/shared': {
    MacAddress: '02:00:00:00:00:01',
    IPv4Address: '10.5.1.2/24',
    IPv6Address: 'fd05::2/64',
  },
  '/networks/private': { MacAddress: '02:00:00:00:00:02', IPv4Address: '172.18.0.2/16', IPv6Address: '' },
};
const SHARED = { network: 'shared', mac: '02:00:00:00:00:01', addresses: ['10.5.1.2', 'fd05::2'] };
const PRIVATE = { network: 'private', mac: '02:00:00:00:00:02', addresses: ['172.18.0.2'] };

const download = vi.fn<NonNullable<Engine['client']>['download']>();
let engine: { -readonly [K in keyof Engine]: Engine[K] };
let endpoints: NewEndpoints;

beforeEach(() => {
  download.mockReset();
  download.mockImplementation(async (path) =>
    Buffer.from(JSON.stringify({ Containers: { web: ENDPOINTS[path] } })),
  );
  engine = { client: { download }, containers: [] };
  endpoints = new NewEndpoints(engine, (network) => network === 'shared');
});

async function send(action: string, ...networks: readonly string[]): Promise<void> {
  for (const actor of networks)
    await endpoints.noteEvent({ type: 'network', action, actor, name: '', container: 'web', signal: 0 });
}

function list(state: 'running' | 'stopped', ...networks: readonly string[]): void {
  const addresses = state === 'running' ? [toIp('192.0.2.1')] : [];
  engine.containers = [{ id: 'web', state, endpoints: networks.map((network) => ({ network, addresses })) }];
  endpoints.noteRead();
}

test('learns both endpoints of a container that no read has listed', async () => {
  await send('connect', 'private', 'shared');
  expect(endpoints.multihomed).toEqual([[PRIVATE, SHARED]]);
});

test.for([['shared'], ['private'], ['private', 'other']])(
  'inspects nothing for a container on %s',
  async (on) => {
    await send('connect', ...on);
    expect(download).not.toHaveBeenCalled();
  },
);

test('inspects the first network at once if the container was created with two, but waits for the second', async () => {
  list('stopped', 'private', 'shared');
  await send('connect', 'private');
  expect(download).toHaveBeenCalledOnce();
  expect(endpoints.multihomed).toEqual([]);
  await send('connect', 'shared');
  expect(download).toHaveBeenCalledTimes(2);
});

test('adds the new endpoint of a running container', async () => {
  list('running', 'shared');
  await send('connect', 'private');
  expect(endpoints.multihomed).toEqual([[{ network: 'shared', addresses: ['192.0.2.1'] }, PRIVATE]]);
});

test('keeps the endpoints through a read that has the container still stopped, and until one has it running', async () => {
  await send('connect', 'private', 'shared');
  list('stopped', 'private', 'shared');
  expect(endpoints.multihomed).toEqual([[PRIVATE, SHARED]]);
  list('running', 'private', 'shared');
  list('stopped', 'private', 'shared');
  expect(endpoints.multihomed).toEqual([]);
});

test.for(['disconnect', 'die', 'destroy'])(
  '%s withdraws an endpoint, also one whose inspection ends later',
  async (action) => {
    await send('connect', 'private');
    await Promise.all([send('connect', 'shared'), send(action, 'shared')]);
    expect(endpoints.multihomed).toEqual([]);
  },
);

test("forgets all at the engine's end", async () => {
  await send('connect', 'private', 'shared');
  engine.client = null;
  endpoints.noteRead();
  expect(endpoints.multihomed).toEqual([]);
});

test('leaves a network that cannot be inspected to the next read', async () => {
  download.mockRejectedValueOnce(new EngineError('status 500')).mockResolvedValueOnce(Buffer.from('[1'));
  await send('connect', 'private', 'shared');
  expect(endpoints.multihomed).toEqual([]);
});
