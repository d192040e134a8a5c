/**
 * A simulated host for a real agent. Its kernel, firewall, sysctls and files outlive the agent. A test reads and changes the
 * fields, or replaces a method with `vi.spyOn` to plant a fault.
 */
import { mkdirSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import type { PortRange } from '../../../src/config/ports.ts';
import { type Family, type Ip, ipFamily, isLoopback } from '../../../src/lib/net/ip.ts';
import type { Exec } from '../../../src/linux/firewall/exec.ts';
import { RulesReader } from '../../../src/linux/firewall/read/rules-reader.ts';
import { ECHO_REPLY } from '../../../src/linux/icmp/echo.ts';
import type { ConntrackEntry } from '../../../src/linux/netlink/conntrack/conntrack.ts';
import type { FoundNeighbour } from '../../../src/linux/netlink/routing/forwarding-lookup.ts';
import { ROUTE_PROTOCOL } from '../../../src/linux/ownership.ts';
import type { Connection } from '../../../src/linux/proc/connection-peers.ts';
import { BOOT_ID, FORWARDING, type Sysctls } from '../../../src/linux/proc/sysctl.ts';
import type { System } from '../../../src/linux/system.ts';
import * as sample from '../samples/kernel.ts';
import { FakeDocker, RESOLVER } from './fake-docker.ts';
import { FakeIptables } from './fake-iptables.ts';
import type { FakeNetwork, Machine } from './fake-network.ts';
import { FakeNftables } from './fake-nftables.ts';
import { FakeHostKernel } from './host-kernel.ts';

const RTT_MS = 0.2;
const CONNTRACK_MAX = 262_144;
/** An IPv4 header of 20 bytes, of which only the length is read. */
const IPV4_HEADER = Buffer.alloc(20, 0x45);

export interface FakeSystemOptions {
  readonly root: string;
  readonly address: Ip;
  readonly router: Ip;
  readonly network: FakeNetwork;
}

export class FakeSystem implements System, Machine {
  readonly root: string;
  readonly environment: Record<string, string>;
  readonly kernel: FakeHostKernel;
  readonly docker: FakeDocker;
  readonly nftables: FakeNftables = new FakeNftables();
  readonly iptables: Readonly<Record<Family, FakeIptables>> = {
    4: new FakeIptables(() => this.nftables.noteIptablesChange()),
    6: new FakeIptables(() => this.nftables.noteIptablesChange()),
  };
  /** The sysctls, by their paths below /proc/sys. */
  readonly settings: Map<string, string> = new Map([
    [BOOT_ID, 'b001'],
    [FORWARDING[4], '1'],
    ['net/ipv4/conf/all/rp_filter', '0'],
    ['net/bridge/bridge-nf-call-iptables', '1'],
  ]);
  conntrack: ConntrackEntry[] = [];
  /** The ports on which the host's own programs listen. */
  listening: PortRange[] = [];
  /** The connections of the host's own programs. */
  connections: Connection[] = [];
  readonly #network: FakeNetwork;
  #isKernelLocked = false;

  constructor({ root, address, router, network }: FakeSystemOptions) {
    this.root = root;
    this.kernel = new FakeHostKernel(address, router);
    this.docker = new FakeDocker(this.kernel, this.iptables[4], root);
    this.environment = { DOCKER_HOST: `unix://${this.docker.socket}` };
    this.#network = network;
    network.machines.add(this);
    this.writeFile('/etc/resolv.conf', `nameserver ${RESOLVER}\n`);
  }

  /** Writes a file of the host, such as `/etc/resolv.conf`. */
  writeFile(path: string, text: string): void {
    mkdirSync(dirname(join(this.root, path)), { recursive: true });
    writeFileSync(join(this.root, path), text);
  }

  portsAt(ip: Ip): readonly number[] | null {
    if (this.kernel.hasAddress(ip))
      return this.listening.filter(({ protocol }) => protocol === 'tcp').map(({ first }) => first);
    const container = this.docker.running.find(({ endpoints }) =>
      endpoints.some(({ address }) => address === ip),
    );
    return container?.sockets.filter(({ address }) => !isLoopback(address)).map(({ port }) => port) ?? null;
  }

  readonly sysctls: Sysctls = {
    read: async (key) => this.settings.get(key) ?? this.#interfaceSetting(key),
    write: async (key, value) => void this.settings.set(key, value),
  };
  hasNetworkAdmin: System['hasNetworkAdmin'] = async () => true;
  isShuttingDown: System['isShuttingDown'] = async () => false;
  isKernelLocked: System['isKernelLocked'] = () => this.#isKernelLocked;
  lockKernel: System['lockKernel'] = () => {
    if (this.#isKernelLocked) return 'held';
    this.#isKernelLocked = true;
    return {
      close: () => {
        this.#isKernelLocked = false;
      },
    };
  };

  openKernel: System['openKernel'] = () => this.kernel;
  openForwardingLookup: System['openForwardingLookup'] = () => ({
    links: () => this.kernel.interfaces(),
    forwarded: async (_links, _src, dst) => this.kernel.forwarded(dst),
    neighbour: async (_links, iface, ip) => this.#neighbour(iface, ip),
    [Symbol.dispose]: () => undefined,
  });
  openEthtool: System['openEthtool'] = () => ({
    checksumOffload: () => true,
    setChecksumOffload: () => true,
    permanentAddress: () => null,
    [Symbol.dispose]: () => undefined,
  });
  readIpsecPolicies: System['readIpsecPolicies'] = async () => [];
  networkInterfaces: System['networkInterfaces'] = () => {
    const described = { family: 'IPv4', netmask: '', mac: '', internal: false } as const;
    const entries = this.kernel.addresses.map(({ iface, ip, prefixLength }) => [
      iface,
      [{ ...described, address: ip, cidr: `${ip}/${prefixLength}` }],
    ]);
    return Object.fromEntries(entries);
  };
  readAttachedAddresses: System['readAttachedAddresses'] = async () => [];
  findBridgePorts: System['findBridgePorts'] = async (prefix, pids) =>
    this.docker.running
      .filter(({ pid }) => pids.includes(pid))
      .flatMap(({ pid, endpoints }) =>
        endpoints.map(({ bridge }, at) => ({ index: pid * 10 + at, name: `veth${pid}`, bridge, pid })),
      )
      .filter(({ bridge }) => bridge.startsWith(prefix))
      .map((port) => ({ ...port, isHairpin: false }));
  enableHairpin: System['enableHairpin'] = async () => undefined;
  hasTcx: System['hasTcx'] = () => false;
  removeAllFilters: System['removeAllFilters'] = async () => undefined;
  openStampFilter: System['openStampFilter'] = () => ({
    drops: () => 0,
    attachTo: async () => undefined,
    close: async () => undefined,
  });

  exec: Exec = async (argv, input = '') => {
    const [tool = ''] = argv;
    if (tool === 'nft') return this.nftables.run(argv, input);
    const iptables = this.iptables[tool.startsWith('ip6') ? 6 : 4];
    if (tool.endsWith('-restore')) return iptables.restore(input);
    return { code: 0, stdout: tool.includes('-legacy') ? '' : iptables.text, stderr: '' };
  };
  firewallRules: RulesReader = new RulesReader((argv, input) => this.exec(argv, input), null);
  openNftSession: System['openNftSession'] = () => ({
    exec: (argv, input) => this.exec(argv, input),
    close: () => undefined,
  });
  openRulesetWatch: System['openRulesetWatch'] = () => this.nftables;
  openCounters: System['openCounters'] = () => ({
    read: () => null,
    readExpiring: this.readExpiringElements,
    close: () => undefined,
  });
  readExpiringElements: System['readExpiringElements'] = (name) => this.nftables.readExpiringElements(name);

  findConntrackEntry: System['findConntrackEntry'] = () => null;

  scanConntrack: System['scanConntrack'] = async (visit, entriesMax) => {
    for (const entry of this.conntrack.slice(0, entriesMax)) visit(entry);
    return this.conntrack.length <= entriesMax;
  };
  deleteConntrackEntries: System['deleteConntrackEntries'] = async (isUnwanted) => {
    this.conntrack = this.conntrack.filter((entry) => !isUnwanted(entry));
  };
  mirrorConntrack: System['mirrorConntrack'] = () => ({
    scan: (...parameters) => this.scanConntrack(...parameters),
    [Symbol.dispose]: () => undefined,
  });
  watchUnrepliedEnds: System['watchUnrepliedEnds'] = () => ({
    take: () => true,
    [Symbol.dispose]: () => undefined,
  });
  openConntrackEditor: System['openConntrackEditor'] = () => {
    throw new Error('A simulated host sends no packet, so it picks up no connection.');
  };
  readConntrackUsage: System['readConntrackUsage'] = () => ({
    entries: this.conntrack.length,
    limit: CONNTRACK_MAX,
  });

  listeningPorts: System['listeningPorts'] = () => this.listening;
  isUdpPortInUse: System['isUdpPortInUse'] = async (port) =>
    this.listening.some(({ protocol, first, last }) => protocol === 'udp' && first <= port && port <= last);
  openConnections: System['openConnections'] = async (own, isWanted = () => true) =>
    this.connections.filter((connection) => own.has(connection.local) && isWanted(connection));
  readTcpSockets: System['readTcpSockets'] = async () => null;
  boundSockets: System['boundSockets'] = ({ id }, protocol) => {
    const container = this.docker.running.find((each) => each.id === id);
    if (container === undefined) return null;
    return protocol === 'tcp' ? container.sockets : [];
  };
  readNetworkStack: System['readNetworkStack'] = ({ id }) =>
    this.docker.running.find((each) => each.id === id)?.stack ?? null;
  outdatedMounts: System['outdatedMounts'] = () => [];

  /** The hosts of a cluster share a port, each at a loopback address of its own. */
  listenAddress: System['listenAddress'] = async (own) => own;
  pingOnce: System['pingOnce'] = async ({ to }) =>
    this.#network.respondsToPing(this, to, this.#nextHop(to))
      ? { kind: 'answered', rttMs: RTT_MS }
      : { kind: 'silent' };
  probePort: System['probePort'] = async ({ to, port }) => this.#network.portState(this, to, port);
  probeAsContainer: System['probeAsContainer'] = async ({ to, port }) => {
    if (!this.#network.responds(this, to)) return { kind: 'silent' };
    const isClosed = port !== null && this.#network.portState(this, to, port) === 'closed';
    return isClosed ? { kind: 'reset' } : { kind: 'replied', rttMs: RTT_MS };
  };
  broadcastArp: System['broadcastArp'] = () => undefined;
  refreshArp: System['refreshArp'] = async () => undefined;
  advertiseAddress: System['advertiseAddress'] = () => undefined;
  openProbeSocket: System['openProbeSocket'] = ({ onReadable }) => {
    const replies: { from: Ip; datagram: Buffer }[] = [];
    let isClosed = false;
    return {
      send: (to, request) => {
        if (this.#network.responds(this, to)) replies.push({ from: to, datagram: replyTo(to, request) });
        setImmediate(() => isClosed || onReadable());
        return true;
      },
      received: () => replies.splice(0),
      close: () => {
        isClosed = true;
      },
    };
  };
  openUdpSender: System['openUdpSender'] = () => null;
  /** Without raw sockets, the agent intercepts no DNS query and sends none. */
  openSocket: System['openSocket'] = () => null;
  openPacketLog: System['openPacketLog'] = () => ({ close: () => undefined });

  /** The kernel's default for a setting of an existing interface. */
  #interfaceSetting(key: string): string | null {
    const [, iface = '', name] = /^net\/ipv4\/(?:conf|neigh)\/([^/]+)\/(\w+)$/.exec(key) ?? [];
    if (this.kernel.link(iface) === undefined) return null;
    return name === 'forwarding' ? (this.settings.get(FORWARDING[4]) ?? null) : '0';
  }

  /** The host to which one of the agent's routes leads; null for any other route. */
  #nextHop(to: Ip): Ip | null {
    const route = this.kernel.forwarded(to);
    if (typeof route === 'string' || route.protocol !== ROUTE_PROTOCOL || route.gateway === null) return null;
    return this.#neighbour(route.iface ?? '', route.gateway).behind ?? route.gateway;
  }

  #neighbour(iface: string, ip: Ip): FoundNeighbour {
    const { neighbours, fdb } = this.kernel;
    const fixed = neighbours.find((entry) => entry.iface === iface && entry.ip === ip);
    if (fixed !== undefined) {
      const behind = fdb.find(({ mac }) => mac === fixed.mac)?.dst ?? null;
      return { ip, mac: fixed.mac, state: 'fixed', behind };
    }
    return this.#network.responds(this, ip)
      ? { ip, mac: sample.mac(1), state: 'answers', behind: null }
      : { ip, mac: null, state: 'failed', behind: null };
  }
}

/** The echo reply as a raw socket delivers it. */
function replyTo(from: Ip, request: Buffer): Buffer {
  const family = ipFamily(from);
  const reply = Buffer.concat([Buffer.of(ECHO_REPLY[family]), request.subarray(1)]);
  return family === 4 ? Buffer.concat([IPV4_HEADER, reply]) : reply;
}
