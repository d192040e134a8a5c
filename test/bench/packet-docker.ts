/**
 * Imitates Docker 28.5 on a host: its bridges, its iptables rules, and what its API reports about them. Only a container
 * that carries traffic gets a namespace.
 */
import { FAMILIES, type Family, ipAdd, ipFamily, ipOfCidr } from '../../src/lib/net/ip.ts';
import { eventually } from '../support/eventually.ts';
import { FakeEngine } from '../support/fakes/fake-engine.ts';
import type { Container, Host, Lab } from '../support/lab/lab.ts';
import type { Namespace } from '../support/lab/namespace.ts';
import {
  type Bridge,
  bridgeRules,
  containerRules,
  EMBEDDED_DNS_RULES,
  engineRules,
  renumberingRules,
  subnetOf,
} from './packet-docker-rules.ts';

const OPTION = 'com.docker.network.bridge';
const MTU = 1450;
const DOCKER0 = 'docker0';
/** The addresses of docker0 without --bip. */
export const DEFAULT_GATEWAYS: readonly string[] = ['172.17.0.1/16', 'fd17::1/64'];
const COMPOSE_PROJECTS = 3;
const CONTAINERS_PER_PROJECT = 3;

export interface DockerSettings {
  /** Whether Docker writes any rules. */
  readonly hasRules: boolean;
  /** Whether the host runs Compose projects on networks of their own. */
  readonly hasCompose: boolean;
  /** The addresses of docker0. */
  readonly gateways: readonly string[];
  readonly setUp: DockerSetUp;
}

export interface DockerSetUp {
  /** False with `allow-direct-routing`, and without the drop of docker0's unpublished ports. */
  readonly protects: boolean;
  /** Whether docker0 masquerades. */
  readonly masquerades: boolean;
  /** False where an agent starts first at boot. Docker then leaves the policy of FORWARD alone. */
  readonly turnsForwardingOn: boolean;
}

export const DEFAULT_SET_UP: DockerSetUp = { protects: true, masquerades: true, turnsForwardingOn: true };

export interface Network extends Bridge {
  readonly id: string;
}

/** The part of the API's description of a network that an agent has created. */
interface CreatedNetwork {
  readonly Id: string;
  readonly IPAM: { readonly Config: readonly { readonly Subnet: string; readonly Gateway: string }[] };
  readonly Options: Readonly<Record<string, string>>;
}

export class DockerHost implements AsyncDisposable {
  readonly host: Host;
  readonly engine: FakeEngine = new FakeEngine();
  readonly #settings: DockerSettings;
  #docker0: Network;

  constructor(host: Host, settings: DockerSettings) {
    this.host = host;
    this.#settings = settings;
    const { gateways, setUp } = settings;
    const id = 'bridge';
    this.#docker0 = {
      id,
      device: DOCKER0,
      gateways,
      isUnprotected: !setUp.protects,
      masquerades: setUp.masquerades,
    };
  }

  get docker0(): Network {
    return this.#docker0;
  }

  async start(): Promise<void> {
    const { hasRules, hasCompose, gateways, setUp } = this.#settings;
    if (hasRules) {
      this.engine.version = { Version: '28.5.2', ApiVersion: '1.51', MinAPIVersion: '1.24' };
      this.engine.info = { FirewallBackend: { Driver: 'iptables' } };
    }
    const families = gateways.map(familyOf);
    for (const family of FAMILIES)
      await this.#restore(family, engineRules(family, setUp.turnsForwardingOn && families.includes(family)));
    await this.createNetwork(this.#docker0);
    for (let project = 0; hasCompose && project < COMPOSE_PROJECTS; project++) {
      const id = `${project}`.repeat(12);
      const bridge = { device: `br-${id}`, gateways: [`172.${18 + project}.0.1/16`] };
      const network = { id, ...bridge, isUnprotected: false, masquerades: true };
      await this.createNetwork(network);
      await this.fill(network, CONTAINERS_PER_PROJECT);
    }
    await this.engine.listen();
  }

  /** Gives docker0 other addresses, as a restart with --bip does. */
  async renumberDocker0(gateways: readonly string[]): Promise<void> {
    const former = this.#docker0.gateways;
    this.#docker0 = { ...this.#docker0, gateways };
    await this.host.configure([
      ...former.map((gateway) => `address delete ${gateway} dev ${DOCKER0}`),
      ...gateways.map((gateway) => `address add ${gateway} dev ${DOCKER0}`),
    ]);
    for (const [index, gateway] of gateways.entries())
      await this.#restore(familyOf(gateway), renumberingRules(DOCKER0, former[index] ?? '', gateway));
    this.#report(this.#docker0);
  }

  async createNetwork(network: Network): Promise<void> {
    await this.#createBridge(network);
    this.#report(network);
  }

  /** Waits until an agent has requested the network with this name, and creates its bridge and rules. */
  async requestedNetwork(name: string): Promise<Network> {
    const { Id, IPAM, Options } = await eventually(
      `the network ${name} on ${this.host.name}`,
      () => this.engine.networks.find(({ Name }) => Name === name) as CreatedNetwork | undefined,
    );
    const network = {
      id: Id,
      device: Options[`${OPTION}.name`] ?? '',
      gateways: IPAM.Config.map(({ Subnet, Gateway }) => Subnet.replace(/.*(?=\/)/, Gateway)),
      isUnprotected: Options[`${OPTION}.gateway_mode_ipv4`] === 'nat-unprotected',
      masquerades: Options[`${OPTION}.enable_ip_masquerade`] === 'true',
    };
    await this.#createBridge(network);
    this.engine.emit({ Type: 'network', Action: 'create' });
    return network;
  }

  /** Starts the network's first container, in a namespace. */
  async run(lab: Lab, network: Network): Promise<Container> {
    const [first, second] = network.gateways.map((gateway) => ({
      address: gateway.replace(/.*(?=\/)/, addressOf(gateway, 0)),
      gateway,
    }));
    if (first === undefined) throw new Error(`${network.device} has no address`);
    const options = { ...first, ...(second && { second }), bridge: network.device, mtu: MTU };
    const container = await lab.container(this.#nameOf(network, 0), this.host, options);
    if (network.device !== DOCKER0) await this.#restore(4, EMBEDDED_DNS_RULES, container);
    // The agent finds a container's bridge port by its process, and only then checks that port.
    const program = container.start(['sh', '-c', 'echo started; exec sleep infinity']);
    await program.line(/started/);
    await this.fill(network, 1, program.pid);
    return container;
  }

  /** Starts containers until the network has `count`. Without a `pid` they have no namespace. */
  async fill(network: Network, count: number, pid?: number): Promise<void> {
    const running = this.engine.containers.filter(({ networks }) => networks.includes(network.id)).length;
    const indexes = Array.from({ length: count }, (_, index) => index).slice(running);
    if (indexes.length === 0) return;
    const hasDrops = !network.isUnprotected && this.#settings.setUp.protects;
    for (const gateway of hasDrops ? network.gateways : []) {
      const addresses = indexes.map((index) => addressOf(gateway, index));
      await this.#restore(familyOf(gateway), containerRules(network.device, addresses));
    }
    const started = indexes.map((index) => {
      const name = this.#nameOf(network, index);
      const address = addressOf(network.gateways[0] ?? '', index);
      return { Id: name, Names: [`/${name}`], networks: [network.id], address, ...(pid && { pid }) };
    });
    this.engine.containers = [...this.engine.containers, ...started];
    this.engine.emit({ Type: 'container', Action: 'start' });
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.engine[Symbol.asyncDispose]();
  }

  #nameOf({ device }: Network, index: number): string {
    return `${this.host.name}-${device}-${index}`;
  }

  async #createBridge(network: Network): Promise<void> {
    const { device, gateways } = network;
    await this.host.configure([
      `link add ${device} up mtu ${MTU} type bridge`,
      ...gateways.map((gateway) => `address add ${gateway} dev ${device}`),
    ]);
    for (const gateway of gateways) await this.#restore(familyOf(gateway), bridgeRules(network, gateway));
  }

  /** Lists docker0 or a Compose network in the API. */
  #report({ id, device, gateways, masquerades }: Network): void {
    const docker0Options = {
      [`${OPTION}.default_bridge`]: 'true',
      [`${OPTION}.enable_icc`]: 'true',
      [`${OPTION}.enable_ip_masquerade`]: `${masquerades}`,
      [`${OPTION}.name`]: device,
      'com.docker.network.driver.mtu': `${MTU}`,
    };
    const described = {
      Id: id,
      Name: device === DOCKER0 ? 'bridge' : `project${id}_default`,
      Driver: 'bridge',
      Scope: 'local',
      EnableIPv6: gateways.length > 1,
      IPAM: {
        Config: gateways.map((gateway) => ({ Subnet: subnetOf(gateway), Gateway: ipOfCidr(gateway) })),
      },
      Options: device === DOCKER0 ? docker0Options : {},
    };
    this.engine.networks = [...this.engine.networks.filter(({ Id }) => Id !== id), described];
    this.engine.emit({ Type: 'network', Action: 'create' });
  }

  async #restore(family: Family, rules: string, namespace: Namespace = this.host): Promise<void> {
    if (this.#settings.hasRules) await restore(namespace, family, rules);
  }
}

export async function restore(namespace: Namespace, family: Family, input: string): Promise<void> {
  await namespace.run([`${family === 4 ? 'iptables' : 'ip6tables'}-nft-restore`, '--noflush'], { input });
}

export function familyOf(gateway: string): Family {
  return ipFamily(ipOfCidr(gateway));
}

/** The address of a bridge's container. The first has the index 0. */
function addressOf(gateway: string, index: number): string {
  return ipAdd(ipOfCidr(gateway), index + 1);
}
