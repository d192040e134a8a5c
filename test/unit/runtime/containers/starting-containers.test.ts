import { beforeEach, expect, test, vi } from 'vitest';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { Mac } from '../../../../src/lib/net/mac.ts';
import { StartingContainers } from '../../../../src/runtime/containers/starting-containers.ts';
import { EngineError } from '../../../../src/runtime/engine/engine-client.ts';

type Engine = ConstructorParameters<typeof StartingContainers>[0];
type Network = 'shared' | 'private' | 'other';

const MAC = '02:00:00:00:00:02' as Mac;
const NETWORK = { Containers: { neighbour: { MacAddress: '02:00:00:00:00:03' }, web: { MacAddress: MAC } } };

const download = vi.fn<NonNullable<Engine['client']>['download']>();
let engine: { -readonly [K in keyof Engine]: Engine[K] };
let starting: StartingContainers;

beforeEach(() => {
  download.mockReset().mockResolvedValue(Buffer.from(JSON.stringify(NETWORK)));
  engine = { client: { download }, containers: [] };
  starting = new StartingContainers(engine, (network) => network as Network);
});

async function send(action: string, ...networks: readonly Network[]): Promise<void> {
  for (const actor of networks)
    await starting.noteEvent({ type: 'network', action, actor, name: '', container: 'web', signal: 0 });
}

function read(state: 'running' | 'stopped', ...networks: readonly Network[]): void {
  const endpoints = networks.map((network) => ({ network, addresses: [toIp('192.0.2.1')], mac: MAC }));
  engine.containers = [{ id: 'web', state, endpoints }];
  starting.noteRead();
}

const ORDERS = [
  ['private', 'shared'],
  ['shared', 'private'],
] as const;

test.for(ORDERS)('has the MAC only once a container has joined both %s and %s', async ([first, second]) => {
  read('stopped', first, second);
  await send('connect', first, 'other');
  expect(starting.macs).toEqual([]);
  await send('connect', second);
  expect(starting.macs).toEqual([MAC]);
  expect(download.mock.calls.map(([path]) => path)).toEqual(['/networks/private']);
});

test.for(ORDERS)('has the MAC of a container that runs on %s and joins %s', async ([first, second]) => {
  read('running', first);
  await send('connect', second);
  expect(starting.macs).toEqual([MAC]);
});

test('keeps the MAC through a read that has the container still stopped, and until one has it running', async () => {
  await send('connect', 'private', 'shared');
  read('stopped', 'private', 'shared');
  expect(starting.macs).toEqual([MAC]);
  read('running', 'private', 'shared');
  expect(starting.macs).toEqual([]);
});

test.for(['disconnect', 'die', 'destroy'])(
  '%s withdraws the MAC, also if its inspection ends later',
  async (action) => {
    await send('connect', 'shared');
    await Promise.all([send('connect', 'private'), send(action, 'private')]);
    expect(starting.macs).toEqual([]);
  },
);

test("forgets all at the engine's end", async () => {
  await send('connect', 'private', 'shared');
  engine.client = null;
  starting.noteRead();
  expect(starting.macs).toEqual([]);
});

test('leaves a network that cannot be inspected to the next read', async () => {
  download.mockRejectedValueOnce(new EngineError('status 500')).mockResolvedValueOnce(Buffer.from('[1'));
  await send('connect', 'shared', 'private', 'private');
  expect(starting.macs).toEqual([]);
});
