/** Imitates Docker 28 on one host: a fake engine for the agent, and real bridges and iptables rules in both families. */
import { cidrBase, cidrLength } from '../../../../src/lib/net/cidr.ts';
import { FAMILIES, type Family, type Ip, ipAdd, ipFamily, toIp } from '../../../../src/lib/net/ip.ts';
import { IPTABLES, transaction } from '../../../../src/linux/firewall/iptables/iptables-text.ts';
import { BRIDGE_NAME } from '../../../../src/runtime/engine/engine.ts';
import { bridgeOptions } from '../../../../src/runtime/networks/bridge-options.ts';
import { eventually } from '../../../support/eventually.ts';
import type { FakeEngine, FakeNetwork } from '../../../support/fakes/fake-engine.ts';
import type { Host } from '../../../support/lab/lab.ts';
import { runTool } from '../../../support/lab/lab-firewall.ts';
import {
  addressIn,
  HOST_MAC,
  type Layout,
  type LocalContainer,
  NAMED_NETWORKS,
  type NetworkRole,
  REPLICA,
  rangeIn,
  SUBNETS,
  WEB,
} from './layout.ts';

export type TableName = 'raw' | 'mangle' | 'nat' | 'filter';
/** Lines for iptables-restore. */
export type Changes = Partial<Readonly<Record<TableName, readonly string[]>>>;

interface Bridge {
  readonly id: string;
  readonly device: string;
}

const CHAINS = ['', '-BRIDGE', '-CT', '-FORWARD', '-ISOLATION-STAGE-1', '-ISOLATION-STAGE-2', '-USER'];
const NAMED_GATEWAYS: Partial<Record<NetworkRole, Ip>> = { front: toIp('10.6.1.1'), back: toIp('10.7.1.17') };

export class DockerHost {
  readonly #host: Host;
  readonly #engine: FakeEngine;
  readonly #layout: Layout;
  readonly #bridges = new Map<NetworkRole, Bridge>();
  readonly #running = new Set<LocalContainer>();

  constructor(host: Host, engine: FakeEngine, layout: Layout) {
    this.#host = host;
    this.#engine = engine;
    this.#layout = layout;
    engine.version = { Version: '28.2.2', ApiVersion: '1.50', MinAPIVersion: '1.24' };
  }

  deviceOf(role: NetworkRole): string {
    return this.#bridgeOf(role).device;
  }

  isRunning(container: LocalContainer): boolean {
    return this.#running.has(container);
  }

  /** Writes all rules into empty tables, as the engine does at its start. */
  async writeRules(): Promise<void> {
    await this.change((family) => engineRules(this.#layout, family));
    for (const role of this.#bridges.keys()) await this.change((family) => this.#bridgeRules(role, family));
    await this.change((family) => ({ raw: this.#drops('-A', [...this.#running], family) }));
  }

  /** Creates a network's bridge and rules. For a named network, it waits for the agent's request. */
  async addNetwork(role: NetworkRole): Promise<void> {
    if (!NAMED_NETWORKS.includes(role)) this.#engine.networks.push(this.#describe(role));
    const name = role === 'own' ? this.#layout.ownNetwork : role;
    const { Id, Options } = await eventually(`the network ${name}`, () =>
      this.#engine.networks.find(({ Name }) => Name === name),
    );
    const device = (Options as Readonly<Record<string, string>>)[BRIDGE_NAME] ?? `br-${Id}`;
    this.#bridges.set(role, { id: Id, device });
    const gateways = SUBNETS[role].map(
      (subnet) => `${NAMED_GATEWAYS[role] ?? ipAdd(cidrBase(subnet), 1)}/${cidrLength(subnet)}`,
    );
    await this.#host.configure([
      `link add ${device} address ${HOST_MAC} up type bridge`,
      ...gateways.map((gateway) => `address add ${gateway} dev ${device}`),
    ]);
    await this.change((family) => this.#bridgeRules(role, family));
    this.#engine.emit({ Type: 'network', Action: 'create' });
  }

  async start(...containers: readonly LocalContainer[]): Promise<void> {
    await this.change((family) => ({ raw: this.#drops('-A', containers, family) }));
    for (const container of containers) this.#running.add(container);
    this.#announce('start');
  }

  async stop(...containers: readonly LocalContainer[]): Promise<void> {
    await this.change((family) => ({ raw: this.#drops('-D', containers, family) }));
    for (const container of containers) this.#running.delete(container);
    this.#announce('die');
  }

  /** Applies changes with the host's variant of iptables. */
  async change(changesIn: (family: Family) => Changes): Promise<void> {
    for (const family of FAMILIES) {
      const tables = Object.entries(changesIn(family));
      const input = tables.map(([table, lines]) => transaction(table, lines)).join('');
      if (input !== '') await runTool(this.#host, `${this.#tool(family)}-restore --noflush --wait`, input);
    }
  }

  /** The lines of `iptables-save` for one table, each rule after its counters. */
  async saved(table: TableName, family: Family): Promise<readonly string[]> {
    const text = await runTool(this.#host, `${this.#tool(family)}-save --counters`);
    const section = text.split(/^\*/m).find((one) => one.startsWith(`${table}\n`)) ?? '';
    return section.split('\n').filter((line) => /^[:[]/.test(line));
  }

  #tool(family: Family): string {
    return `${IPTABLES[family]}-${this.#layout.variant}`;
  }

  #bridgeOf(role: NetworkRole): Bridge {
    const bridge = this.#bridges.get(role);
    if (bridge === undefined) throw new Error(`the host has no network ${role}`);
    return bridge;
  }

  #isProtected(role: NetworkRole): boolean {
    return role !== 'own' || this.#layout.ownNetwork === 'bridge';
  }

  #describe(role: NetworkRole): FakeNetwork {
    const Config = SUBNETS[role].map((Subnet) => ({ Subnet, Gateway: ipAdd(cidrBase(Subnet), 1) }));
    const common = { Id: role, Driver: 'bridge', EnableIPv6: true, IPAM: { Config } };
    if (role !== 'own') return { ...common, Name: role, Options: {} };
    if (this.#isProtected(role)) return { ...common, Name: 'bridge', Options: { [BRIDGE_NAME]: 'docker0' } };
    const Options = bridgeOptions({ device: 'tsfl0', mtu: 1500, masquerade: true, open: FAMILIES });
    return { ...common, Name: 'tsflannel', Options, Labels: { 'io.tsflannel.managed': 'true' } };
  }

  #announce(Action: string): void {
    this.#engine.containers = [...this.#running].map((container) => ({
      Id: container.name,
      Names: [`/${container.name}`],
      networks: [this.#bridgeOf(container.network).id],
      address: addressIn(container, 4) ?? '',
      Labels: container === REPLICA ? { 'io.tsflannel.service': 'near' } : {},
    }));
    this.#engine.emit({ Type: 'container', Action });
  }

  #drops(action: '-A' | '-D', containers: readonly LocalContainer[], family: Family): readonly string[] {
    const direct = containers
      .filter(({ network }) => this.#isProtected(network))
      .flatMap(({ addresses, network }) =>
        addresses
          .filter((address) => ipFamily(address) === family)
          .map((address) => `-d ${address} ! -i ${this.deviceOf(network)}`),
      );
    const loopback = family === 4 && containers.includes(WEB) && this.#layout.hasOtherDrops;
    const matches = [...direct, ...(loopback ? ['-d 127.0.0.1 ! -i lo -p tcp --dport 81'] : [])];
    return matches.map((match) => `${action} PREROUTING ${match} -j DROP`);
  }

  #bridgeRules(role: NetworkRole, family: Family): Changes {
    const subnet = rangeIn(SUBNETS[role], family);
    if (subnet === undefined) return {};
    const device = this.deviceOf(role);
    const published = role === 'own' ? this.#publishedPorts(family) : { filter: [], nat: [] };
    const filter = [
      ...published.filter,
      `-A DOCKER ! -i ${device} -o ${device} -j ${this.#isProtected(role) ? 'DROP' : 'ACCEPT'}`,
      `-A DOCKER-BRIDGE -o ${device} -j DOCKER`,
      `-A DOCKER-CT -o ${device} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT`,
      `-A DOCKER-FORWARD -i ${device} -j ACCEPT`,
      `-A DOCKER-ISOLATION-STAGE-1 -i ${device} ! -o ${device} -j DOCKER-ISOLATION-STAGE-2`,
      `-A DOCKER-ISOLATION-STAGE-2 -o ${device} -j DROP`,
    ];
    return { filter, nat: [`-I POSTROUTING -s ${subnet} ! -o ${device} -j MASQUERADE`, ...published.nat] };
  }

  #publishedPorts(family: Family): Readonly<Record<'filter' | 'nat', readonly string[]>> {
    const device = this.deviceOf('own');
    const address = addressIn(WEB, family);
    const target = family === 4 ? address : `[${address}]`;
    const ports = [{ port: 80, match: '' }];
    if (family === 4 && this.#layout.hasOtherDrops) ports.push({ port: 81, match: '-d 127.0.0.1 ' });
    return {
      filter: ports.map(
        ({ port }) => `-A DOCKER -d ${address} ! -i ${device} -o ${device} -p tcp --dport ${port} -j ACCEPT`,
      ),
      nat: ports.map(
        ({ port, match }) =>
          `-A DOCKER ${match}! -i ${device} -p tcp --dport ${port} -j DNAT --to-destination ${target}:${port}`,
      ),
    };
  }
}

function engineRules({ turnsForwardingOn }: Layout, family: Family): Changes {
  const filter = [
    ...CHAINS.map((suffix) => `:DOCKER${suffix} - [0:0]`),
    ...(turnsForwardingOn === 'docker' ? ['-P FORWARD DROP'] : []),
    '-A FORWARD -j DOCKER-USER',
    '-A FORWARD -j DOCKER-FORWARD',
    ...['CT', 'ISOLATION-STAGE-1', 'BRIDGE'].map((suffix) => `-A DOCKER-FORWARD -j DOCKER-${suffix}`),
  ];
  const nat = [
    ':DOCKER - [0:0]',
    '-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER',
    `-A OUTPUT ! -d ${family === 4 ? '127.0.0.0/8' : '::1'} -m addrtype --dst-type LOCAL -j DOCKER`,
  ];
  return { filter, nat };
}
