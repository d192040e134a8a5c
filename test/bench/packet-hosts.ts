/** Builds the pairs of hosts whose packets are compared: connected by hand, or by two agents. Each pair has its own switch. */
import { Agent } from '../lab/agent.ts';
import { routed } from '../lab/cluster.ts';
import { eventually, until } from '../lab/eventually.ts';
import { DOCKER_RULES, startDocker } from '../lab/firewall/docker-rules.ts';
import type { Container, Host, Lab } from '../lab/lab.ts';
import { FakeEngine } from '../support/fake-engine.ts';
import type { Pair } from './packet-cost.ts';

const NETWORK = '10.5.0.0/16';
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
  async manual(): Promise<{ readonly containers: Pair; readonly hosts: Pair }> {
    const [a, b] = await this.#hosts();
    const [client, server] = await Promise.all([this.#configure(a, 1, b, 2), this.#configure(b, 2, a, 1)]);
    return { containers: { client, server }, hosts: { client: a, server: b } };
  }

  /** Containers of two agents. Null if the kernel cannot run the fast path that was asked for. */
  async cluster(
    settings: ClusterSettings,
  ): Promise<{ readonly containers: Pair; readonly named?: Pair; readonly service?: Pair } | null> {
    const [a, b] = await this.#hosts();
    const [first, second] = [await this.#agent(a, settings), await this.#agent(b, settings)];
    const options = ['--iface', 'eth0', ...(settings.fastPath ? ['--fast-path'] : [])];
    const backend = this.#path === 'vxlan' ? ['--backend', 'vxlan'] : [];
    const { token } = await first.agent.init([...backend, ...options]);
    await second.agent.join(token, [a.address], options);
    await routed([first.agent, second.agent]);
    const [client, server] = await Promise.all([this.#container(first), this.#container(second)]);
    await this.#awaitPath(a, server);
    await this.#awaitPath(b, client);
    if ((await first.agent.problemCodes()).includes('fast-path-unavailable')) return null;
    if (!settings.named) return { containers: { client, server } };
    await first.agent.json(['network', 'create', NAMED_NETWORK]);
    const named = { client: await this.#namedContainer(first), server: await this.#namedContainer(second) };
    if (settings.services === undefined) return { containers: { client, server }, named };
    const via = await addServices(second, named.server, settings.services, a);
    return { containers: { client, server }, named, service: { ...named, via } };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const engine of this.#engines) await engine[Symbol.asyncDispose]();
  }

  async #hosts(): Promise<readonly [Host, Host]> {
    const number = this.#switches++;
    const l2 = await this.#lab.l2(`x${number}`);
    const host = async (name: string, address: string): Promise<Host> => {
      const made = await this.#lab.host(`${name}${number}`, { l2, address });
      const value = Number(this.#settings.bridgeNetfilter);
      await made.run(['sysctl', '--ignore', `net.bridge.bridge-nf-call-iptables=${value}`]);
      return made;
    };
    return Promise.all([host('a', '10.99.1.11/24'), host('b', '10.99.1.12/24')]);
  }

  /** Gives `host` the subnet 10.5.OWN.0/24 and a route to 10.5.OTHER.0/24 on `peer`. */
  async #configure(host: Host, own: number, peer: Host, other: number): Promise<Container> {
    const container = await this.#lab.container(`c${host.name}`, host, {
      address: `10.5.${own}.2/24`,
      gateway: `10.5.${own}.1/24`,
      mtu: 1450,
    });
    if (this.#settings.docker) await addDockerRules(container, `10.5.${own}.0/24`);
    await host.sysctl('net.ipv4.ip_forward', 1);
    const between = `-s ${NETWORK} -d ${NETWORK}`;
    const rules = [
      `-I ${this.#settings.docker ? 'DOCKER-USER' : 'FORWARD'} ${between} -j ACCEPT`,
      `-t nat -I POSTROUTING ${between} -j RETURN`,
      `-t nat -A POSTROUTING -s ${NETWORK} -j MASQUERADE`,
      // Docker 28 and later drop packets that are routed to a container.
      ...(this.#settings.docker ? [`-t raw -I PREROUTING ${between} -j ACCEPT`] : []),
    ];
    for (const rule of rules) await host.run(['iptables-nft', ...rule.split(' ')]);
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

/** Gives the container's host the rules of the newest Docker. */
async function addDockerRules({ host, address }: Container, subnet: string): Promise<void> {
  const rules = DOCKER_RULES.at(-1);
  if (rules === undefined) throw new Error('no version of Docker is listed');
  await startDocker(host, 'nft', rules, { subnet, container: address });
}
