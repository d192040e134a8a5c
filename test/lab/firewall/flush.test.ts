/** Connections whose start conntrack has missed or forgotten, against the tables on a real kernel. Only host a has rules. */
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer, type Server, type Socket } from 'node:net';
import { setImmediate, setTimeout } from 'node:timers/promises';
import { afterEach, expect, onTestFinished, test } from 'vitest';
import { isUnchecked } from '../../../src/dataplane/firewall/drivers/rechecker.ts';
import { MidStreamKeeper } from '../../../src/dataplane/firewall/mid-stream/mid-stream-keeper.ts';
import type { FirewallNetwork } from '../../../src/dataplane/firewall/rules/config.ts';
import { mainTable } from '../../../src/dataplane/firewall/rules/main/main-table.ts';
import { isolationTables } from '../../../src/dataplane/firewall/rules/networks/isolation-tables.ts';
import { restrictionTables } from '../../../src/dataplane/firewall/rules/restricted/restriction-tables.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import type { Table } from '../../../src/linux/firewall/nft/nft-description.ts';
import { tableText } from '../../../src/linux/firewall/nft/nft-text.ts';
import { type ConntrackEntry, CT_MSG, entryRequest } from '../../../src/linux/netlink/conntrack/conntrack.ts';
import { ConntrackEditor } from '../../../src/linux/netlink/conntrack/conntrack-editor.ts';
import { scanConntrack } from '../../../src/linux/netlink/conntrack/conntrack-table.ts';
import { NftablesCounters, readExpiringElements } from '../../../src/linux/netlink/firewall/nftables.ts';
import { NetlinkHandle } from '../../../src/linux/netlink/handle.ts';
import { NETLINK_NETFILTER } from '../../../src/linux/netlink/socket.ts';
import { TcpSockets } from '../../../src/linux/proc/tcp-sockets.ts';
import { balancingTables } from '../../../src/services/addresses/balancing-table.ts';
import { ipv4Tables, ipv6Tables } from '../../../src/services/policy/egress/egress-table.ts';
import { openedSet } from '../../../src/services/policy/opened-connections.ts';
import { policyTables } from '../../../src/services/policy/policy-table.ts';
import { becomes } from '../../support/eventually.ts';
import { inNamespace } from '../../support/lab/in-namespace.ts';
import type { Host } from '../../support/lab/lab.ts';
import { labConfig, MEMBERS, runTool, twoHosts } from '../../support/lab/lab-firewall.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { isBlocked, open } from '../../support/lab/sockets.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const LOW_PORT = 7_000;
/** Above the ports that Linux gives to clients. */
const HIGH_PORT = 61_500;
const EXCEPTED_PORT = 445;
const VPN_CLIENT = '192.168.77.2';
/** The wait for data that must be dropped. */
const DROPPED_MS = 200;
/** The wait for a reset that must arrive; it allows for a busy machine. */
const REFUSED_MS = 10_000;
const PROJECT_BRIDGE = 'br-0123456789ab';
const FOREIGN_CONNTRACK =
  'table inet admin { chain c { type filter hook input priority 0; ct state new; }; }';

/** Network N has the range 10.N.0.0/16. Each host has one container in it, at the second address of its slice. */
const NETWORKS = {
  plain: network(6, {}),
  jail: network(7, { egress: 'internet', allowTo: [`${MEMBERS[0]}:${EXCEPTED_PORT}`] }),
  enforced: network(8, { policy: 'enforce' }),
  internal: { ...network(9, {}), internal: true, hostAccess: true },
};

function network(number: number, options: Pick<FirewallNetwork, 'policy' | 'egress' | 'allowTo'>) {
  const id = `000000000${number}`;
  const addresses = { range: toCidr(`10.${number}.0.0/16`), slice: toCidr(`10.${number}.1.0/24`) };
  const identity = { id, name: id, bridge: `tsfl-${id}`, gateway: toIp(`10.${number}.1.1`) };
  return { ...identity, ...addresses, internal: false, ...options };
}

function describeTables(): readonly (readonly [string, Table])[] {
  const networks = [{ device: 'open0', subnets: [toCidr('172.19.0.0/24')], options: {} }];
  const engine = { version: '28.5.2', firewallBackend: 'iptables', networks } as const;
  const base = labConfig('10.5.1.0/24', MEMBERS, { ipMasq: false, engine });
  const local = Object.values(NETWORKS);
  const holders = [{ slot: 2, subnet: toCidr('10.5.2.0/24'), iface: 'eth0', mac: null }];
  const family = {
    ...(base.families[0] ?? expect.unreachable()),
    bridge: 'docker0',
    named: { local, holders, clamps: [] },
  };
  const config = { ...base, families: [family] };
  const environment = { nearby: [], resolvers: [] };
  const identity = (name: string, address: string) => ({
    name,
    project: 'shop',
    service: name,
    address: toIp(address),
  });
  const api = { ...identity('api', '10.8.1.2'), allowFrom: ['proxy'] };
  const db = { ...identity('db', '10.8.2.2'), allowFrom: ['api'] };
  const web = { ...identity('web', '10.8.1.3'), allowFrom: [`api:${LOW_PORT}`, `db:${LOW_PORT}`] };
  const listing = { ...NETWORKS.jail, removingOn: [], egressProjects: ['shop'] };
  const subnets = ['172.18.0.0/24', 'fd18::/64'].map(toCidr);
  const bridges = [{ device: PROJECT_BRIDGE, project: 'shop', subnets, network: listing }];
  const egress = { networks: [listing], named: [], bridges, environment };
  const pool = toCidr('10.8.0.0/24');
  const balanced = { bridge: NETWORKS.enforced.bridge, pool, hasHostAccess: false, services: [] };
  return Object.entries({
    tsflannel: [mainTable(config, family, { openBridges: ['open0'], filterSubnet: true, acceptMark: null })],
    'tsflannel-networks': isolationTables(config, []),
    'tsflannel-restricted': restrictionTables(local, environment),
    'tsflannel-policy': policyTables([{ ...NETWORKS.enforced, local: [api, web], remote: [db] }]),
    'tsflannel-services': balancingTables([balanced]),
    'tsflannel-egress': [...ipv4Tables(egress), ...ipv6Tables(egress)],
  }).flatMap(([name, tables]) => tables.map((table) => [name, table] as const));
}

const TABLES = describeTables();
const SETS = TABLES.flatMap(([table, { family, sets }]) =>
  sets.map(({ name }) => ({ family, table, set: name })),
);

interface End {
  readonly namespace: Namespace;
  readonly address: string;
}

interface Way {
  readonly name: string;
  readonly client: End;
  readonly server: End;
  readonly port: number;
  /** Set if the client binds a port below those that Linux chooses, as NFS does. */
  readonly hasLowClientPort?: true;
}

interface Connection {
  readonly name: string;
  readonly client: Socket;
  readonly server: Socket;
}

let host: Host;
let forbidden: readonly Way[];
let permitted: readonly Way[];
let refused: readonly Way[];
/** The permitted ways whose server can be told by the sockets of host a. */
let visible: readonly Way[];
let underPolicy: readonly Way[];
let throughVpn: readonly Way[];
let localEnds: readonly End[];
let nextLowPort = 10_000;
const sockets: Socket[] = [];
const listeners = new Map<string, Server>();

useLab(async (lab) => {
  const { a, b, externalHost } = await twoHosts(lab);
  host = a;
  const container = async (
    name: string,
    on: Host,
    prefix: string,
    bridge: string,
    ipv6?: string,
  ): Promise<End> => {
    const second = ipv6 && { second: { address: `${ipv6}2/64`, gateway: `${ipv6}1/64` } };
    const options = { bridge, address: `${prefix}.2/24`, gateway: `${prefix}.1/24`, ...second };
    return { namespace: await lab.container(name, on, options), address: `${prefix}.2` };
  };
  const [plain, jail, api, shared, unprotected, project, farPlain, db, farInternal] = await Promise.all([
    container('plain', a, '10.6.1', NETWORKS.plain.bridge),
    container('jail', a, '10.7.1', NETWORKS.jail.bridge),
    container('api', a, '10.8.1', NETWORKS.enforced.bridge),
    container('shared', a, '10.5.1', 'docker0'),
    container('open', a, '172.19.0', 'open0'),
    container('project', a, '172.18.0', PROJECT_BRIDGE, 'fd18::'),
    container('fplain', b, '10.6.2', NETWORKS.plain.bridge),
    container('db', b, '10.8.2', NETWORKS.enforced.bridge),
    container('fint', b, '10.9.2', NETWORKS.internal.bridge),
  ]);
  const neighbour = async (name: string, prefix: string, bridge: string): Promise<End> => {
    const options = { bridge, address: `${prefix}.3/24`, gateway: `${prefix}.1/24` };
    return { namespace: await lab.container(name, a, options), address: `${prefix}.3` };
  };
  const web = await neighbour('web', '10.8.1', NETWORKS.enforced.bridge);
  const vpn = await neighbour('vpn', '10.5.1', 'docker0');
  await vpn.namespace.configure([`address add ${VPN_CLIENT}/32 dev lo`]);
  const routes = (slot: number) =>
    [6, 8, 9].map((n) => `route add 10.${n}.${slot}.0/24 via ${MEMBERS[slot - 1]}`);
  await Promise.all([
    a.configure([
      'address add 10.9.1.1/32 dev lo',
      `route add ${VPN_CLIENT} via ${vpn.address}`,
      ...routes(2),
    ]),
    b.configure(routes(1)),
    externalHost.configure([`route add default via ${a.address}`]),
    ...[a, b].map((each) => each.sysctl('net.ipv4.ip_forward', 1)),
  ]);

  const onHost = (address: string): End => ({ namespace: a, address });
  const lan = { namespace: externalHost, address: externalHost.address };
  const ways = (port: number, ends: Record<string, readonly [End, End]>): readonly Way[] =>
    Object.entries(ends).map(([name, [client, server]]) => ({
      name: `${name}:${port}`,
      client,
      server,
      port,
    }));
  const boundaries = {
    'LAN to a named network': [lan, plain],
    'LAN to the shared network': [lan, shared],
    'LAN to an open bridge': [lan, unprotected],
    'another Docker network to a named network': [unprotected, plain],
    'host without access to a remote container': [onHost('10.6.1.1'), farPlain],
    'internal network to another host': [farInternal, onHost('10.9.1.1')],
    'egress network to its host': [jail, onHost(a.address)],
    'egress network to the LAN': [jail, lan],
    'confined project to its host': [project, onHost(a.address)],
    'confined project to its host by IPv6': [{ ...project, address: 'fd18::2' }, onHost('fd18::1')],
    'confined project to the LAN': [project, lan],
  } as const;
  forbidden = [
    ...ways(LOW_PORT, { ...boundaries, 'against a grant for all ports': [db, api] }),
    ...ways(HIGH_PORT, boundaries),
  ];
  permitted = [
    ...ways(LOW_PORT, {
      'host to an egress network': [onHost('10.7.1.1'), jail],
      'host to a confined project': [onHost('172.18.0.1'), project],
      'host with access': [onHost('10.9.1.1'), farInternal],
      'named network to the LAN': [plain, lan],
      'shared network to the LAN': [shared, lan],
      'remote container to a gateway': [farPlain, onHost('10.6.1.1')],
      'by a grant': [api, db],
    }),
    ...ways(HIGH_PORT, { 'within a network': [plain, farPlain], 'by a grant': [api, db] }),
    ...ways(EXCEPTED_PORT, {
      'egress network by an exception': [jail, onHost(a.address)],
      'confined project by an exception': [project, onHost(a.address)],
    }),
  ];
  underPolicy = ways(LOW_PORT, {
    'to another host by a grant for all ports': [api, db],
    'from another host by a grant for the port': [db, web],
    'to a neighbour by a grant for the port': [api, web],
  });
  const projectByIpv6 = { ...project, address: 'fd18::2' };
  visible = ways(LOW_PORT, {
    'host to an egress network': [onHost('10.7.1.1'), jail],
    'host to a confined project': [onHost('172.18.0.1'), project],
    'host to a confined project by IPv6': [onHost('fd18::1'), projectByIpv6],
    'remote container to a gateway': [farPlain, onHost('10.6.1.1')],
  });
  throughVpn = ways(LOW_PORT, { 'client of a VPN container': [{ ...vpn, address: VPN_CLIENT }, shared] });
  const hostAddresses = [a.address, '10.6.1.1', '10.7.1.1', '10.9.1.1', '172.18.0.1', 'fd18::1'];
  localEnds = [
    plain,
    jail,
    api,
    web,
    shared,
    unprotected,
    project,
    projectByIpv6,
    ...hostAddresses.map(onHost),
  ];
  refused = ways(LOW_PORT, {
    'enforced network to a service without replicas': [api, onHost('10.8.0.9')],
    'confined project to its host by IPv6': boundaries['confined project to its host by IPv6'],
  });
});

afterEach(async () => {
  closeListeners();
  for (const socket of sockets.splice(0)) socket.resetAndDestroy();
  await deleteEntries(() => true);
});

test.each([
  { gap: 'conntrack is off', during: '', afterwards: '' },
  { gap: 'conntrack returns before the tables', during: '', afterwards: FOREIGN_CONNTRACK },
  { gap: 'conntrack stays on', during: FOREIGN_CONNTRACK, afterwards: FOREIGN_CONNTRACK },
])(
  'a repair ends the forbidden connections from a flush in which $gap, and no others',
  async ({ during, afterwards }) => {
    await repair();
    const kept = await connectAll(permitted);
    await load(`flush ruleset\n${during}`);
    const leaked = await connectAll(forbidden);
    closeListeners();
    if (afterwards !== '') {
      await load(afterwards);
      await Promise.all(leaked.map(({ server, client }) => exchange(server, client)));
    }
    await repair();

    // An entry in the right direction lets the server send until it misses the acknowledgements.
    const fromServers = await carrying(leaked, 'server');
    if (during === '') expect(fromServers).toEqual([]);
    expect(await carrying(leaked, 'client')).toEqual([]);
    await Promise.all(kept.map(({ server, client }) => exchange(server, client)));
    await Promise.all(kept.map(({ server, client }) => exchange(client, server)));
  },
);

test('permitted connections go on after conntrack has lost them, also if the server sends first', async () => {
  await repair();
  const kept = await connectAll(permitted);
  await deleteEntries(() => true);
  // Where only the client may connect, the server's data waits for the client's next packet.
  const fromServers = Promise.all(kept.map(({ server, client }) => exchange(server, client)));
  await Promise.all(kept.map(({ server, client }) => exchange(client, server)));
  await fromServers;
});

test('a server with an egress exception reaches an idle client after conntrack has lost them', async () => {
  await repair();
  const kept = await connectAll(permitted.filter(({ port }) => port === EXCEPTED_PORT));
  await deleteEntries(() => true);
  await Promise.all(kept.map(({ server, client }) => exchange(server, client)));
});

test('without an agent, clients with unusual ports go on after conntrack has lost their connections', async () => {
  await repair();
  const kept = await connectAll(
    withUnusualPorts([...permitted.filter(({ port }) => port === LOW_PORT), ...visible]),
  );
  await deleteEntries(() => true);
  await expectDelivery(kept, 'client');
  await expectDelivery(kept, 'server');
});

test('without an agent, a server under a policy reaches a client with a low port after conntrack has lost them', async () => {
  await repair();
  const kept = await connectAll(withLowClientPort(underPolicy));
  await deleteEntries(() => true);
  await expectDelivery(kept, 'server');
  await expectDelivery(kept, 'client');
});

test('the agent resumes the permitted connections that are older than the rules, and no forbidden connection', async () => {
  await load('flush ruleset');
  const leakedWithoutListener = await connectAll(
    [...forbidden, ...withLowClientPort(forbiddenToLowPort())].filter(isOutsidePolicy),
  );
  closeListeners();
  const leaked = await connectAll(onPort(LOW_PORT + 1, withLowClientPort(forbiddenToLowPort())));
  const clientFirst = await connectAll([
    ...onPort(HIGH_PORT + 1, visible),
    ...onPort(LOW_PORT + 1, withLowClientPort(visible)),
  ]);
  await repair();
  startKeeper();

  const allLeaked = [...leakedWithoutListener, ...leaked];
  expect(await carrying(allLeaked, 'server')).toEqual([]);
  await expectDelivery(clientFirst, 'client');
  await expectDelivery(clientFirst, 'server');
  expect(await carrying(allLeaked, 'client')).toEqual([]);

  // A further repair leaves the resumed connections their entries, so their servers may send first.
  await repair();
  await expectDelivery(clientFirst, 'server');
});

test('the agent resumes the connections from low ports that are older than a policy, whichever side sends first', async () => {
  await load('flush ruleset');
  const clientFirst = await connectAll(withLowClientPort(underPolicy));
  const serverFirst = await connectAll(withLowClientPort(underPolicy));
  await repair();
  startKeeper();
  await Promise.all([expectDelivery(clientFirst, 'client'), expectDelivery(serverFirst, 'server')]);
  await Promise.all([expectDelivery(clientFirst, 'server'), expectDelivery(serverFirst, 'client')]);
});

test('the agent ends a forbidden connection whose server has the ports of a client', async () => {
  await load('flush ruleset');
  const toLocalServers = forbiddenToLowPort().filter(({ server }) =>
    localEnds.some(({ address }) => address === server.address),
  );
  const againstPolicy = onPort(
    HIGH_PORT,
    toLocalServers.filter((way) => !isOutsidePolicy(way)),
  );
  const serverFirst = await connectAll([
    ...onPort(HIGH_PORT, withLowClientPort(toLocalServers)),
    ...againstPolicy,
  ]);
  const clientFirst = await connectAll(againstPolicy);
  await repair();
  // The rules alone are misled by the ports.
  expect(await carrying(serverFirst, 'server')).not.toEqual([]);
  await expectDelivery(clientFirst, 'client');
  startKeeper();
  await becomes(
    'the forbidden connections that carry data',
    () => carrying([...serverFirst, ...clientFirst], 'client'),
    [],
  );
});

test('the agent tells a client that listens on its source port from a forbidden server with the same sockets', async () => {
  const outbound = underPolicy[0] ?? expect.unreachable();
  const inbound = { name: 'forbidden', client: outbound.server, server: outbound.client, port: HIGH_PORT };
  await load('flush ruleset');
  const leaked = await connectAll(withLowClientPort([inbound]));
  await repair();
  // The permitted connections even go to the port that the forbidden one comes from.
  const toSamePort = onPort(leaked[0]?.client.localPort ?? expect.unreachable(), [outbound]);
  const ways = [...toSamePort, ...withUnusualPorts([outbound])];
  const clientFirst = await connectAll(ways);
  const serverFirst = await connectAll(ways);
  const kept = [...clientFirst, ...serverFirst];
  for (const { client } of kept)
    await once(listenerAt(outbound.client.namespace, client.localPort ?? expect.unreachable()), 'listening');
  await deleteEntries(() => true);
  await expectDelivery(clientFirst, 'client');
  await expectDelivery([...serverFirst, ...leaked], 'server');

  startKeeper();
  await becomes('the forbidden connections that carry data', () => carrying(leaked, 'client'), []);
  await expectDelivery(kept, 'client');
  await expectDelivery(kept, 'server');
});

test('only open connections to other hosts stay recorded, and a saved ruleset with records loads', async () => {
  const outbound = underPolicy[0] ?? expect.unreachable();
  const lastingRecords = () =>
    inNamespace(host.netns, () =>
      readExpiringElements({
        family: 'ip',
        table: 'tsflannel-policy',
        set: openedSet(NETWORKS.enforced.id).name,
      }),
    )?.filter(({ expiresMs }) => expiresMs > 60_000).length;
  await repair();
  await connectAll(underPolicy);
  const [closed, resetByClient, resetByServer] = await connectAll([outbound, outbound, outbound]);
  expect(await isBlocked(outbound.client.namespace, '10.8.2.99')).toBe(true);
  expect(lastingRecords()).toBe(4);

  closed?.server.end();
  resetByClient?.client.resetAndDestroy();
  resetByServer?.server.resetAndDestroy();
  await becomes('the lasting records', lastingRecords, 1);
  await load(`flush ruleset\n${await runTool(host, 'nft list table ip tsflannel-policy')}`);
  expect(lastingRecords()).toBe(1);
});

test.each([0, 1] as const)(
  'the clients of a VPN container without NAT reach its neighbours with bridge-nf-call-iptables=%i',
  async (value) => {
    await setBridgeNetfilter(value);
    onTestFinished(() => setBridgeNetfilter(1));
    await repair();
    const connections = await connectAll(throughVpn);
    await expectDelivery(connections, 'client');
    await expectDelivery(connections, 'server');
  },
);

test("the firewall's own resets are not taken for a server's packets", async () => {
  // With br_netfilter, the kernel sends a reset straight to the bridge's port, past all chains.
  await setBridgeNetfilter(0);
  onTestFinished(() => setBridgeNetfilter(1));
  await repair();
  const outcomes = refused.map(async ({ name, client, server, port }) => {
    const socket = open(client.namespace, server.address, port, client.address);
    socket.setTimeout(REFUSED_MS, () => socket.destroy(new Error('no response')));
    const [error] = await once(socket, 'error');
    return `${name}: ${error.message}`;
  });
  expect(await Promise.all(outcomes)).toEqual(refused.map(() => expect.stringContaining('ECONNREFUSED')));
});

function forbiddenToLowPort(): readonly Way[] {
  return forbidden.filter(({ port }) => port === LOW_PORT);
}

/** Under a policy, a server that no longer listens is left to the client's host, which has no rules here. */
function isOutsidePolicy({ client }: Way): boolean {
  return !client.address.startsWith('10.8.');
}

function onPort(port: number, ways: readonly Way[]): readonly Way[] {
  return ways.map((way) => ({ ...way, name: way.name.replace(/:\d+/, `:${port}`), port }));
}

function withLowClientPort(ways: readonly Way[]): readonly Way[] {
  return ways.map((way) => ({ ...way, name: `${way.name} from a low port`, hasLowClientPort: true }));
}

function withUnusualPorts(ways: readonly Way[]): readonly Way[] {
  const toHighPort = onPort(HIGH_PORT, ways);
  return [...toHighPort, ...withLowClientPort([...ways, ...toHighPort])];
}

function readLocalSockets() {
  const readTables = () =>
    ['tcp', 'tcp6'].map((table) => readFileSync(`/proc/thread-self/net/${table}`, 'latin1'));
  return new Map(
    localEnds.map(({ namespace, address }) => {
      const found = new TcpSockets();
      for (const line of inNamespace(namespace.netns, readTables).join('').split('\n')) found.add(line);
      return [toIp(address), found];
    }),
  );
}

function startKeeper(): void {
  const sets = inNamespace(host.netns, () => NftablesCounters.open());
  const errors: string[] = [];
  const keeper = new MidStreamKeeper({
    system: { openConntrackEditor: () => inNamespace(host.netns, () => new ConntrackEditor()) },
    owners: [{ setsStartingWith: (prefix) => SETS.filter(({ set }) => set.startsWith(prefix)) }],
    sets,
    sockets: { read: async () => readLocalSockets() },
    log: { error: (_code, text) => void errors.push(text) },
  });
  onTestFinished(async () => {
    await keeper.close();
    sets.close();
    expect(errors).toEqual([]);
  });
}

async function setBridgeNetfilter(value: 0 | 1): Promise<void> {
  for (const tool of ['iptables', 'ip6tables']) await host.sysctl(`net.bridge.bridge-nf-call-${tool}`, value);
}

function load(rules: string): Promise<string> {
  return runTool(host, 'nft -f -', `${rules}\n`);
}

/** What the agent does: it writes the tables, and deletes the entries that they want to see again. */
async function repair(): Promise<void> {
  // Conntrack stays as it is, because this is one transaction.
  await load(`flush ruleset\n${TABLES.map(([name, table]) => tableText(name, table)).join('')}`);
  const rechecks = TABLES.flatMap(([, table]) => table.rechecks ?? []);
  const localSockets = readLocalSockets();
  await deleteEntries((entry) => isUnchecked(entry, rechecks, localSockets));
}

/** `deleteConntrackEntries` would open its second socket outside the namespace. */
async function deleteEntries(isUnwanted: (entry: ConntrackEntry) => boolean): Promise<void> {
  const entries: ConntrackEntry[] = [];
  const { signal } = new AbortController();
  await inNamespace(host.netns, () =>
    scanConntrack((entry) => entries.push(entry), Number.POSITIVE_INFINITY, signal),
  );
  const handle = inNamespace(host.netns, () => new NetlinkHandle(NETLINK_NETFILTER));
  await handle.change(
    entries.filter(isUnwanted).map(({ original }) => entryRequest(CT_MSG.delete, 0, original)),
  );
  handle.close();
}

async function connectAll(ways: readonly Way[]): Promise<readonly Connection[]> {
  const connections: Connection[] = [];
  for (const { name, client: from, server: to, port, hasLowClientPort } of ways) {
    const listener = listenerAt(to.namespace, port);
    const client = open(from.namespace, to.address, port, from.address, hasLowClientPort && nextLowPort++);
    const [[server]] = await Promise.all([once(listener, 'connection'), once(client, 'connect')]);
    for (const socket of [client, server]) sockets.push(socket.setNoDelay().on('error', () => undefined));
    connections.push({ name, client, server });
  }
  return connections;
}

function listenerAt({ netns }: Namespace, port: number): Server {
  const key = `${netns} ${port}`;
  const listener = listeners.get(key) ?? inNamespace(netns, () => createServer().listen(port));
  listeners.set(key, listener);
  return listener;
}

function closeListeners(): void {
  for (const listener of listeners.values()) listener.close();
  listeners.clear();
}

/** Sends from this side of each connection, and fails with the names of the connections that hang. */
async function expectDelivery(connections: readonly Connection[], side: 'client' | 'server'): Promise<void> {
  const waiting = new Set(connections);
  for (const connection of connections) {
    connection[side === 'client' ? 'server' : 'client'].once('data', () => waiting.delete(connection));
    connection[side].write('.');
  }
  await becomes(`the connections whose ${side} hangs`, () => [...waiting].map(({ name }) => name), []);
}

async function exchange(sender: Socket, receiver: Socket): Promise<void> {
  sender.write('.');
  await once(receiver, 'data');
}

/** The names of the connections on which data from this side arrives. */
async function carrying(
  connections: readonly Connection[],
  side: 'client' | 'server',
): Promise<readonly string[]> {
  const arrived: string[] = [];
  for (const { name, client, server } of connections) {
    const [sender, receiver] = side === 'client' ? [client, server] : [server, client];
    receiver.once('data', () => arrived.push(name));
    sender.write('.');
  }
  await setTimeout(DROPPED_MS);
  await setImmediate();
  return [...arrived];
}
