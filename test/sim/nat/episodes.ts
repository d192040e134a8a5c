/**
 * Runs a world through faults and their repair, one at a time, and checks after each:
 *
 * - A pair of hosts that the fault hits is connected again within the fault's time limit.
 * - Every other pair stays connected, so no endpoint that works is given up for one that does not.
 * - In the end every pair whose agents run uses the best kind of endpoint that its routers allow.
 */
import { Random } from '../../../raft/sim/random.ts';
import { compareKinds } from '../../../src/dataplane/endpoints/addresses.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import type { Kernel } from './kernel.ts';
import { type Pair, World } from './world.ts';

/** The longest time between two round trips of a pair that is connected, with a few probes lost. */
const CONNECTED_MS = 2_000;
/** The time for the best endpoint to be found. */
const SETTLE_MS = 30_000;
const EPISODES = 3;
/** The time that the cluster takes to put a new public address into the lease. */
const ANNOUNCE_MS = 6_000;
/** The time between the packets of heavy traffic. Several are always in flight. */
const STREAM_MS = 4;

interface Fault {
  /** The longest outage of a pair that is hit. */
  readonly limitMs: number;
  readonly hits: (pair: Pair) => boolean;
  readonly repair?: () => void;
}

/** Each function causes its fault, or returns null if this world has no place for it. */
const FAULTS: Readonly<Record<string, (world: World, random: Random) => Fault | null>> = {
  'a relay dies': (world, random) => killRelay(world, random, false),
  'a relay dies while the agent of a peer is stopped': (world, random) => killRelay(world, random, true),
  'a public address changes': (world, random) => changeAddress(world, random, false),
  'a public address changes while an agent behind it is stopped': (world, random) =>
    changeAddress(world, random, true),
  'the direct way is cut, and returns under heavy traffic': (world, random) => {
    const pair = random.pick(world.pairs.filter(([, b]) => b.network.gateway !== null));
    if (pair === undefined) return null;
    world.cut = pair;
    const repair = (): void => {
      stream(world, pair, world.timeline.now + SETTLE_MS);
      world.cut = null;
    };
    return { limitMs: 10_000, hits: touching(world, pair), repair };
  },
  'an agent is stopped': (world, random) => {
    const host = random.pick(world.hosts);
    return host ? { limitMs: 0, hits: () => false, repair: stopAgent(world, host) } : null;
  },
  'somebody breaks an endpoint at both ends': (world, random) => {
    const pair = random.pick(world.pairs);
    if (pair === undefined) return null;
    const hits = touching(world, pair);
    for (const [a, b] of bothWays(pair)) a.peer(b).endpoint = { ip: toIp('192.0.2.1'), port: 9 };
    return { limitMs: 10_000, hits };
  },
};

function killRelay(world: World, random: Random, stopsAgent: boolean): Fault | null {
  const pair = random.pick(world.pairs.filter((each) => world.relayBetween(...each) !== null));
  const relay = pair && world.relayBetween(...pair);
  if (!pair || !relay) return null;
  const restart = stopsAgent ? stopAgent(world, pair[random.chance(0.5) ? 0 : 1]) : null;
  const hits = touching(world, [relay]);
  relay.isOn = false;
  world.agents.delete(relay);
  const repair = (): void => {
    relay.isOn = true;
    world.startAgent(relay);
    restart?.();
  };
  return { limitMs: 10_000, hits, repair };
}

function changeAddress(world: World, random: Random, stopsAgent: boolean): Fault | null {
  const host = random.pick(world.hosts.filter(({ network }) => network.gateway !== null));
  const router = host?.network.chain.at(-1);
  if (host === undefined || router === undefined) return null;
  const restart = stopsAgent ? stopAgent(world, host) : null;
  const hits = touching(
    world,
    world.hosts.filter(({ network }) => network.chain.includes(router)),
  );
  router.ip = world.freshAddress();
  router.reset();
  world.timeline.after(ANNOUNCE_MS, () => world.announceAddresses());
  const repair = (): void => {
    restart?.();
    world.announceAddresses();
  };
  return { limitMs: 15_000, hits, repair };
}

/** Returns the function that starts the agent again. */
function stopAgent(world: World, host: Kernel): () => void {
  world.agents.delete(host);
  return () => world.startAgent(host);
}

/** The test for the pairs that include one of these hosts, or are relayed by one now. */
function touching(world: World, hosts: readonly Kernel[]): (pair: Pair) => boolean {
  const hit = world.pairs.filter(([a, b]) =>
    [a, b, world.relayBetween(a, b), world.relayBetween(b, a)].some((host) => host && hosts.includes(host)),
  );
  return (pair) => hit.includes(pair);
}

function stream(world: World, pair: Pair, untilMs: number): void {
  for (const [a, b] of bothWays(pair)) a.tunnel(b, () => {});
  if (world.timeline.now < untilMs) world.timeline.after(STREAM_MS, () => stream(world, pair, untilMs));
}

function bothWays([a, b]: Pair): readonly Pair[] {
  return [
    [a, b],
    [b, a],
  ];
}

/** Lets the world settle, and checks it. Returns the longest outage of a pair that is hit. */
function settle(world: World, what: string, { limitMs, hits }: Fault): number {
  const { timeline } = world;
  const watched = world.pairs
    .filter((pair) => pair.every(({ isOn }) => isOn))
    .map((pair) => ({ pair, lastMs: timeline.now, outageMs: 0 }));
  world.onRoundTrip = (a, b) => {
    const entry = watched.find(({ pair }) => pair.includes(a) && pair.includes(b));
    if (entry === undefined) return;
    entry.outageMs = Math.max(entry.outageMs, timeline.now - entry.lastMs);
    entry.lastMs = timeline.now;
  };
  timeline.runUntil(timeline.now + SETTLE_MS);
  for (const { pair } of watched) world.onRoundTrip(...pair);
  for (const { pair, outageMs } of watched) {
    const names = `${what}: ${pair[0].name} and ${pair[1].name}`;
    if (outageMs > (hits(pair) ? limitMs : CONNECTED_MS))
      world.fail(`${names} were apart for ${Math.round(outageMs)} ms`);
    const best = world.bestKind(pair);
    for (const [a, b] of pair.every((host) => world.agents.has(host)) ? bothWays(pair) : [])
      if (compareKinds(world.kindInUse(a, b), best) > 0)
        world.fail(`${names} use ${world.kindInUse(a, b)}, not ${best}`);
  }
  return Math.max(0, ...watched.filter(({ pair }) => hits(pair)).map(({ outageMs }) => outageMs));
}

export interface Outcome {
  readonly failure: string | null;
  /** The longest outage, by fault. */
  readonly outagesMs: ReadonlyMap<string, number>;
}

export const FAULT_NAMES: readonly string[] = Object.keys(FAULTS);

export function runSeed(seed: number, { hasHandover } = { hasHandover: true }): Outcome {
  const random = new Random(seed);
  const world = new World(random.fork(), hasHandover);
  const outagesMs = new Map([['start', settle(world, 'start', { limitMs: 20_000, hits: () => true })]]);
  for (const [name, cause] of random.sample(Object.entries(FAULTS), EPISODES)) {
    const fault = world.failure === null ? cause(world, random) : null;
    if (fault === null) continue;
    outagesMs.set(name, settle(world, name, fault));
    const dead = world.hosts.filter(({ isOn }) => !isOn);
    fault.repair?.();
    settle(world, `after "${name}"`, {
      limitMs: 15_000,
      hits: (pair) => pair.some((host) => dead.includes(host)),
    });
  }
  return { failure: world.failure && `seed ${seed} ${world.failure}`, outagesMs };
}
