/** What the first host's agent reports of a healthy cluster with 40 hosts and 1,000 containers. */
import type { Connection, ConnectionEnd, Container } from '../../../src/api/applications.ts';
import type { ServiceEntry } from '../../../src/api/networks.ts';
import type { AgentApi } from '../../../src/api/protocol.ts';
import type { Status } from '../../../src/api/status.ts';
import { examine } from '../../../src/diagnose/doctor/checks.ts';
import { buildStatus } from '../../../src/diagnose/status/health.ts';
import { type Cidr, toCidr } from '../../../src/lib/net/cidr.ts';
import { type Ip, toIp } from '../../../src/lib/net/ip.ts';
import { healthy as healthyHost } from '../../support/samples/doctor.ts';
import { healthy, peer, raft } from '../../support/samples/status.ts';

interface Host {
  readonly node: { readonly id: string; readonly name: string };
  readonly number: number;
  readonly publicIp: Ip;
  readonly subnet: Cidr;
}

const VOTERS = 5;
const PROJECTS = ['shop', 'blog', 'billing', 'search', 'analytics'];
/** In each project, a service connects to the next one. */
const TIERS = ['proxy', 'web', 'api', 'worker', 'db'];
const NETWORK = { id: '00000000aa', name: 'apps', subnet: toCidr('10.6.0.0/16'), internal: false };
const TIME = '2026-11-23T10:00:00.000Z';

function hostOf(number: number): Host {
  const digits = String(number).padStart(2, '0');
  return {
    node: { id: digits.repeat(16), name: `host-${digits}` },
    number,
    publicIp: toIp(`127.0.1.${number}`),
    subnet: toCidr(`10.5.${number}.0/24`),
  };
}

const FIRST = hostOf(1);
export const HOSTS: readonly Host[] = Array.from({ length: 40 }, (_, index) => hostOf(index + 1));

/** Every host runs one replica of each of the 25 services. */
const REPLICAS = HOSTS.flatMap(({ node, number }) =>
  PROJECTS.flatMap((project) => TIERS.map((service) => ({ project, service }))).map((each, index) => ({
    ...each,
    node,
    name: `${each.project}-${each.service}-${node.name.slice(-2)}`,
    address: toIp(`10.6.${number}.${index + 2}`),
  })),
);

export const CONTAINERS: readonly Container[] = REPLICAS.map(({ address, ...replica }) => ({
  ...replica,
  id: null,
  image: `registry.example/${replica.project}/${replica.service}:1.4`,
  state: 'running',
  health: null,
  exitCode: null,
  networks: [{ name: NETWORK.name, kind: 'named', addresses: [address], names: [replica.name] }],
  ports: [],
  stale: false,
}));

const CONNECTIONS = REPLICAS.flatMap((client, index): readonly Connection[] => {
  const server = REPLICAS[index + 1];
  if (server?.project !== client.project) return [];

  const endOf = ({ node, name, address }: typeof client): ConnectionEnd => ({
    kind: 'container',
    node,
    name,
    address,
  });
  const traffic = { protocol: 'tcp', port: 8080, publishedPort: null, count: 4, ageSeconds: null } as const;
  return [{ ...traffic, client: endOf(client), server: endOf(server), outcome: 'established' }];
});

function serviceOf(project: string): ServiceEntry {
  const replicas = REPLICAS.filter((each) => each.project === project && each.service === 'web');
  return {
    name: project,
    network: NETWORK.name,
    address: toIp(`10.6.0.${PROJECTS.indexOf(project) + 2}`),
    project,
    replicas: replicas.map(({ node, name, address }) => ({ node, name, address, active: true })),
  };
}

function statusOf(host: Host): Status {
  const role = host === FIRST ? 'leader' : host.number <= VOTERS ? 'follower' : 'learner';
  const others = HOSTS.filter(({ number }) => number !== host.number);
  return buildStatus({
    ...healthy,
    node: { ...healthy.node, ...host.node, publicIp: host.publicIp },
    raft: { ...raft, role, leader: FIRST.node, voters: VOTERS, learners: HOSTS.length - VOTERS },
    lease: { subnet: host.subnet, ipv6Subnet: null, mtu: 1500, expiresAt: TIME },
    routes: { ...healthy.routes, desired: others.length, installed: others.length },
    peers: others.map(({ node, publicIp, subnet }) => ({ ...peer, ...node, publicIp, subnet })),
  });
}

function local<T>(data: T): { readonly data: T; readonly staleMs: number } {
  return { data, staleMs: 0 };
}

export const ORDINARY_CLUSTER: Partial<AgentApi> = {
  status: async () => statusOf(FIRST),
  hostStatus: async ({ id }) => ({
    status: statusOf(HOSTS.find(({ node }) => node.id === id) ?? FIRST),
    reason: null,
  }),
  hostChecks: async () => examine(healthyHost),
  members: async () =>
    local(
      HOSTS.map(({ node, number, publicIp }) => ({
        ...node,
        publicIp,
        role: number <= VOTERS ? 'voter' : 'learner',
        leader: number === FIRST.number,
        lastContactMs: 120,
        matchIndex: 815,
      })),
    ),
  leases: async () =>
    local(
      HOSTS.map(({ node, publicIp, subnet }) => ({
        subnet,
        ipv6Subnet: null,
        nodeId: node.id,
        nodeName: node.name,
        publicIp,
        backendType: 'host-gw',
        backendData: {},
        expiresAt: TIME,
        reserved: false,
        state: 'active',
      })),
    ),
  routes: async () =>
    HOSTS.slice(1).map(({ node, publicIp, subnet }) => ({
      dst: subnet,
      via: publicIp,
      dev: 'eth0',
      state: 'installed',
      owner: 'tsflannel',
      peer: node.name,
    })),
  names: async () =>
    REPLICAS.map(({ node, name, project, service, address }) => ({
      name: `${name}.${node.name}.tsflannel.internal`,
      names: [name, service],
      kind: 'container',
      nodeName: node.name,
      addresses: [address],
      project,
      network: NETWORK.name,
    })),
  applications: async ({ withConnections }) => ({
    hosts: HOSTS.map(({ node }) => ({
      ...node,
      state: 'ok',
      lastSeen: null,
      truncated: false,
      warnings: [],
      hidesBridgeTraffic: false,
    })),
    containers: CONTAINERS,
    connections: withConnections ? CONNECTIONS : [],
    services: PROJECTS.map(serviceOf),
    truncated: false,
    restricted: false,
  }),
  serviceList: async () => PROJECTS.map(serviceOf),
  serviceInspect: async ({ service }) => serviceOf(service),
  networkList: async () => local([{ ...NETWORK, removingOn: [] }]),
  networkInspect: async () => ({
    ...NETWORK,
    hosts: HOSTS.map(({ node, number }) => ({
      node,
      slice: toCidr(`10.6.${number}.0/24`),
      gateway: toIp(`10.6.${number}.1`),
      state: 'ready',
      reason: null,
      containers: REPLICAS.filter((each) => each.node === node).map(({ name, address }) => ({
        name,
        address,
        running: true,
      })),
    })),
    notices: [],
  }),
};
