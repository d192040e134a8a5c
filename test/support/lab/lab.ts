/**
 * Several hosts on one machine, made from network namespaces.
 *
 *     lab.l2('x')                    lab.router('r', ...)              lab.l2('y')
 *    ┌──────────────── bridge ────────────────┐      ┌──────────── bridge ───────────┐
 *    │  br0, in a namespace of its own        │      │                               │
 *    └───┬───────────────┬────────────────┬───┘      └───┬───────────────────────┬───┘
 *        │ veth          │                │              │                       │
 *     ┌──┴─────────┐  ┌──┴─────────┐   ┌──┴──────────────┴──┐                 ┌──┴─────────┐
 *     │ eth0       │  │ eth0       │   │ eth0   (ip_forward)│                 │ eth0       │
 *     │  host a    │  │  host b    │   │   eth1     router  │                 │  host d    │
 *     │ docker0    │  │ docker0    │   └────────────────────┘                 │ docker0    │
 *     └──┬─────────┘  └──┬─────────┘                                          └──┬─────────┘
 *        │ veth          │                                                       │
 *     ┌──┴─────────┐  ┌──┴─────────┐    a plain container: a namespace        ┌──┴─────────┐
 *     │ container  │  │ container  │    on the bridge docker0 of its host     │ container  │
 *     └────────────┘  └────────────┘                                          └────────────┘
 *
 * A lab owns its namespaces and one directory, all under a prefix that no other lab has, and nothing else: it never
 * adds a link, route or rule to the namespace it was started in. Disposing it, an interrupt, or the next lab after a
 * kill removes exactly what it made.
 */
import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { readSavedFiles } from '../../../src/linux/firewall/saved-ruleset-files.ts';
import { run } from '../command.ts';
import { type DebianRelease, writeTools } from './firewall-tools.ts';
import { abandonDirectory, openDirectory, recordNamespace, removeDirectory, sweep } from './leftovers.ts';
import { Namespace } from './namespace.ts';
import { checksumErrors, makeWire } from './wire.ts';

/** The bridges carry jumbo frames, so only the MTUs of the two NICs limit the length of a frame. */
const BRIDGE_MTU = 9216;
/** Duplicate address detection would add IPv6 addresses a second or two late, in the middle of what a test watches. */
const NO_DAD = ['net.ipv6.conf.default.accept_dad=0', 'net.ipv6.conf.all.accept_dad=0'];
const FORWARDING = ['net.ipv4.ip_forward=1', 'net.ipv6.conf.all.forwarding=1'];

/**
 * Whose nft and iptables the hosts of a lab get, in turn: a single host has Debian 13's, and two hosts already differ.
 * Versions differ in the rules that they accept, and in how they print them.
 */
const MIXED_TOOLS: readonly DebianRelease[] = ['trixie', 'bookworm', 'sid', 'bookworm'];

/** A NIC that is plugged into an L2. */
export interface Leg {
  readonly l2: L2;
  /** The NIC's address with prefix length: `10.99.0.11/24`. */
  readonly address: string;
  /** The NIC's name; by default `eth0`, `eth1`, ... in order. */
  readonly iface?: string;
  readonly mtu?: number;
}

export interface HostOptions extends Leg {
  /** A second NIC, as virtual machines have one. */
  readonly second?: Leg;
  /** Next hop of the default route. */
  readonly gateway?: string;
  /** Whose nft and iptables the host has; by default the next in the lab's turn. */
  readonly tools?: DebianRelease;
}

export interface ContainerOptions {
  /** The container's address with prefix length: `10.5.7.2/24`. */
  readonly address: string;
  /** Address of the host's bridge: `10.5.7.1/24`. */
  readonly gateway: string;
  /** The container's address and gateway in the other family. */
  readonly second?: { readonly address: string; readonly gateway: string };
  readonly mtu?: number;
  readonly bridge?: string;
  /** Names the bridge's port as a runtime does. Only then does a private bridge count as the runtime's. */
  readonly hasRuntimePort?: boolean;
}

/** A switch: one bridge in a namespace of its own. Port names are the hosts' names and their interface. */
export class L2 extends Namespace {
  readonly bridge = 'br0';
}

export class Host extends Namespace {
  /** Address of the first NIC, without prefix length. */
  readonly address: string;
  readonly iface: string;
  /** The directory for the files of this host's programs; no other host shares it. */
  readonly directory: string;

  constructor(name: string, netns: string, leg: Leg, directory: string) {
    super(name, netns);
    this.address = leg.address.replace(/\/.*/, '');
    this.iface = leg.iface ?? 'eth0';
    this.directory = directory;
  }
}

export class Container extends Namespace {
  readonly address: string;
  /** The container's addresses, one for each family that it has. */
  readonly addresses: readonly string[];
  readonly host: Host;

  constructor(name: string, netns: string, { address, second }: ContainerOptions, host: Host) {
    super(name, netns);
    this.address = address.replace(/\/.*/, '');
    this.addresses = [address, ...(second ? [second.address] : [])].map((one) => one.replace(/\/.*/, ''));
    this.host = host;
  }
}

let labs = 0;

export class Lab implements AsyncDisposable {
  /** The prefix of every namespace name in this lab. */
  readonly prefix: string;
  readonly directory: string;
  readonly #namespaces: Namespace[] = [];
  readonly #tools: readonly DebianRelease[];
  readonly #isPlain: boolean;
  #hosts = 0;

  private constructor(prefix: string, directory: string, isPlain: boolean) {
    this.#isPlain = isPlain;
    this.#tools = isPlain ? [] : MIXED_TOOLS;
    this.prefix = prefix;
    this.directory = directory;
  }

  /** A lab for tests. Its switches finish checksums and segment, and disposing of it rejects if a checksum was wrong. */
  static create(): Promise<Lab> {
    return Lab.#create({ isPlain: false });
  }

  /** A lab with the machine's own nft and iptables, and plain veths: a benchmark would count a card's work as CPU time. */
  static createPlain(): Promise<Lab> {
    return Lab.#create({ isPlain: true });
  }

  /** Rejects with one sentence where namespaces cannot be made: not root, or a container without the right to. */
  static async #create({ isPlain }: { readonly isPlain: boolean }): Promise<Lab> {
    if (process.getuid?.() !== 0)
      throw new Error('the lab makes network namespaces and needs root; run it as root');
    // The lab's hosts share this machine's /etc, from whose saved rulesets `leave` would take tsflannel's rules.
    const saved = (await readSavedFiles('/')).files.find(({ own }) => own !== null);
    if (saved !== undefined)
      throw new Error(
        `the lab would edit ${saved.path}, which has tsflannel's rules; run it on another machine`,
      );
    sweep();
    const lab = new Lab(`tsf${process.pid.toString(36)}-${(labs++).toString(36)}`, openDirectory(), isPlain);
    try {
      await run(['unshare', '--net', 'true']);
    } catch (cause) {
      await lab[Symbol.asyncDispose]();
      throw new Error('the lab cannot make network namespaces here; run it where CAP_SYS_ADMIN is allowed', {
        cause,
      });
    }
    return lab;
  }

  l2(name: string): Promise<L2> {
    const l2 = new L2(name, `${this.prefix}-${name}`);
    return this.#make(l2, [
      `link add ${l2.bridge} type bridge mcast_snooping 0`,
      `link set ${l2.bridge} mtu ${BRIDGE_MTU} up`,
    ]);
  }

  async host(name: string, options: HostOptions): Promise<Host> {
    const { second, gateway } = options;
    const directory = join(this.directory, name);
    mkdirSync(directory, { recursive: true });
    const host = new Host(name, `${this.prefix}-${name}`, options, directory);
    this.#giveTools(host, options.tools ?? this.#tools[this.#hosts++ % this.#tools.length]);
    await this.#make(host);
    const legs = second === undefined ? [options] : [options, second];
    await this.#plug(host, legs, gateway === undefined ? [] : [`route add default via ${gateway}`]);
    return host;
  }

  /** Creates a namespace with only a loopback device. */
  namespace(name: string): Promise<Namespace> {
    const namespace = new Namespace(name, `${this.prefix}-${name}`);
    this.#giveTools(namespace, this.#tools[0]);
    return this.#make(namespace);
  }

  async router(name: string, legs: readonly Leg[]): Promise<Namespace> {
    const router = await this.#make(new Namespace(name, `${this.prefix}-${name}`), [], FORWARDING);
    await this.#plug(router, legs);
    return router;
  }

  /** A container without an engine; makes the host's bridge on first use, as an engine would. */
  async container(name: string, host: Host, options: ContainerOptions): Promise<Container> {
    const { bridge = 'docker0', mtu = 1500, second } = options;
    const both = second === undefined ? [options] : [options, second];
    const netns = `${this.prefix}-${name}`;
    const container = await this.#make(new Container(name, netns, options, host));
    const links = await host.ip('-brief link show type bridge');
    if (!links.split('\n').some((line) => line.startsWith(`${bridge} `)))
      await host.configure([
        `link add ${bridge} mtu ${mtu} type bridge`,
        ...both.map(({ gateway }) => `address add ${gateway} dev ${bridge}`),
        `link set ${bridge} up`,
      ]);
    // The container's name may be too long for an interface, so the port is named by its index.
    const port = `${options.hasRuntimePort ? 'veth' : 'v'}${this.#namespaces.indexOf(container)}`;
    await host.configure([
      `link add ${port} mtu ${mtu} master ${bridge} type veth peer name eth0 mtu ${mtu} netns ${netns}`,
      `link set ${port} up`,
    ]);
    await container.configure([
      ...both.map(({ address }) => `address add ${address} dev eth0`),
      'link set eth0 up',
      ...both.map(({ gateway }) => `route add default via ${gateway.replace(/\/.*/, '')}`),
    ]);
    return container;
  }

  /** The last lines that each program of the lab printed, for the message of a failed test. */
  report(): string {
    return this.#namespaces
      .flatMap(({ name, programs }) => programs.map((program) => ({ name, program })))
      .map(({ name, program }) => `--- ${name}: ${program.argv.slice(4).join(' ')}${program.tail()}`)
      .join('\n');
  }

  /** Leaves everything in place when this process ends. */
  keep(): void {
    abandonDirectory(this.directory);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    try {
      if (!this.#isPlain) this.#checkChecksums();
    } finally {
      // This kills first: descendants in other namespaces can be found only while their parents live.
      removeDirectory(this.directory);
      await Promise.all(this.#namespaces.map((namespace) => namespace.stopAll()));
    }
  }

  /** Throws if a namespace has received a wrong checksum, because a retransmission hides the loss from most tests. */
  #checkChecksums(): void {
    const errors = this.#namespaces.flatMap(checksumErrors);
    if (errors.length > 0) throw new Error(`packets arrived with a wrong checksum: ${errors.join(', ')}`);
  }

  #giveTools(namespace: Namespace, release: DebianRelease | undefined): void {
    if (release === undefined) return;
    const directory = join(this.directory, `${namespace.name}.sbin`);
    writeTools(directory, { release });
    namespace.useTools(directory);
  }

  /** Creates the namespace with these `sysctls`, and runs the `ip` `commands` in it. */
  async #make<N extends Namespace>(
    namespace: N,
    commands: readonly string[] = [],
    sysctls: readonly string[] = [],
  ): Promise<N> {
    const { netns } = namespace;
    recordNamespace(this.directory, netns);
    await run(['ip', 'netns', 'add', netns]);
    this.#namespaces.push(namespace);
    // A kernel without IPv6 lacks some of the settings.
    await namespace.run(
      ['sh', '-c', 'sysctl --quiet --ignore --write "$@"; exec ip -batch -', 'sh', ...NO_DAD, ...sysctls],
      { input: `${['link set lo up', ...commands].join('\n')}\n` },
    );
    return namespace;
  }

  /** Connects a node to the L2 of each leg, then runs the `ip` `commands` in the node. */
  async #plug(node: Namespace, legs: readonly Leg[], commands: readonly string[] = []): Promise<void> {
    const nics: string[] = [];
    for (const [index, { l2, address, iface = `eth${index}`, mtu = 1500 }] of legs.entries()) {
      // Interface names end at 15 characters.
      const port = `${node.name}-${iface}`.slice(-15);
      await l2.configure([
        `link add ${port} mtu ${BRIDGE_MTU} master ${l2.bridge} type veth peer name ${iface} mtu ${mtu} netns ${node.netns}`,
        `link set ${port} up`,
      ]);
      if (!this.#isPlain) makeWire(l2, port);
      nics.push(`address add ${address} dev ${iface}`, `link set ${iface} up`);
    }
    await node.configure([...nics, ...commands]);
  }
}
