/** Two projects, a proxy, a plain container and a `compose run` on three hosts, and who may reach whom. */

import { becomes } from '../eventually.ts';
import type { Agent } from '../lab/agent.ts';
import { type Peer, TRAFFIC, type Traffic, type Trial } from '../lab/reachability.ts';

export const ALLOW_FROM = 'io.tsflannel.allow-from';
export const ENFORCE = ['--policy', 'enforce', '--allow-from', 'edge/traefik:80'];

export function composeLabels(project: string, service: string, isOneOff = false): Record<string, string> {
  return {
    'com.docker.compose.project': project,
    'com.docker.compose.service': service,
    'com.docker.compose.oneoff': isOneOff ? 'True' : 'False',
  };
}

export function labelOptions(labels: Readonly<Record<string, string>>): readonly string[] {
  return Object.entries(labels).map(([key, value]) => `--label=${key}=${value}`);
}

const DB = { ...composeLabels('shop', 'db'), [ALLOW_FROM]: 'api:5432, /backup:5432/udp' };

export const CAST: readonly { name: string; on: string; labels: Record<string, string> }[] = [
  { name: 'proxy', on: 'a', labels: composeLabels('edge', 'traefik') },
  { name: 'api-a', on: 'a', labels: composeLabels('shop', 'api') },
  { name: 'db-a', on: 'a', labels: { ...DB, 'io.tsflannel.service': 'store' } },
  { name: 'blog-a', on: 'a', labels: composeLabels('blog', 'web') },
  { name: 'api-run', on: 'b', labels: composeLabels('shop', 'api', true) },
  { name: 'backup', on: 'b', labels: { 'io.tsflannel.dns': 'false' } },
  { name: 'db-b', on: 'b', labels: DB },
  { name: 'blog-c', on: 'c', labels: composeLabels('blog', 'db') },
];

/** Written by hand, as patterns of the client's and the server's name. */
const PERMITTED: readonly (readonly [RegExp, readonly Traffic[]])[] = [
  [/^proxy /, ['80/tcp', 'ping']],
  [/^(api|db)-\w+ api-/, TRAFFIC],
  [/^api-\w+ db-/, ['5432/tcp', 'ping']],
  [/^backup db-/, ['5432/udp', 'ping']],
  [/^db-\w+ db-/, TRAFFIC],
  [/^blog-\w+ blog-/, TRAFFIC],
];

/** All traffic from the clients to the other servers, with its outcome under `ENFORCE`. */
export function matrix(
  clients: readonly Peer[],
  servers: readonly Trial['server'][] = clients,
): readonly Trial[] {
  return clients.flatMap((client) =>
    servers
      .filter((server) => server !== client)
      .flatMap((server) => {
        const [, permitted = []] =
          PERMITTED.find(([names]) => names.test(`${client.name} ${server.name}`)) ?? [];
        return TRAFFIC.map((traffic) => ({ client, server, traffic, passes: permitted.includes(traffic) }));
      }),
  );
}

/** Waits until a voter reaches every agent. `network update` skips a host that has not reconnected after a restart. */
export async function allHostsRespond(voter: Agent, network: string): Promise<void> {
  const unreachable = async (): Promise<readonly string[]> => {
    const { hosts } = await voter.ask('networkInspect', { network });
    return hosts.filter(({ state }) => state === 'unreachable').map(({ node }) => node.name);
  };
  await becomes('the hosts that are not responding', unreachable, []);
}
