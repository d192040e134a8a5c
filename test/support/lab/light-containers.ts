/** Containers of a fake engine that have a real process, namespace and veth, where Docker cannot run or costs too much. */
import { randomBytes } from 'node:crypto';
import { type Cidr, cidrLength } from '../../../src/lib/net/cidr.ts';
import { type Ip, ipAdd } from '../../../src/lib/net/ip.ts';
import { localMac } from '../../../src/lib/net/mac.ts';
import { eventually, until } from '../eventually.ts';
import { type FakeContainer, FakeEngine } from '../fakes/fake-engine.ts';
import { Agent, executable } from './agent.ts';
import type { Container, Host, Lab } from './lab.ts';

export interface LightContainer {
  readonly name: string;
  readonly address: string;
  readonly namespace: Container;
  /** What the engine says about it once it has started. */
  readonly entry: FakeContainer;
}

export class LightHost {
  readonly agent: Agent;
  readonly engine: FakeEngine;
  readonly #lab: Lab;
  #created = 0;

  private constructor(lab: Lab, host: Host, engine: FakeEngine, Kind: typeof Agent) {
    this.#lab = lab;
    this.engine = engine;
    this.agent = new Kind(host, executable(), { DOCKER_HOST: `unix://${engine.socket}` });
  }

  /** The caller starts the agent, and disposes of the engine. */
  static async on(lab: Lab, host: Host, Kind: typeof Agent = Agent): Promise<LightHost> {
    return new LightHost(lab, host, await FakeEngine.start(), Kind);
  }

  /** An entry for the engine, with the next address of this host's slice. */
  async describe(name: string, network: string, Labels: Readonly<Record<string, string>>) {
    const { Id, IPAM, Options } = (await eventually(`the network ${network}`, () =>
      this.engine.networks.find(({ Name }) => Name === network),
    )) as unknown as CreatedNetwork;
    const [{ Subnet, Gateway }] = IPAM.Config;
    const address = ipAdd(Gateway, ++this.#created);
    const entry = {
      Id: randomBytes(32).toString('hex'),
      Names: [`/${name}`],
      networks: [Id],
      address,
      Labels,
    };
    const length = cidrLength(Subnet);
    const bridge = Options['com.docker.network.bridge.name'];
    return { entry, link: { address: `${address}/${length}`, gateway: `${Gateway}/${length}`, bridge } };
  }

  /** Connects a container to a named network. The agent learns of it with `start`. */
  async create(
    name: string,
    network: string,
    labels: Readonly<Record<string, string>>,
  ): Promise<LightContainer> {
    const { host } = this.agent;
    const { entry, link } = await this.describe(name, network, labels);
    const namespace = await this.#lab.container(name, host, link);
    const mac = localMac(randomBytes(6));
    await namespace.ip(`link set eth0 address ${mac}`);
    // As with Docker, the bridge's MAC does not follow those of its ports.
    await host.ip(`link set ${link.bridge} address 02:00:00:00:00:01`);
    const program = namespace.start(['sh', '-c', 'echo started; exec sleep infinity']);
    await program.line(/started/);
    await until(
      'proxy ARP is on',
      async () => (await host.sysctl(`net.ipv4.conf.${link.bridge}.proxy_arp`)) === '1',
    );
    return { name, address: entry.address, namespace, entry: { ...entry, mac, pid: program.pid } };
  }

  start(...entries: readonly FakeContainer[]): void {
    this.engine.containers = [...this.engine.containers, ...entries];
    for (const { Id } of entries) this.engine.emit({ Type: 'container', Action: 'start', Actor: { ID: Id } });
  }

  /** The engine forgets its containers. Their namespaces stay. */
  removeAll(): void {
    const removed = this.engine.containers;
    this.engine.containers = [];
    for (const { Id } of removed)
      this.engine.emit({ Type: 'container', Action: 'destroy', Actor: { ID: Id } });
  }
}

interface CreatedNetwork {
  readonly Id: string;
  readonly IPAM: { readonly Config: readonly [{ readonly Subnet: Cidr; readonly Gateway: Ip }] };
  readonly Options: { readonly 'com.docker.network.bridge.name': string };
}
