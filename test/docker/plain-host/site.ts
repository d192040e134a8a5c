/** The same networks, containers and published ports on any Docker host, and a survey of who reaches which of them. */
import { once } from 'node:events';
import { isIP } from 'node:net';
import type { Engine } from '../../support/docker/docker-engine.ts';
import type { Host } from '../../support/lab/lab.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { ARRIVES_MS, DROPPED_MS, happens, listen, open } from '../../support/lab/sockets.ts';

/** `shared` has the member's subnet. `docker0` is there only if it is not that network. */
export type NetworkRole = 'shared' | 'named' | 'docker0' | 'ordinary' | 'internal';
export type ClientRole = NetworkRole | 'host' | 'LAN' | 'peer' | "peer's shared" | "peer's private";

export interface Client {
  readonly role: ClientRole;
  readonly name: string;
  readonly namespace: Namespace;
}

export interface Target {
  /** The same on each host. */
  readonly name: string;
  readonly kind: 'container' | 'published port' | 'program';
  /** The network of the address that the client connects to. */
  readonly at: NetworkRole | 'LAN' | 'loopback';
  readonly address: string;
  readonly port: number;
}

export interface Connection {
  readonly client: Client;
  readonly target: Target;
}

/** The connections that work, by a name that is the same on each host. */
export type Survey = ReadonlyMap<string, Connection>;

export interface Site {
  readonly clients: readonly Client[];
  readonly targets: readonly Target[];
}

export interface SiteNetwork {
  readonly role: NetworkRole;
  readonly name: string;
  /** IPv4 first. */
  readonly gateways: readonly string[];
}

interface SitePlan {
  readonly host: Host;
  readonly engine: Engine;
  readonly lanAddresses: readonly string[];
  /** The shared network first. */
  readonly networks: readonly SiteNetwork[];
  /** Whether each network has a second container. */
  readonly hasNeighbours: boolean;
}

/** The wait for a response that this process sends itself. */
const OWN_RESPONSE_MS = 1_000;
const PUBLISHED = 80;
const UNPUBLISHED = 81;
export const PROGRAM_PORT = 7_000;

export async function buildSite(plan: SitePlan): Promise<Site> {
  const { host, networks } = plan;
  await listen(host, [PROGRAM_PORT]);
  const parts = await Promise.all(
    networks.map((network, index) => populate(plan, network, 8_000 + 10 * index)),
  );
  return {
    clients: [{ role: 'host', name: 'host', namespace: host }, ...parts.flatMap(({ clients }) => clients)],
    targets: [
      ...atEachAddress(plan, 'program', 'program of the host', PROGRAM_PORT),
      ...parts.flatMap(({ targets }) => targets),
    ],
  };
}

async function populate(plan: SitePlan, { role, name }: SiteNetwork, firstPort: number): Promise<Site> {
  const { engine, networks, hasNeighbours } = plan;
  const bindings = [
    { on: 'all addresses', prefix: '', port: firstPort },
    { on: 'loopback', prefix: '127.0.0.1:', port: firstPort + 1 },
    { on: 'the shared gateway', prefix: `${networks[0]?.gateways[0]}:`, port: firstPort + 2 },
  ];
  const publish = bindings.map(({ prefix, port }) => `--publish=${prefix}${port}:${PUBLISHED}`);
  const server = await engine.runContainer(role, ['--network', name, ...publish]);
  await listen(server.namespace, [PUBLISHED, UNPUBLISHED]);

  const targets: Target[] = bindings.flatMap(({ on, port }) =>
    atEachAddress(plan, 'published port', `${role} container published on ${on}`, port),
  );
  for (const address of [server.address, server.ipv6].filter((each) => each !== ''))
    for (const port of [PUBLISHED, UNPUBLISHED])
      targets.push({ name: `${role} container, port ${port}`, kind: 'container', at: role, address, port });

  const clients = [{ role, name: `${role} container`, namespace: server.namespace }];
  if (hasNeighbours) {
    const { namespace } = await engine.runContainer(`${role}-neighbour`, ['--network', name]);
    clients.push({ role, name: `${role} neighbour`, namespace });
  }
  return { clients, targets };
}

function atEachAddress(plan: SitePlan, kind: Target['kind'], name: string, port: number): readonly Target[] {
  const target = (at: Target['at'], address: string): Target => ({
    name: `${name}, at the ${at} address`,
    kind,
    at,
    address,
    port,
  });
  return [
    target('loopback', '127.0.0.1'),
    ...plan.lanAddresses.map((address) => target('LAN', address)),
    ...plan.networks.flatMap(({ role, gateways }) => gateways.map((address) => target(role, address))),
  ];
}

export async function survey(site: Site, outside: Site, hasProxy: boolean): Promise<Survey> {
  const working = new Map<string, Connection>();
  const attempt = async (client: Client, target: Target): Promise<void> => {
    if (await reaches(client, target, hasProxy))
      working.set(`${client.name} -> ${target.name} (IPv${isIP(target.address)})`, { client, target });
  };
  for (const client of [...site.clients, ...outside.clients])
    await Promise.all([...site.targets, ...outside.targets].map((target) => attempt(client, target)));
  return working;
}

/**
 * Only a response counts, because Docker itself accepts connections that the kernel does not forward. Without its proxy,
 * it never serves them.
 */
async function reaches(
  { namespace }: Client,
  { address, port }: Target,
  hasProxy: boolean,
): Promise<boolean> {
  const socket = open(namespace, address, port);
  try {
    if (!(await happens(once(socket, 'connect'), DROPPED_MS))) return false;
    await happens(once(socket, 'readable'), hasProxy ? ARRIVES_MS : OWN_RESPONSE_MS);
    return socket.readableLength > 0;
  } catch {
    return false;
  } finally {
    socket.destroy();
  }
}
