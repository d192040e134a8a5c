/** Builds the pairs of hosts whose packets are compared: connected by hand, by flannel's rules, or by two agents. Each has its own switch. */
import { Agent } from '../lab/agent.ts';
import { routed } from '../lab/cluster.ts';
import { eventually, until } from '../lab/eventually.ts';
import type { Container, Host, Lab } from '../lab/lab.ts';
import type { Namespace } from '../lab/namespace.ts';
import { FakeEngine } from '../support/fake-engine.ts';
import type { Pair } from './packet-cost.ts';
import { addDockerRules, addFlannelRules, addManualRules } from './packet-rules.ts';

const NAMED_NETWORK = 'back';

export type PathKind = 'direct' | 'vxlan';

export interface HostSettings {
  /** Whether hosts have Docker's rules, and agents serve DNS for a container. */
  readonly docker: boolean;
  /** Whether the IP hooks also see bridged packets. */
  readonly bridgeNetfilter: boolean;
}

export interface ClusterSettings {
  readonly fastPath?: boolean;
  /** Whether the cluster has a named network. */
  readonly named?: boolean;
  /** The number of services on the named network. */
  readonly services?: number;
  /** The build that the agents run, if not this one. */
  readonly executable?: string;
}

/** Two hosts, and a container on each. */
export interface Setup {
  readonly containers: Pair;
  readonly hosts: Pair;
}

export interface ClusterSetup extends Setup {
  readonly agents: readonly Agent[];
  /** Containers on the named network. */
  readonly named?: Pair;
  /** The same containers, connected through a service address. */
  readonly service?: Pair;
}

/** The part of Docker's description of a named network that a container needs. */
interface NetworkSpec {
  readonly IPAM: { readonly Config: readonly [{ readonly Subnet: string; readonly Gateway: string }] };
  readonly Options: Readonly<Record<string, string>>;
}

export class PacketHosts implements AsyncDisposable {
  readonly #lab: Lab;
  readonly #path: PathKind;
  readonly #settings: HostSettings;
  readonly #engines: FakeEngine[] = [];
  #switches = 0;

  constructor(lab: Lab, path: PathKind, settings: HostSettings) {
    this.#lab = lab;
    this.#path = path;
    this.#settings = settings;
  }

  /** Hosts with the least that containers need: a route, an accept rule, and masquerading for other destinations. */
  manual(): Promise<Setup> {
    return this.#withoutAgents((container, subnet) =>
      addManualRules(container, subnet, this.#settings.docker),
    );
  }

  /** Hosts with the routes and rules of `flanneld --ip-masq`. No flanneld runs, since it never handles a packet. */
  flannel(): Promise<Setup> {
    return this.#withoutAgents((container, subnet) =>
      addFlannelRules(container, subnet, this.#settings.docker),
    );
  }

  /** Hosts with no rules but Docker's. */
  async plainHosts(): Promise<Pair> {
    const { hosts } = await this.#withoutAgents(async (container, subnet) => {
      if (this.#settings.docker) await addDockerRules(container, subnet);
    });
    return hosts;
  }

  /** Containers of two agents. Null if the kernel cannot run the fast path that was asked for. */
  async cluster(settings: ClusterSettings): Promise<ClusterSetup | null> {
    const link = await this.#link();
    const [a, b] = link.hosts;
    const [first, second] = [await this.#agent(a, settings), await this.#agent(b, settings)];
    const options = ['--iface', 'eth0', ...(settings.fastPath ? ['--fast-path'] : [])];
    const backend = this.#path === 'vxlan' ? ['--backend', 'vxlan'] : [];
    const { token } = await first.agent.init([...backend, ...options]);
    await second.agent.join(token, [a.address], options);
    await routed([first.agent, second.agent]);
    const [client, server] = await Promise.all([this.#container(first), this.#container(second)]);
    await this.#awaitPath(a, server);
    await this.#awaitPath(b, client);
    const { problems } = await first.agent.status();
    if (problems.some(({ code }) => code === 'fast-path-unavailable')) return null;
    const setup = {
      containers: { client, server, link },
      hosts: { client: a, server: b },
      agents: [first.agent, second.agent],
    };
    if (!settings.named) return setup;
    await first.agent.json(['network', 'create', NAMED_NETWORK]);
    const named = { client: await this.#namedContainer(first), server: await this.#namedContainer(second) };
    if (settings.services === undefined) return { ...setup, named };
    const via = await addServices(second, named.server, settings.services, a);
    return { ...setup, named, service: { ...named, via } };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const engine of this.#engines) await engine[Symbol.asyncDispose]();
  }

  async #link(): Promise<{ readonly hosts: readonly [Host, Host]; readonly l2: Namespace }> {
    const number = this.#switches++;
    const l2 = await this.#lab.l2(`x${number}`);
    const host = async (name: string, address: string): Promise<Host> => {
      const made = await this.#lab.host(`${name}${number}`, { l2, address });
      const value = Number(this.#settings.bridgeNetfilter);
      await made.run(['sysctl', '--ignore', `net.bridge.bridge-nf-call-iptables=${value}`]);
      return made;
    };
    return { hosts: await Promise.all([host('a', '10.99.1.11/24'), host('b', '10.99.1.12/24')]), l2 };
  }

  async #withoutAgents(addRules: AddRules): Promise<Setup> {
    const link = await this.#link();
    const [a, b] = link.hosts;
    const [client, server] = await Promise.all([
      this.#configure(a, 1, b, 2, addRules),
      this.#configure(b, 2, a, 1, addRules),
    ]);
    return { containers: { client, server, link }, hosts: { client: a, server: b } };
  }

  /** Gives `host` the subnet 10.5.OWN.0/24 and a route to 10.5.OTHER.0/24 on `peer`. */
  async #configure(
    host: Host,
    own: number,
    peer: Host,
    other: number,
    addRules: AddRules,
  ): Promise<Container> {
    const container = await this.#lab.container(`c${host.name}`, host, {
      address: `10.5.${own}.2/24`,
      gateway: `10.5.${own}.1/24`,
      mtu: 1450,
    });
    await addRules(container, `10.5.${own}.0/24`);
    await host.sysctl('net.ipv4.ip_forward', 1);
    if (this.#path === 'direct') {
      await host.ip(`route add 10.5.${other}.0/24 via ${peer.address}`);
      return container;
    }
    const mac = (number: number): string => `02:00:00:00:00:0${number}`;
    await host.configure([
      `link add flannel.1 up mtu 1450 address ${mac(own)} type vxlan id 1 dstport 8472 local ${host.address} nolearning`,
      `address add 10.5.${own}.0/32 dev flannel.1`,
      `neighbour add 10.5.${other}.0 lladdr ${mac(other)} dev flannel.1 nud permanent`,
      `route add 10.5.${other}.0/24 via 10.5.${other}.0 dev flannel.1 onlink`,
    ]);
    await host.run(['bridge', 'fdb', 'add', mac(other), 'dev', 'flannel.1', 'dst', peer.address]);
    return container;
  }

  async #agent(host: Host, { executable, named }: ClusterSettings): Promise<Member> {
    if (!this.#settings.docker && !named) return { agent: new Agent(host, executable), engine: null };
    const engine = await FakeEngine.start();
    this.#engines.push(engine);
    return { agent: new Agent(host, executable, { DOCKER_HOST: `unix://${engine.socket}` }), engine };
  }

  async #container({ agent, engine }: Member): Promise<Container> {
    const container = await agent.container(this.#lab);
    if (!this.#settings.docker || engine === null) return container;
    await addDockerRules(container, agent.subnet);
    engine.networks.push({ Id: 'default', Name: 'tsflannel', Driver: 'bridge' });
    const { name, address } = container;
    engine.containers = [{ Id: name, Names: [`/${name}`], networks: ['default'], address }];
    engine.emit({ Type: 'container', Action: 'start' });
    await until(`${name} is in DNS`, async () => (await agent.ask('names', { name })).length > 0);
    return container;
  }

  async #namedContainer({ agent, engine }: Member): Promise<Container> {
    const spec = engine?.networks.find(({ Name }) => Name === NAMED_NETWORK) as NetworkSpec | undefined;
    if (spec === undefined) throw new Error(`${agent.host.name} has no network ${NAMED_NETWORK}`);
    const [{ Subnet, Gateway }] = spec.IPAM.Config;
    const length = Subnet.replace(/.*\//, '');
    return this.#lab.container(`n${agent.host.name}`, agent.host, {
      address: `${Gateway.replace(/\d+$/, '2')}/${length}`,
      gateway: `${Gateway}/${length}`,
      bridge: spec.Options['com.docker.network.bridge.name'] ?? '',
      mtu: 1450,
    });
  }

  #awaitPath(host: Host, { address }: Container): Promise<void> {
    const device = this.#path === 'direct' ? 'eth0' : 'flannel.1';
    return until(`${host.name} routes ${address} by ${device}`, async () =>
      (await host.ip(`route get ${address}`)).includes(` dev ${device} `),
    );
  }
}

type AddRules = (container: Container, subnet: string) => Promise<void>;

interface Member {
  readonly agent: Agent;
  readonly engine: FakeEngine | null;
}

/** Makes `server` the replica of one of `count` services. Resolves to its service address once the client's host balances all. */
async function addServices(
  { engine }: Member,
  server: Container,
  count: number,
  clientHost: Host,
): Promise<string> {
  for (let n = 0; n < count; n++)
    await engine?.runReplica(`service${n}`, NAMED_NETWORK, server.address.replace(/\d+$/, `${n + 2}`));
  return await eventually('all services are balanced', async () => {
    const table = await clientHost.run(['nft', 'list', 'table', 'ip', 'tsflannel-services']);
    const chains = [...table.matchAll(/chain tsf-to-(\S+) \{\s+dnat to (\S+)/g)];
    const own = chains.find(([, , replica]) => replica === server.address);
    return chains.length === count ? own?.[1]?.replaceAll('-', '.') : undefined;
  });
}
