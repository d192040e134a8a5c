/**
 * Measures a restricted network of 2,000 containers on 20 hosts: how soon a new container reaches another host,
 * how soon a revocation cuts a connection, and the speed of packets against an open network. Only the containers
 * that send have a namespace. All agents but two stop once they have announced their containers, because they
 * would share this machine's cores.
 */

import { setTimeout as delay } from 'node:timers/promises';
import { until } from '../support/eventually.ts';
import type { FakeContainer } from '../support/fakes/fake-engine.ts';
import type { Agent } from '../support/lab/agent.ts';
import { directPaths } from '../support/lab/cluster.ts';
import { Echo } from '../support/lab/echo.ts';
import { Lab } from '../support/lab/lab.ts';
import { type LightContainer, LightHost } from '../support/lab/light-containers.ts';
import { listen, seenAs } from '../support/lab/sockets.ts';
import { ALLOW_FROM, composeLabels } from '../support/samples/restricted.ts';
import { PATIENT } from './agents.ts';
import { measurePacketCost, type PacketCost, type Pair } from './packet-cost.ts';
import { type Summary, summary } from './statistics.ts';

const HOSTS = 20;
const CONTAINERS = 2_000;
const SERVICES = ['web', 'api', 'worker', 'cache', 'db'];
const RUNS = 7;
const ROUNDS = 201;
/** Lets the agents finish with one change before the next is timed. */
const REST_MS = 4_000;

export interface RestrictedFigures {
  /** From Docker's event until a connection to another host, begun at that moment, has got its response. */
  readonly firstConnectionMs: Summary | null;
  /** From the request to the agent until the last echo on an open connection. */
  readonly revocationMs: number;
  /** Relative to an open network in a cluster without restrictions. */
  readonly betweenHosts: PacketCost | undefined;
  readonly onOneBridge: PacketCost | undefined;
}

export async function measureRestricted(progress: (text: string) => void): Promise<RestrictedFigures> {
  await using lab = await Lab.createPlain();
  const open = await startHosts(lab, 'o', 2, []);
  const restricted = await startHosts(lab, 'r', HOSTS, ['--policy=enforce', '--allow-from=edge/traefik']);
  try {
    const [near, far] = restricted;
    const baseline = await measuredPairs(open);
    const pairs = await measuredPairs(restricted);
    progress(`${CONTAINERS} containers on a restricted network`);
    await fill(restricted);

    progress('new containers');
    const times: number[] = [];
    for (let run = 0; run < RUNS; run++) times.push(await timeFirstConnection(near, far, `new-${run}`));
    const revocationMs = await timeRevocation(near, pairs.remote.server);
    await delay(REST_MS);
    const [, betweenHosts] = await measurePacketCost([baseline.remote, pairs.remote], ROUNDS);
    const [, onOneBridge] = await measurePacketCost([baseline.local, pairs.local], ROUNDS);
    return { firstConnectionMs: summary(times), revocationMs, betweenHosts, onOneBridge };
  } finally {
    for (const { engine } of [...open, ...restricted]) await engine[Symbol.asyncDispose]();
  }
}

type Hosts = readonly [LightHost, LightHost, ...LightHost[]];

async function startHosts(
  lab: Lab,
  prefix: string,
  count: number,
  options: readonly string[],
): Promise<Hosts> {
  const l2 = await lab.l2(prefix);
  const create = async (number: number): Promise<LightHost> => {
    const host = await lab.host(`${prefix}${number}`, { l2, address: `10.99.1.${number}/24` });
    await host.sysctl('net.bridge.bridge-nf-call-iptables', 0);
    return await LightHost.on(lab, host);
  };
  const hosts: [...Hosts] = [await create(1), await create(2)];
  while (hosts.length < count) hosts.push(await create(hosts.length + 1));
  const [{ agent: first }, second] = hosts;
  await first.init(['--iface=eth0']);
  await join(first, second);
  await directPaths([first, second.agent]);
  await first.json(['network', 'create', 'web', ...options, ...PATIENT]);
  return hosts;
}

async function join(first: Agent, { agent }: LightHost): Promise<void> {
  await agent.join(
    await first.createToken(),
    [first.host.address],
    ['--iface=eth0', '--learner', ...PATIENT],
  );
}

async function run(host: LightHost, project: string, service: string): Promise<LightContainer> {
  const container = await host.create(
    `${host.agent.host.name}-${project}-${service}`,
    'web',
    composeLabels(project, service),
  );
  host.start(container.entry);
  await listen(container.namespace);
  return container;
}

async function measuredPairs([near, far]: Hosts): Promise<{ remote: Pair; local: Pair }> {
  const client = (await run(near, 'shop', 'api')).namespace;
  return {
    remote: { client, server: (await run(far, 'shop', 'db')).namespace },
    local: { client, server: (await run(near, 'shop', 'cache')).namespace },
  };
}

/** Spreads 400 projects, so that each container of a host belongs to another. */
async function fill(hosts: Hosts): Promise<void> {
  const [{ agent: first }] = hosts;
  for (const [place, host] of hosts.entries()) {
    const isMeasured = place < 2;
    if (!isMeasured) await join(first, host);
    const entries: FakeContainer[] = [];
    for (let number = place; number < CONTAINERS; number += hosts.length) {
      const project = `app${Math.floor(number / SERVICES.length)}`;
      const service = SERVICES[number % SERVICES.length] ?? '';
      const labels = {
        ...composeLabels(project, service),
        ...(service === 'db' && { [ALLOW_FROM]: 'api:5432' }),
      };
      entries.push((await host.describe(`${project}-${service}-1`, 'web', labels)).entry);
    }
    host.start(...entries);
    const isAnnounced = async (): Promise<boolean> => {
      const { permissions = [] } = await first.ask('networkInspect', { network: 'web' });
      return permissions.length > (place + 1) * entries.length;
    };
    await until('its containers are announced', isAnnounced);
    if (!isMeasured) await host.agent.stop();
  }
}

/** The client is the first container of its project on its host, so that host needs new chains. */
async function timeFirstConnection(near: LightHost, far: LightHost, project: string): Promise<number> {
  const server = await run(far, project, 'db');
  const client = await near.create(`${project}-api`, 'web', composeLabels(project, 'api'));
  await delay(REST_MS);
  const startMs = performance.now();
  near.start(client.entry);
  await seenAs(client.namespace, server.address);
  const tookMs = performance.now() - startMs;
  await delay(REST_MS);
  return tookMs;
}

async function timeRevocation(near: LightHost, server: Pair['server']): Promise<number> {
  const proxy = await run(near, 'edge', 'traefik');
  await delay(REST_MS);
  using echo = await Echo.open(proxy.namespace, server, server.address);
  const startMs = performance.now();
  // The call fails afterwards, because most containers have no interface.
  const command = near.agent.ask('networkUpdate', { network: 'web', allowFrom: [] }).catch(() => null);
  let lastEchoMs = startMs;
  while (await echo.echoes(REST_MS)) {
    lastEchoMs = performance.now();
    await delay(10);
  }
  await command;
  return Math.round(lastEchoMs - startMs);
}
