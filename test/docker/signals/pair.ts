/**
 * Two hosts with real Docker, each with a container on the shared network and one on the named network `shop`. They
 * share a LAN, or have a router between them. Prometheus scrapes them over a management network, on eth1.
 */

import {
  type DockerContainer,
  ENGINES,
  type Engine,
  startEngine,
} from '../../support/docker/docker-engine.ts';
import { becomes, passes, until } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import type { Host, Lab } from '../../support/lab/lab.ts';
import { Prometheus } from './prometheus.ts';

export type Path = 'direct' | 'vxlan';

const METRICS_PORT = '9100';
/** Traffic returns to the direct path at most once a minute. */
const RECOVERY_MS = 150_000;

export interface Side {
  readonly agent: Agent;
  readonly engine: Engine;
  readonly shared: DockerContainer;
  readonly named: DockerContainer;
}

export interface Pair {
  readonly path: Path;
  readonly peer: Side;
  /** The host that the faults are applied to. A reboot replaces its engine and containers. */
  victim: Side;
  readonly prometheus: Prometheus;
}

export async function startPair(lab: Lab, path: Path): Promise<Pair> {
  const [near, far, management] = await Promise.all([lab.l2('near'), lab.l2('far'), lab.l2('mgmt')]);
  await lab.router('router', [
    { l2: near, address: '10.99.1.1/24' },
    { l2: far, address: '10.99.2.1/24' },
  ]);
  const host = (name: string, lan: 1 | 2, number: number): Promise<Host> =>
    lab.host(name, {
      l2: lan === 1 ? near : far,
      address: `10.99.${lan}.${number}/24`,
      gateway: `10.99.${lan}.1`,
      second: { l2: management, address: `10.99.9.${number}/24` },
    });
  const env = { TSFLANNEL_HEALTHZ_IP: '0.0.0.0', TSFLANNEL_HEALTHZ_PORT: METRICS_PORT };
  const a = new Agent(await host('a', 1, 11), undefined, env);
  const b = new Agent(await host('b', path === 'direct' ? 1 : 2, 12), undefined, env);

  const targets = ['10.99.9.11', '10.99.9.12'].map((ip) => `${ip}:${METRICS_PORT}`);
  const monitor = await lab.host('monitor', { l2: management, address: '10.99.9.2/24' });
  const prometheus = new Prometheus(monitor, targets);

  const { token } = await a.init();
  await b.join(token, [a.host.address]);
  await a.json(['network', 'create', 'shop', '--timeout', '60s']);
  const [peer, victim] = await Promise.all([startContainers(a), startContainers(b)]);

  const pair = { path, peer, victim, prometheus };
  await becomes('the scraped targets', () => prometheus.scrapedTargets(), targets);
  await isSound(pair);
  return pair;
}

export async function startContainers(agent: Agent): Promise<Side> {
  const { netns, directory, name } = agent.host;
  const engine = await startEngine(netns, directory, [`--bip=${agent.gateway}`], ENGINES.at(-1));
  const shared = await engine.runContainer(`shared-${name}`);

  await passes('Docker has the network shop', () => engine.docker(['network', 'inspect', 'shop']));
  const named = await engine.runContainer(`named-${name}`, ['--network=shop']);
  return { agent, engine, shared, named };
}

function flows({ peer, victim }: Pair): readonly (readonly [from: DockerContainer, to: DockerContainer])[] {
  return [
    [peer.shared, victim.shared],
    [victim.shared, peer.shared],
    [peer.named, victim.named],
    [victim.named, peer.named],
  ];
}

/** Whether pings pass in both directions on both networks. A cached neighbour would hide some faults for a while. */
export async function pingsPass(pair: Pair): Promise<boolean> {
  const pings = flows(pair).map(([from, to]) =>
    from.namespace.tryRun(['sh', '-c', `ip neighbour flush all; exec ping -c 1 -W 2 ${to.address}`]),
  );
  return (await Promise.all(pings)).every(({ code }) => code === 0);
}

/** Waits until pings pass on the pair's path, both hosts are healthy, and no alert is active. */
export async function isSound(pair: Pair): Promise<void> {
  const { path, peer, victim, prometheus } = pair;
  for (const { agent } of [peer, victim])
    await agent.shows({ health: 'healthy', peers: [{ path }] }, RECOVERY_MS);
  await until('pings pass', () => pingsPass(pair));
  await becomes('the active alerts', () => prometheus.activeAlerts(), []);
}

/** Returns a function that runs a script on the victim, with variables for its present addresses and devices. */
export async function shellOf({ peer, victim }: Pair): Promise<(script: string) => Promise<string>> {
  const { host, subnet, gateway } = victim.agent;
  const [port] = JSON.parse(await host.ip('-json link show master docker0'));
  const [route] = JSON.parse(await host.ip(`-json route get fibmatch ${victim.named.address}`));
  const env = {
    ADDRESS: `${host.address}/24`,
    LAN: host.address.replace(/\d+$/, '0/24'),
    ROUTER: host.address.replace(/\d+$/, '1'),
    SUBNET: subnet,
    GATEWAY: gateway,
    VETH: port.ifname,
    SHOP_BRIDGE: route.dev,
    SHOP_RANGE: route.dst,
    SHOP_GATEWAY: route.prefsrc,
    PEER: peer.agent.host.address,
    PEER_SUBNET: peer.agent.subnet,
  };
  return (script) => host.run(['sh', '-euc', script], { env });
}
