/** Docker on a simulated host: the fake engine, with the bridges, addresses and events of its networks and containers. */
import { createHash } from 'node:crypto';
import { mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { cidrBase, cidrLength, toCidr } from '../../../src/lib/net/cidr.ts';
import { type Ip, ipAdd, toIp } from '../../../src/lib/net/ip.ts';
import type { NetworkStack } from '../../../src/linux/proc/container-routes.ts';
import type { BoundSocket } from '../../../src/linux/proc/container-sockets.ts';
import { BRIDGE_NAME } from '../../../src/runtime/engine/engine.ts';
import { eventually } from '../eventually.ts';
import { type FakeContainer, FakeEngine, type FakeNetwork } from '../fakes/fake-engine.ts';
import * as sample from '../samples/kernel.ts';
import type { FakeIptables } from './fake-iptables.ts';
import type { FakeHostKernel } from './host-kernel.ts';

/** The options of `docker run`. */
export interface RunOptions {
  /** The names of its networks; by default Docker's `bridge`. */
  readonly networks?: readonly string[];
  /** The container whose network namespace it uses, in place of `networks`. */
  readonly networkOf?: string;
  /** The text of its /etc/resolv.conf and /etc/hosts; by default as Docker writes them. */
  readonly resolvConf?: string;
  readonly hosts?: string;
  /** Its address on the first network; by default the lowest free one. */
  readonly address?: string;
  /** As for `--mac-address`. */
  readonly mac?: string;
  /** Its Compose project and service, as in `shop/web`. */
  readonly compose?: string;
  readonly labels?: Readonly<Record<string, string>>;
  readonly aliases?: readonly string[];
  /** Further aliases, by the name of their network. */
  readonly aliasesOn?: Readonly<Record<string, readonly string[]>>;
  /** As for `-p`: `8080:80`, `53:53/udp` or `127.0.0.1:5432:5432`. */
  readonly publish?: readonly string[];
  /** Its listening TCP sockets: a port on all addresses, or `127.0.0.1:5432`, or `:::5432`. */
  readonly listens?: readonly (number | string)[];
  /** Further fields of its inspection, such as `State.Health` or `HostConfig.Dns`. */
  readonly inspection?: FakeContainer['inspection'];
}

export interface RunningContainer {
  readonly id: string;
  readonly name: string;
  readonly pid: number;
  /** Its address on its first network. */
  readonly address: Ip;
  readonly endpoints: readonly { readonly network: string; readonly bridge: string; readonly address: Ip }[];
  readonly sockets: readonly BoundSocket[];
  readonly stack: NetworkStack;
}

interface Addressing {
  readonly Subnet: string;
  readonly IPRange?: string;
  readonly Gateway?: string;
}

/** The resolver in the host's resolv.conf. */
export const RESOLVER = '192.0.2.53';
const PUBLISHED = /^(?:([\d.]+):)?(\d+):(\d+)(?:\/(\w+))?$/;

export class FakeDocker extends FakeEngine {
  readonly #kernel: FakeHostKernel;
  readonly #iptables: FakeIptables;
  readonly #root: string;
  readonly #running = new Map<string, RunningContainer>();
  /** The NAT rules of each running container that publishes ports. */
  readonly #natRules = new Map<string, readonly string[]>();
  #lastPid = 1_000;

  /** `root` has the host's files. */
  constructor(kernel: FakeHostKernel, iptables: FakeIptables, root: string) {
    super();
    this.#kernel = kernel;
    this.#iptables = iptables;
    this.#root = root;
    this.onNetwork = (action, network) => this.#followNetwork(action, network);
  }

  get running(): readonly RunningContainer[] {
    return [...this.#running.values()];
  }

  /** `docker network create`. Returns the name of the bridge. */
  createNetwork(name: string, subnet: string, more: Partial<FakeNetwork> = {}): string {
    const IPAM = { Config: [{ Subnet: subnet }] };
    const network = { Id: idOf(`${name} ${subnet}`), Name: name, Driver: 'bridge', IPAM, ...more };
    this.networks.push(network);
    this.#followNetwork('create', network);
    return bridgeOf(network);
  }

  /** Creates the default network of a Compose project, `PROJECT_default`. Returns the name of the bridge. */
  createProjectNetwork(project: string, subnet: string): string {
    const Labels = { 'com.docker.compose.project': project, 'com.docker.compose.network': 'default' };
    return this.createNetwork(`${project}_default`, subnet, { Labels });
  }

  removeNetwork(name: string): void {
    const removed = this.networks.filter(({ Name }) => Name === name);
    this.networks = this.networks.filter(({ Name }) => Name !== name);
    for (const network of removed) this.#followNetwork('destroy', network);
  }

  /** Starts a container once its networks exist. The agent learns of it a moment later. */
  async run(name: string, options: RunOptions = {}): Promise<RunningContainer> {
    const { networks: names = ['bridge'], publish = [], listens = [], aliases = [], inspection } = options;
    const owner = this.#running.get(options.networkOf ?? '');
    const networks = owner ? [] : await Promise.all(names.map((each) => this.#network(each)));
    const pid = ++this.#lastPid;
    const id = idOf(`${this.socket} ${pid}`);
    const endpoints = networks.map((network, at) => ({
      network: network.Id,
      bridge: bridgeOf(network),
      address: at === 0 && options.address ? toIp(options.address) : this.#freeAddress(network),
    }));
    const address = owner?.address ?? toIp(endpoints[0]?.address ?? '');
    const stack = owner?.stack ?? stackOf(networks, endpoints);
    const container = { id, name, pid, address, endpoints, sockets: listens.map(socketOf), stack };
    const [project, service] = options.compose?.split('/') ?? [];
    const ofCompose = project &&
      service && { 'com.docker.compose.project': project, 'com.docker.compose.service': service };
    this.containers = [
      ...this.containers.filter(({ Names }) => !Names.includes(`/${name}`)),
      {
        Id: id,
        Names: [`/${name}`],
        Image: 'busybox',
        networks: networks.map(({ Id }) => Id),
        addresses: Object.fromEntries(endpoints.map((each) => [each.network, each.address])),
        mac: options.mac ?? sample.mac(pid),
        pid,
        aliases: service ? [service, ...aliases] : aliases,
        aliasesOn: options.aliasesOn ?? {},
        Ports: publish.map(portOf),
        Labels: { ...ofCompose, ...options.labels },
        ...(owner && { NetworkMode: `container:${owner.id}` }),
        inspection: { ...this.#writeFiles(id, options), ...inspection },
      },
    ];
    this.#running.set(name, container);
    if (publish.length > 0) {
      this.#natRules.set(
        name,
        publish.map((published) => natRuleOf(published, address)),
      );
      this.writeNatRules();
    }
    for (const path of this.#portFiles(container)) {
      mkdirSync(join(path, '..'), { recursive: true });
      writeFileSync(path, '');
    }
    this.emit({ Type: 'container', Action: 'start', Actor: { ID: id, Attributes: { name } } });
    return container;
  }

  /** `docker run --network host`. */
  runOnHostNetwork(name: string): void {
    const pid = ++this.#lastPid;
    const Id = idOf(`${this.socket} ${pid}`);
    const inspection = { ...this.#writeFiles(Id, {}) };
    const network = { networks: ['host'], NetworkMode: 'host' };
    this.containers = [...this.containers, { Id, Names: [`/${name}`], pid, ...network, inspection }];
    this.emit({ Type: 'container', Action: 'start', Actor: { ID: Id, Attributes: { name } } });
  }

  /** `docker stop`. The container stays listed. */
  stopContainer(name: string): void {
    const container = this.#running.get(name);
    if (container === undefined) throw new Error(`container ${name} is not running`);
    this.#running.delete(name);
    if (this.#natRules.delete(name)) this.writeNatRules();
    for (const path of this.#portFiles(container)) rmSync(path);
    this.containers = this.containers.map((each) =>
      each.Id === container.id ? { ...each, running: false, pid: 0, Ports: [] } : each,
    );
    this.emit({ Type: 'container', Action: 'die', Actor: { ID: container.id, Attributes: { name } } });
  }

  /** `docker restart` at the same address, of which no event arrives. Returns the new process. */
  restartUnreported(name: string, changes: Partial<FakeContainer> = {}): number {
    const container = this.#running.get(name);
    if (container === undefined) throw new Error(`container ${name} is not running`);
    const pid = ++this.#lastPid;
    this.#running.set(name, { ...container, pid });
    this.containers = this.containers.map((each) =>
      each.Id === container.id ? { ...each, ...changes, pid } : each,
    );
    return pid;
  }

  /** Writes the rules of all published ports, as a restart of Docker does after a flush. */
  writeNatRules(): void {
    const jump = '-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER';
    const jumps = this.#iptables.text.includes(jump) ? [] : [jump];
    this.#iptables.change('nat', ':DOCKER -', ...jumps, ...[...this.#natRules.values()].flat());
  }

  /** `docker rm --force`. */
  removeContainer(name: string): void {
    if (this.#running.has(name)) this.stopContainer(name);
    const removed = this.containers.filter(({ Names }) => Names.includes(`/${name}`));
    this.containers = this.containers.filter((each) => !removed.includes(each));
    for (const { Id } of removed)
      this.emit({ Type: 'container', Action: 'destroy', Actor: { ID: Id, Attributes: { name } } });
  }

  protected override endpointName(networkId: string): string {
    return this.networks.find(({ Id }) => Id === networkId)?.Name ?? networkId;
  }

  /** Returns the fields of the inspection that name the files. */
  #writeFiles(
    id: string,
    { networks = ['bridge'], resolvConf, hosts = '127.0.0.1 localhost\n' }: RunOptions,
  ): object {
    const directory = `/var/lib/docker/containers/${id}`;
    const server = networks.every((name) => name === 'bridge') ? RESOLVER : '127.0.0.11';
    mkdirSync(join(this.#root, directory), { recursive: true });
    writeFileSync(join(this.#root, directory, 'resolv.conf'), resolvConf ?? `nameserver ${server}\n`);
    writeFileSync(join(this.#root, directory, 'hosts'), hosts);
    return { ResolvConfPath: `${directory}/resolv.conf`, HostsPath: `${directory}/hosts` };
  }

  #network(name: string): Promise<FakeNetwork> {
    return eventually(`Docker has the network ${name}`, () =>
      this.networks.find(({ Name }) => Name === name),
    );
  }

  #followNetwork(action: 'create' | 'destroy', network: FakeNetwork): void {
    const prefixLength = cidrLength(toCidr(addressingOf(network).Subnet));
    if (action === 'destroy') this.#kernel.removeInterface(bridgeOf(network));
    else this.#kernel.addInterface(bridgeOf(network), 'bridge', gatewayOf(network), prefixLength);
    const Attributes = { name: network.Name, type: network.Driver };
    this.emit({ Type: 'network', Action: action, Actor: { ID: network.Id, Attributes } });
  }

  #freeAddress(network: FakeNetwork): Ip {
    const used = this.running.flatMap(({ endpoints }) => endpoints.map(({ address }) => address));
    let address = ipAdd(gatewayOf(network), 1);
    while (used.includes(address)) address = ipAdd(address, 1);
    return address;
  }

  /** sysfs lists the ports of each bridge. */
  #portFiles({ pid, endpoints }: RunningContainer): readonly string[] {
    return endpoints.map(({ bridge }) => join(this.#root, 'sys/class/net', bridge, 'brif', `veth${pid}`));
  }
}

function idOf(seed: string): string {
  return createHash('sha256').update(seed).digest('hex');
}

function bridgeOf({ Id, Options }: FakeNetwork): string {
  return (Options as Record<string, string> | undefined)?.[BRIDGE_NAME] ?? `br-${Id.slice(0, 12)}`;
}

function addressingOf({ IPAM }: FakeNetwork): Addressing {
  return (IPAM as { Config: [Addressing] }).Config[0];
}

function gatewayOf(network: FakeNetwork): Ip {
  const { Subnet, IPRange, Gateway } = addressingOf(network);
  return Gateway ? toIp(Gateway) : ipAdd(cidrBase(toCidr(IPRange ?? Subnet)), 1);
}

/** The default route is on the first network by name that is not internal. */
function stackOf(networks: readonly FakeNetwork[], endpoints: RunningContainer['endpoints']): NetworkStack {
  const links = networks.map((network, at) => ({ network, device: `eth${at}` }));
  const [exit] = links
    .filter(({ network }) => !network['Internal'])
    .sort((a, b) => a.network.Name.localeCompare(b.network.Name));
  const routes = links.map(({ network, device }) => ({
    dst: toCidr(addressingOf(network).Subnet),
    device,
    gateway: null,
  }));
  const toGateway = exit
    ? [{ dst: toCidr('0.0.0.0/0'), device: exit.device, gateway: gatewayOf(exit.network) }]
    : [];
  return {
    devices: ['lo', ...links.map(({ device }) => device)].map((name) => ({ name, hasSent: true })),
    addresses: endpoints.map(({ address }) => address),
    routes: [...toGateway, ...routes],
  };
}

function portOf(published: string): object {
  const [, IP = '0.0.0.0', hostPort, port, Type = 'tcp'] = PUBLISHED.exec(published) ?? [];
  return { IP, PublicPort: Number(hostPort), PrivatePort: Number(port), Type };
}

function natRuleOf(published: string, address: Ip): string {
  const [, ip = '0.0.0.0', hostPort, port, protocol = 'tcp'] = PUBLISHED.exec(published) ?? [];
  const destination = ip === '0.0.0.0' ? '' : ` -d ${ip}/32`;
  return `-A DOCKER${destination} -p ${protocol} -m ${protocol} --dport ${hostPort} -j DNAT --to-destination ${address}:${port}`;
}

function socketOf(socket: number | string): BoundSocket {
  const [address = '', port] = typeof socket === 'number' ? ['0.0.0.0', socket] : socket.split(/:(?=\d+$)/);
  return { address: toIp(address), port: Number(port) };
}
