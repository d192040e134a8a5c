/** Under random faults, names, service addresses and discovery lead to the application that is meant. */
import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { Random } from '../../raft/sim/random.ts';
import { listDigest, loggedList } from '../../src/cluster/lists/host-list.ts';
import { destinationsOf } from '../../src/services/addresses/destinations.ts';
import type { Catalog } from '../../src/services/catalog/catalog.ts';
import { visibleContainers } from '../../src/services/discovery/visible-containers.ts';
import { Directory } from '../../src/services/dns/resolve/directory.ts';
import { targetsToOffer } from '../../src/services/dns/resolve/lookup.ts';
import { addressesOf } from '../../src/services/dns/resolve/target.ts';
import { node } from '../unit/cluster/state/samples.ts';
import { APPLICATIONS, pairOf, type SimulatedHost, World } from './catalog-world.ts';

const SEEDS = process.env['TSFLANNEL_TEST_LONG'] === '1' ? 100 : 3;
const ROUNDS = 40;
const TICK_MS = 200;
/** The promised time in which two agents that reach a voter know each other's containers. */
const PROMISE_MS = 2_000;

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

type Event = (world: World, host: SimulatedHost) => unknown;

const redeploy: Event = ({ random }, host) =>
  host.isOn && host.run(random.sample(APPLICATIONS, random.integer(0, 2)));

const repair: Event = ({ cuts, hosts }, host) => {
  host.isOn = true;
  host.canWrite = true;
  for (const other of hosts) cuts.delete(pairOf(host, other));
  host.startAgent();
};

const FAULTS: readonly Event[] = [
  (_, host) => host.stopAgent(),
  async function restartAgent(_, host) {
    await host.stopAgent();
    if (host.isOn) host.startAgent();
  },
  async function cutPower(_, host) {
    await host.stopAgent();
    host.isOn = false;
    host.run([]);
  },
  function stallDisk(_, host) {
    host.canWrite = false;
  },
  function partition({ cuts, hosts, random }, host) {
    for (const other of hosts) if (other !== host && random.chance(0.5)) cuts.add(pairOf(host, other));
  },
];

async function pass(world: World, ms: number): Promise<void> {
  for (let passed = 0; passed < ms; passed += TICK_MS) {
    world.tick();
    await vi.advanceTimersByTimeAsync(TICK_MS);
  }
}

/** The addresses on one host to which each feature leads the clients of an application. */
function routesTo({ hosts, services }: Catalog, server: SimulatedHost, application: string) {
  const onServer = (addresses: readonly string[]) =>
    addresses.filter((each) => each.startsWith(`10.6.${server.id}.`));
  const named = targetsToOffer(new Directory(hosts).containersNamed(application), () => 0);
  const service = services.filter(({ name }) => name === `${application}-service`);
  const listed = visibleContainers(hosts).containers.filter(({ name }) => name === application);
  return {
    dns: onServer(named.flatMap(addressesOf)),
    service: onServer(service.flatMap((each) => destinationsOf(each).reachable)),
    discovery: onServer(listed.map(({ address }) => address)),
  };
}

/** Returns how many of the checked pairs could not have relied on the log. */
function check(world: World, round: number): number {
  let withoutLog = 0;
  for (const client of world.hosts) {
    for (const server of world.hosts) {
      const haveVoter = world.voters.some(
        (voter) => world.areConnected(client, voter) && world.areConnected(server, voter),
      );
      if (client.agent === null || (server.isOn && !haveVoter)) continue;
      if (server.isOn && (!client.canWrite || world.leaderOf(server) === null)) withoutLog += 1;
      for (const application of APPLICATIONS) {
        const right = [...server.running].flatMap(([address, name]) => (name === application ? address : []));
        const what = `round ${round}: ${application} on host ${server.id} as host ${client.id} sees it`;
        expect(routesTo(client.agent.keeper.catalog, server, application), what).toEqual({
          dns: right,
          service: right,
          discovery: right,
        });
      }
    }
  }
  return withoutLog;
}

test.each(Array.from({ length: SEEDS }, (_, seed) => seed + 1))(
  'hosts that reach a voter agree within two seconds, and the log catches up afterwards (seed %i)',
  async (seed) => {
    const random = new Random(seed);
    const world = new World(random, seed % 2 === 0 ? 1 : 3, 2);
    const anyHost = () => random.pick(world.hosts) as SimulatedHost;
    for (const host of world.hosts) host.startAgent();
    let withoutLog = 0;
    for (let round = 0; round < ROUNDS; round++) {
      for (const event of random.sample(
        [...FAULTS, repair, repair, repair, redeploy, redeploy, redeploy],
        4,
      )) {
        await event(world, anyHost());
        await pass(world, random.integer(0, 2) * TICK_MS);
      }
      redeploy(world, anyHost());
      await pass(world, PROMISE_MS);
      withoutLog += check(world, round);
    }

    for (const host of world.hosts) repair(world, host);
    await pass(world, 10_000);
    check(world, ROUNDS);
    for (const { id, agent } of world.hosts) {
      const own = agent?.keeper.catalog.own;
      expect(listDigest(loggedList(world.shop.log.state, node(id)))).toBe(own && listDigest(own));
    }
    for (const host of world.hosts) await host.stopAgent();
    expect(world.errors).toEqual([]);
    expect(withoutLog).toBeGreaterThan(0);
  },
);
