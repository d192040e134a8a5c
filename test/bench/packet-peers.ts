/** Gives a pair of measured hosts an environment that changes their rules: a gateway between them, or many further peers. */
import { fileURLToPath } from 'node:url';
import { ipAdd, toIp } from '../../src/lib/net/ip.ts';
import { until } from '../support/eventually.ts';
import type { Agent } from '../support/lab/agent.ts';
import type { Host, L2, Lab } from '../support/lab/lab.ts';
import { knowsLeases } from './fleet-lab.ts';

const LEARNERS = fileURLToPath(new URL('./learners.js', import.meta.url));
const FIRST_PEER = toIp('10.99.1.101');

/**
 * Makes the default backend fall back to VXLAN, as between two sites. Each host reaches the other through a gateway, which is
 * a second address of that other host, so that packets take no further hop.
 */
export async function separateByGateway(a: Host, b: Host): Promise<void> {
  for (const [host, peer] of [
    [a, b],
    [b, a],
  ] as const) {
    const gateway = ipAdd(toIp(peer.address), 10);
    await peer.ip(`address add ${gateway}/22 dev eth0`);
    await host.ip(`route add ${peer.address} via ${gateway}`);
  }
}

export interface Cluster {
  readonly agents: readonly [Agent, Agent];
  readonly l2: L2;
  readonly network: string;
}

/** Joins simulated hosts until each agent has `count` peers. They share a namespace, whose kernel replies to their probes. */
export async function addPeers(lab: Lab, { agents, l2, network }: Cluster, count: number): Promise<void> {
  const [founder] = agents;
  const simulated = count - 1;
  const crowd = await lab.host(`${founder.host.name}peers`, { l2, address: `${FIRST_PEER}/22` });
  const further = Array.from({ length: simulated - 1 }, (_, index) => ipAdd(FIRST_PEER, index + 1));
  await crowd.configure([
    ...further.map((address) => `address add ${address}/22 dev eth0`),
    `route add local ${network} dev lo table main`,
    ...agents.map(({ subnet, host }) => `route add ${subnet} via ${host.address}`),
  ]);

  const words = [await founder.createToken(), founder.host.address, FIRST_PEER, `${simulated}`];
  await knowsLeases(crowd.start([process.execPath, LEARNERS, ...words], { ownSession: true }), count + 1);

  for (const { host } of agents)
    await until(`${host.name} counts the packets to its peers`, async () =>
      (await host.run(['nft', 'list', 'tables'])).includes('tsflannel-traffic'),
    );
}
