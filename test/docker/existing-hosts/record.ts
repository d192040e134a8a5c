/** Records the addresses and bridge ports of the hosts, and who reaches what. */

import type { DebianRoot } from '../../support/docker/debian-root.ts';
import { Namespace } from '../../support/lab/namespace.ts';
import { type Client, PROGRAM_PORT, type Survey, survey, type Target } from '../plain-host/site.ts';
import { CLOSED_PORT, type ExistingHost, type Server, type Site } from './hosts.ts';

export interface SiteRecord {
  /** Lines such as `host-a docker0 has the address 172.17.0.1/16`. */
  readonly interfaces: readonly string[];
  readonly connections: Survey;
}

interface RunningServer extends Server {
  readonly address: string;
  /** Serves only to open sockets. */
  readonly namespace: Namespace;
}

interface RunningHost {
  readonly root: DebianRoot;
  readonly web: RunningServer;
  readonly db: RunningServer;
}

/** The parts of `ip -json address` that a record has. */
interface Link {
  readonly ifname: string;
  readonly master?: string;
  readonly operstate: string;
  readonly addr_info: readonly {
    readonly local: string;
    readonly prefixlen: number;
    readonly scope: string;
  }[];
}

type Roles = Readonly<Record<'host' | 'web' | 'db', Client['role']>>;
const OWN_ROLES: Roles = { host: 'host', web: 'shared', db: 'ordinary' };
const PEER_ROLES: Roles = { host: 'peer', web: "peer's shared", db: "peer's private" };

export async function recordSite(site: Site): Promise<SiteRecord> {
  const running = await Promise.all(site.hosts.map(inspectHost));
  const interfaces = await Promise.all(running.map(({ root }) => describeInterfaces(root)));

  // One host at a time, because docker0 has the same range on hosts that are no members.
  const surveys: Survey[] = [];
  for (const host of running) surveys.push(await surveyHost(host, running, site));

  return { interfaces: interfaces.flat(), connections: new Map(surveys.flatMap((each) => [...each])) };
}

/** Changes whenever a container starts or a link goes down, however briefly. */
export function interruptions({ root }: ExistingHost): Promise<string> {
  return root.shell(`
    docker inspect --format '{{.Name}} {{.State.StartedAt}}' web db
    grep . /sys/class/net/*/carrier_down_count`);
}

async function inspectHost({ root, web, db }: ExistingHost): Promise<RunningHost> {
  return { root, web: await inspectServer(root, web), db: await inspectServer(root, db) };
}

async function inspectServer(root: DebianRoot, server: Server): Promise<RunningServer> {
  const format = '{{.NetworkSettings.SandboxKey}} {{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}';
  const output = await root.run(['docker', 'inspect', '--format', format, server.name]);
  const [, sandbox, address] = /(\/run\/\S+) ([\d.]+)$/m.exec(output) ?? [];
  if (sandbox === undefined || address === undefined)
    throw new Error(`${server.name} does not run on ${root.host.name}`);

  return { ...server, address, namespace: new Namespace(server.name, root.pathOf(sandbox)) };
}

/** Ports are counted, because a container gets a veth with a new name at each start. */
async function describeInterfaces({ host }: DebianRoot): Promise<readonly string[]> {
  const links: readonly Link[] = JSON.parse(await host.ip('-json address'));
  const routes: readonly { dev: string; gateway: string }[] = JSON.parse(
    await host.ip('-json route show default'),
  );

  const facts = links.flatMap(({ ifname, addr_info }) => {
    const addresses = addr_info.filter(({ scope }) => scope !== 'link');
    const ports = links.filter(({ master, operstate }) => master === ifname && operstate === 'UP');
    return [
      ...addresses.map(({ local, prefixlen }) => `${ifname} has the address ${local}/${prefixlen}`),
      ...(ports.length > 0 ? [`${ifname} has ${ports.length} working ports`] : []),
    ];
  });
  const defaults = routes.map(({ dev, gateway }) => `${dev} has a default route via ${gateway}`);
  return [...facts, ...defaults].map((fact) => `${host.name} ${fact}`);
}

/** The connections to one host and its containers, and from there to the router. */
async function surveyHost(
  host: RunningHost,
  all: readonly RunningHost[],
  { router, vpnClient }: Site,
): Promise<Survey> {
  // As any machine of the LAN could, the router sends packets for the containers' addresses to their host.
  await router.configure(
    [host.web, host.db].map(({ address }) => `route replace ${address} via ${host.root.host.address}`),
  );

  const external: readonly Client[] = [
    { role: 'LAN', name: 'router', namespace: router },
    { role: 'LAN', name: 'VPN client', namespace: vpnClient },
  ];
  const peers = all.filter((each) => each !== host).flatMap((peer) => clientsOn(peer, PEER_ROLES));
  const onRouter: Target = {
    name: 'router',
    kind: 'program',
    at: 'LAN',
    address: '10.0.0.1',
    port: PROGRAM_PORT,
  };

  return await survey(
    { clients: clientsOn(host, OWN_ROLES), targets: targetsOn(host) },
    { clients: [...peers, ...external], targets: [onRouter] },
    true,
  );
}

function clientsOn({ root: { host }, web, db }: RunningHost, roles: Roles): readonly Client[] {
  return [
    { role: roles.host, name: host.name, namespace: host },
    ...[web, db].map(({ name, namespace }) => ({
      role: roles[name],
      name: `${name} on ${host.name}`,
      namespace,
    })),
  ];
}

function targetsOn({ root: { host }, web, db }: RunningHost): readonly Target[] {
  const atHost = (kind: Target['kind'], port: number): Target => ({
    name: `${host.name}, port ${port}`,
    kind,
    at: 'LAN',
    address: host.address,
    port,
  });
  const inContainer = (server: RunningServer, which: 'published' | 'unpublished'): Target => ({
    name: `${server.name} on ${host.name}, ${which} port`,
    kind: 'container',
    at: server === web ? 'shared' : 'ordinary',
    address: server.address,
    port: server[which],
  });

  return [
    ...[PROGRAM_PORT, CLOSED_PORT].map((port) => atHost('program', port)),
    ...[web, db].flatMap((server) => [
      atHost('published port', server.published),
      inContainer(server, 'published'),
      inContainer(server, 'unpublished'),
    ]),
  ];
}
