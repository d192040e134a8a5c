/**
 * Sends the same packets through two clusters, one with `--fast-path` and one without, and compares every byte that
 * arrives. Each case first exchanges packets until its connection bypasses the IP stacks of both hosts.
 *
 * Two kinds of packets are left out, because only their receiver checks them on the fast path: those outside the TCP window,
 * and those with a wrong checksum.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { afterAll, describe, expect, test } from 'vitest';
import { Random } from '../../../raft/sim/random.ts';
import { FAMILIES } from '../../../src/lib/net/ip.ts';
import { until } from '../../support/eventually.ts';
import { BlockingSocket, socketAddress } from '../../support/lab/blocking-socket.ts';
import { Flow, type PacketOptions } from '../../support/lab/crafted-flow.ts';
import { fragments, icmpError, TCP_FLAG, vxlanPacket } from '../../support/lab/crafted-packets.ts';
import { ECHOES_TO_QUALIFY } from '../../support/lab/fast-path.ts';
import { inNamespace } from '../../support/lab/in-namespace.ts';
import { CONTAINER_FRAMES, dropOnHost, dropOnSwitch, type Heal } from '../../support/lab/packet-drops.ts';
import {
  ADDRESSES,
  type Deliveries,
  type End,
  KERNEL_PORT,
  MTU,
  macOf,
  otherEnd,
  type Sender,
  TappedNetwork,
} from '../../support/lab/tapped-network.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { SEED } from '../../support/seed.ts';

const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const SEEDS = Array.from({ length: LONG ? 20 : 1 }, (_, index) => SEED + index);
/** A cached connection is checked against the rules and routes again within a second. */
const ENTRY_LIFETIME_MS = 1_100;
/** Two hosts forward each of the two markers of `TappedNetwork.deliveries`. */
const FORWARDED_MARKERS = 4;
/** Without PSH, the fast path would leave an arriving VXLAN packet to the device. */
const DATA: PacketOptions = { length: 1_200, flags: TCP_FLAG.ack | TCP_FLAG.psh };
/** Three bursts of data are more than a TCP window. */
const BURST = 20;
/** The time for which conntrack keeps a connection after a reset. */
const CLOSE_SECONDS = 10;
const ENDS = ['client', 'server'] as const;
const NOTHING: Deliveries = { client: [], server: [] };
const { ack, cwr, ece, fin, psh, rst, syn, urg } = TCP_FLAG;

let ordinary: TappedNetwork;
let fast: TappedNetwork;
let lastPort = 10_000;

function onBoth<T>(work: (network: TappedNetwork) => Promise<T>): Promise<[T, T]> {
  return Promise.all([work(ordinary), work(fast)]);
}

/** Sends packets through both networks, and expects the same to arrive. Returns that. */
async function compare(
  flow: Flow,
  what: string,
  sender: Sender,
  ...packets: readonly Buffer[]
): Promise<Deliveries> {
  const [expected, actual] = await onBoth((network) => {
    for (const packet of packets) network.send(sender, packet);
    return network.deliveries(flow.family, sender === 'server' ? 'server' : 'client');
  });
  expect(actual, `${flow.name}, from the ${sender}: ${what}`).toEqual(expected);
  return expected;
}

/** Sends the flow's next packets, which must arrive. Returns whether all took the fast path on both hosts. */
async function deliver(flow: Flow, from: End, options: PacketOptions, count = 1): Promise<boolean> {
  const [before, what] = [fast.forwarded(flow.family), JSON.stringify(options)];
  const deliveries = await compare(
    flow,
    what,
    from,
    ...Array.from({ length: count }, () => flow.next(from, options)),
  );
  expect(deliveries[otherEnd(from)], `${flow.name}, from the ${from}: ${what}`).toHaveLength(count);
  return fast.forwarded(flow.family) - before === FORWARDED_MARKERS;
}

/** Exchanges packets without data, which count towards the connection's admission. Compares nothing. */
async function chatter(flow: Flow, exchanges: number): Promise<void> {
  const packets = ENDS.map((end) => [end, flow.peek(end)] as const);
  await onBoth((network) => {
    for (let done = 1; done <= exchanges; done++) {
      for (const [end, packet] of packets) network.send(end, packet);
      if (done % BURST === 0) network.discardDeliveries();
    }
    return network.deliveries(flow.family, 'client');
  });
}

/** Exchanges bursts of packets until `rounds` of them have taken the fast path in both directions. */
async function makeFast(flow: Flow, rounds = 1, burst = 1): Promise<void> {
  const deadline = performance.now() + 60_000;
  for (let left = rounds, misses = 0; left > 0;) {
    const areFast = [await deliver(flow, 'client', DATA, burst), await deliver(flow, 'server', DATA, burst)];
    if (!areFast.includes(false)) left--;
    // One miss may only have renewed a verdict.
    else if (++misses % 2 === 0) await chatter(flow, ECHOES_TO_QUALIFY / 2);
    else await delay(1);
    if (performance.now() > deadline) throw new Error(`${flow.name} does not take the fast path`);
  }
}

async function connect(flow: Flow): Promise<Flow> {
  if (flow.protocol === 'udp') return flow;
  await deliver(flow, 'client', { flags: syn });
  await deliver(flow, 'server', { flags: syn | ack });
  await deliver(flow, 'client', { flags: ack });
  return flow;
}

/** A new connection of each protocol and family. Each has sent more than a TCP window on the fast path. */
async function fastFlows(
  random: Random,
  protocols: readonly Flow['protocol'][] = ['tcp', 'udp'],
): Promise<readonly Flow[]> {
  const flows = protocols.flatMap((protocol) =>
    FAMILIES.map((family) => new Flow(protocol, family, ++lastPort, random)),
  );
  for (const flow of flows) await makeFast(await connect(flow), flow.protocol === 'tcp' ? 3 : 1, BURST);
  return flows;
}

/** Keeps the flows busy until `change` has ended and every cache entry from before has expired. Compares nothing. */
async function keepSending<T>(flows: readonly Flow[], change: Promise<T>): Promise<T> {
  let isOver = false;
  const over = change.then(() => delay(ENTRY_LIFETIME_MS)).finally(() => (isOver = true));
  for (; !isOver; await Promise.race([delay(20), over]))
    for (const network of [ordinary, fast]) {
      for (const flow of flows) for (const end of ENDS) network.send(end, flow.peek(end));
      network.discardDeliveries();
    }
  await settle();
  return change;
}

/** Waits until no packet is on its way, and forgets those that have arrived. */
async function settle(): Promise<void> {
  for (const family of FAMILIES) await onBoth((network) => network.deliveries(family, 'client'));
}

/** The flow's conntrack entry on each host of a network; empty where there is none. */
function entriesOf(flow: Flow, conntrack: readonly (readonly string[])[]): readonly string[] {
  return conntrack.map((lines) => lines.find((line) => line.includes(` sport=${flow.port} dport=80 `)) ?? '');
}

/** The seconds until the flow's entries on the fast path's hosts expire. */
function timeoutsOf(flow: Flow): readonly number[] {
  return entriesOf(flow, fast.conntrack()).map((entry) => Number(entry.split(/ +/)[4] ?? 0));
}

/** Expects the hosts of both networks to track these flows in the same state. */
function compareConntrack(flows: readonly Flow[], what: string): void {
  const [expected, actual] = [ordinary.conntrack(), fast.conntrack()].map((conntrack) =>
    flows.flatMap((flow) =>
      entriesOf(flow, conntrack).map((entry) => {
        // UDP is assured by the first packet after two seconds, which depends on the speed of this test.
        const words = entry.match(flow.protocol === 'tcp' ? /[A-Z_]{4,}/g : /udp|UNREPLIED/g);
        return `${flow.name}: ${words ?? 'untracked'}`;
      }),
    ),
  );
  expect(actual, what).toEqual(expected);
  expect(expected?.join()).not.toContain('untracked');
}

/** Unusual packets within a flow, by name. Several packets are sent in a row. */
function oddities(flow: Flow, from: End, random: Random): ReadonlyMap<string, readonly Buffer[]> {
  const header = flow.header(from);
  const lengths = [1_400, 1_430, 1_450, 1_500].flatMap((mtu) => [mtu, mtu + 1]);
  const flags = [0, fin, psh, syn | fin, syn | rst, fin | psh | urg, ack | urg, ack | psh | ece | cwr];
  const variants: readonly PacketOptions[] = [
    ...[1, 2, 3, 255].map((ttl) => ({ ttl })),
    ...[0, 1, 2, 3].map((ecn) => ({ tos: (random.integer(0, 63) << 2) | ecn })),
    { flowLabel: random.integer(1, 0xf_ffff) },
    { hasOptions: true },
    { hasOptions: true, ttl: 2 },
    ...[...lengths, random.integer(1_300, 1_600)]
      .filter((length) => length <= MTU[from])
      .flatMap((length) => [{ length }, { length, mayFragment: true }]),
    ...(flow.protocol === 'tcp' ? flags.map((each) => ({ flags: each })) : []),
  ];
  const pieces = fragments(header, flow.peek(from, { length: 2_000 }), 1_240 + 8 * random.integer(0, 12));
  const received = flow.peek(otherEnd(from), { length: 200 });
  return new Map([
    ...variants.map((variant) => {
      const options = { ...DATA, length: random.integer(60, 1_200), ...variant };
      return [JSON.stringify(options), [flow.peek(from, options)]] as const;
    }),
    ['fragments', pieces],
    ['fragments in reverse', pieces.toReversed()],
    ['port unreachable', [icmpError(header, 'unreachable', received)]],
    ['packet too big', [icmpError(header, 'too-big', received)]],
  ]);
}

/** Declares the cases that apply to any path. `isThorough` adds the slow ones. */
function compareOnPath(path: string, isThorough: boolean): void {
  test.each(SEEDS)(
    `${path}: unusual packets arrive alike, and so do the errors about them (seed %i)`,
    async (seed) => {
      const random = new Random(seed);
      const flows = await fastFlows(random);
      const outcomes = new Set<string>();
      for (const flow of flows)
        for (const from of ENDS) {
          const all = [...oddities(flow, from, random)];
          for (const [what, packets] of random.sample(all, LONG ? all.length : all.length >> 1)) {
            await makeFast(flow);
            const deliveries = await compare(flow, what, from, ...packets);
            outcomes.add(
              `${deliveries[otherEnd(from)].length} delivered, ${deliveries[from].length} returned`,
            );
          }
        }
      for (const outcome of ['1 delivered, 0', '2 delivered, 0', '0 delivered, 1', '0 delivered, 0'])
        expect(outcomes).toContain(`${outcome} returned`);
      compareConntrack(flows, 'after unusual packets');
    },
  );

  test.each(SEEDS)(
    `${path}: connections half-close, reset and reuse their ports alike (seed %i)`,
    async (seed) => {
      const random = new Random(seed);
      const [first = 'client', resets = 'client'] = [random.pick(ENDS), random.pick(ENDS)];
      const reuse = async (flows: readonly Flow[], what: string): Promise<readonly Flow[]> => {
        const next = flows.map(({ family, port }) => new Flow('tcp', family, port, random));
        for (const flow of next) await makeFast(await connect(flow), random.integer(1, 4), BURST);
        compareConntrack(next, `ports reused ${what}`);
        return next;
      };
      const closing = await fastFlows(random, ['tcp']);
      for (const flow of closing) {
        await makeFast(flow);
        await deliver(flow, first, { flags: fin | ack });
        await chatter(flow, ECHOES_TO_QUALIFY);
        for (let left = random.integer(1, 4); left > 0; left--) {
          await deliver(flow, otherEnd(first), DATA, BURST);
          await deliver(flow, first, {});
        }
      }
      compareConntrack(closing, 'half-closed');
      for (const flow of closing) {
        await deliver(flow, otherEnd(first), { flags: fin | ack });
        await deliver(flow, first, {});
      }
      compareConntrack(closing, 'closed');
      const resetting = await reuse(closing, 'after closing');
      for (const flow of resetting) {
        await makeFast(flow);
        await deliver(flow, resets, { flags: random.chance(0.5) ? rst : rst | ack });
      }
      // With the other seeds, the ports are reused before the agents have closed the entries.
      for (const flow of seed === SEED ? resetting : [])
        await until(
          `the entries of ${flow.name} expire soon`,
          () => Math.max(...timeoutsOf(flow)) <= CLOSE_SECONDS,
        );
      await reuse(resetting, 'after a reset');
    },
  );

  test(`${path}: packets of a cached connection from any other sender are dropped`, async () => {
    if (path === 'direct')
      await onBoth(({ b: { host } }) =>
        until(
          `${host.name} checks MAC addresses`,
          async () => !(await host.run(['nft', 'list', 'ruleset'])).includes('of-any-mac'),
        ),
      );
    for (const flow of await fastFlows(new Random(SEED))) {
      const { family } = flow;
      const device = family === 4 ? 'flannel.1' : 'flannel-v6.1';
      const outer = { from: ADDRESSES.nonMember[family], to: ADDRESSES.b[family] };
      const macs = await onBoth(({ a, b }) => Promise.all([macOf(a.host, device), macOf(b.host, device)]));
      await makeFast(flow);
      const forged = flow.peek('client', { length: 100 });
      expect(await compare(flow, "the client's packet", 'neighbour', forged)).toEqual(NOTHING);
      expect(await compare(flow, "the server's packet", 'client', flow.peek('server'))).toEqual(NOTHING);
      // A host does not check the MAC address of a peer whose direct path is down.
      if (path === 'direct')
        expect(await compare(flow, 'from another MAC', 'switch', forged)).toEqual(NOTHING);
      const tunnelled = macs.map((pair) => vxlanPacket(outer, pair, forged));
      expect(await compare(flow, 'from a non-member', 'switch', ...tunnelled)).toEqual(NOTHING);
    }
  });

  test(`${path}: the kernel's own TCP streams arrive whole`, async () => {
    for (const family of FAMILIES) {
      const address = socketAddress(ADDRESSES.server[family], KERNEL_PORT);
      const listener = inNamespace(fast.container('server').netns, () => BlockingSocket.listen(address));
      const client = inNamespace(fast.container('client').netns, () => BlockingSocket.connect(address));
      const server = listener.accept();
      const received = Buffer.alloc(12_000);
      await until('a stream takes the fast path', () => {
        let before = 0;
        for (let round = 0; round < 50; round++) {
          before = fast.forwarded(family);
          const data = Buffer.alloc(received.length, `${round},`);
          for (const [from, to] of [
            [client, server],
            [server, client],
          ] as const) {
            from.send(data);
            to.receive(received);
            expect(received.equals(data)).toBe(true);
          }
        }
        return fast.forwarded(family) === before;
      });
      for (const socket of [client, server, listener]) socket.close();
    }
    fast.discardDeliveries();
    await settle();
  });

  if (!isThorough) return;

  test(`${path}: connections follow an address to a new container`, async () => {
    const flows = await fastFlows(new Random(SEED));
    for (const end of LONG ? ENDS : (['server'] as const)) {
      for (const flow of flows) await makeFast(flow);
      await onBoth((network) => network.recreate(end));
      for (const flow of flows) await makeFast(flow);
    }
    compareConntrack(flows, 'with a new container');
  });

  test(`${path}: a new drop rule cuts a busy connection, and leaves an idle one alone`, async () => {
    const [idle, busy] = [await fastFlows(new Random(SEED)), await fastFlows(new Random(SEED + 1))];
    const rules = busy.flatMap(({ port }) => [`th sport ${port}`, `th dport ${port}`]);
    const heals = await keepSending(
      busy,
      onBoth(({ b }) => dropOnHost(b.host, 'forward', rules)),
    );
    for (const flow of busy)
      for (const end of ENDS)
        expect(await compare(flow, 'after the rule', end, flow.peek(end))).toEqual(NOTHING);
    for (const flow of idle) await makeFast(flow);
    for (const heal of heals) await heal();
    for (const flow of busy) await makeFast(flow);
    compareConntrack([...idle, ...busy], 'after the rule');
  });

  test(`${path}: idle connections resume`, async () => {
    const flows = await fastFlows(new Random(SEED));
    await delay(ENTRY_LIFETIME_MS);
    compareConntrack(flows, 'idle');
    for (const flow of flows) await makeFast(flow, 3, BURST);
    if (!LONG) return;
    for (const flow of flows.filter(({ protocol }) => protocol === 'tcp'))
      await until(`conntrack keeps ${flow.name} for days`, () => Math.min(...timeoutsOf(flow)) > 86_400);
  });
}

describe(`the fast path beside the ordinary path, TSFLANNEL_TEST_SEED=${SEED}`, () => {
  let heals: readonly Heal[] = [];
  afterAll(() => {
    for (const network of [ordinary, fast]) network?.close();
  });
  useLab(async (lab) => {
    [ordinary, fast] = await Promise.all([
      TappedNetwork.start(lab, 'plain', []),
      TappedNetwork.start(lab, 'fast', ['--fast-path']),
    ]);
    await awaitPath('direct');
    await settle();
  });

  const awaitPath = (path: 'direct' | 'vxlan'): Promise<unknown> =>
    onBoth((network) =>
      until(`${network.l2.name} takes the path ${path}`, () => network.takes(path), 150_000),
    );

  const changePath = async (path: 'direct' | 'vxlan', cause: () => Promise<unknown>): Promise<void> => {
    const flows = await fastFlows(new Random(SEED));
    await keepSending(
      flows,
      cause().then(() => awaitPath(path)),
    );
    for (const flow of flows) await makeFast(flow);
    compareConntrack(flows, 'on the new path');
  };

  compareOnPath('direct', true);

  test('busy connections move to the tunnel when the direct path fails', () =>
    changePath('vxlan', async () => {
      heals = await onBoth(({ l2 }) => dropOnSwitch(l2, CONTAINER_FRAMES));
    }));

  compareOnPath('vxlan', LONG);

  if (LONG)
    test('busy connections return to the direct path', () =>
      changePath('direct', () => Promise.all(heals.map((heal) => heal()))));
});
