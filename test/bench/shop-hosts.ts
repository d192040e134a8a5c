/** Two or three hosts on one LAN, with the newest Docker and the named network `shop`. */

import { ENGINES, type Engine, startEngine } from '../support/docker/docker-engine.ts';
import { Agent } from '../support/lab/agent.ts';
import type { Lab } from '../support/lab/lab.ts';
import { PATIENT } from './agents.ts';

export interface ShopHost {
  readonly agent: Agent;
  readonly engine: Engine;
}

export type ShopHosts = readonly [ShopHost, ShopHost, ShopHost];

export type ShopPair = readonly [ShopHost, ShopHost];

/** `prefix` tells the hosts of several clusters apart, and `file` is their executable. */
export async function startShopHosts(lab: Lab, prefix: string, file: string): Promise<ShopHosts> {
  const startHost = await hostStarter(lab, prefix, file);
  return await formCluster([await startHost(1), await startHost(2), await startHost(3)] as const);
}

/** Like `startShopHosts`. `options` are those of the first host's agent. */
export async function startShopPair(
  lab: Lab,
  prefix: string,
  file: string,
  options: readonly string[] = [],
): Promise<ShopPair> {
  const startHost = await hostStarter(lab, prefix, file);
  return await formCluster([await startHost(1), await startHost(2)] as const, options);
}

async function hostStarter(
  lab: Lab,
  prefix: string,
  file: string,
): Promise<(number: number) => Promise<ShopHost>> {
  const l2 = await lab.l2(`${prefix}x`);
  return async (number) => {
    const address = `10.99.1.1${number}/24`;
    const host = await lab.host(`${prefix}${number}`, { l2, address, gateway: '10.99.1.1' });
    host.resolvConf('nameserver 10.99.1.1\n');
    const engine = await startEngine(host.netns, host.directory, [], ENGINES.at(-1));
    return { engine, agent: new Agent(host, file) };
  };
}

async function formCluster<Hosts extends readonly [ShopHost, ...ShopHost[]]>(
  hosts: Hosts,
  options: readonly string[] = [],
): Promise<Hosts> {
  const [{ agent: first }, ...others] = hosts;
  const { token } = await first.init(options);
  for (const { agent } of others) await agent.join(token, [first.host.address]);
  for (const { agent } of hosts) await agent.json(['docker-opts', '--apply']);
  await first.json(['network', 'create', 'shop', ...PATIENT]);
  return hosts;
}
