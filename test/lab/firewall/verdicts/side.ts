/** One side of the comparison: a host with Docker's rules and an agent of one build, its peer, and an external host. */
import { vxlanDeviceName } from '../../../../src/dataplane/tunnels/vxlan.ts';
import { FAMILIES, type Family } from '../../../../src/lib/net/ip.ts';
import { FORWARDING } from '../../../../src/linux/proc/sysctl.ts';
import { becomes, eventually, until } from '../../../support/eventually.ts';
import { FakeEngine } from '../../../support/fakes/fake-engine.ts';
import { Agent } from '../../../support/lab/agent.ts';
import { configFile, DUAL_STACK, routed } from '../../../support/lab/cluster.ts';
import type { Host, L2, Lab } from '../../../support/lab/lab.ts';
import { runTool, sysctlsOf } from '../../../support/lab/lab-firewall.ts';
import type { Namespace } from '../../../support/lab/namespace.ts';
import { countMasqueraded, flushConntrack } from './conntrack.ts';
import { type Changes, DockerHost, type TableName } from './docker-host.ts';
import { type ForeignRule, OPERATOR_CHAIN, type Step } from './foreign-rules.ts';
import {
  addressIn,
  COMPOSED,
  containersOf,
  type Endpoint,
  EXTERNAL,
  EXTERNAL_MAC,
  endpoint,
  HOST,
  HOST_MAC,
  LATE,
  type Layout,
  MEMBER,
  NAMED_NETWORKS,
  networksOf,
  PEER_MAC,
  PEER_SUBNETS,
  REMOTE_FRONT,
  SUBNETS,
  WEB,
} from './layout.ts';
import { type Machines, Prober, type Verdicts } from './prober.ts';
import { PROBE_DSCP, type Probe, TUNNEL_PORT } from './probes.ts';
import type { TunnelMacs } from './tunnel.ts';

/** At first the range has only the compared host's subnets, because `init` chooses at random. */
const FIRST_SUBNETS = {
  SubnetMin: '10.5.1.0',
  SubnetMax: '10.5.1.0',
  IPv6SubnetMin: 'fd05:0:0:1::',
  IPv6SubnetMax: 'fd05:0:0:1::',
};
const METRICS_PORT = 9100;
const OPERATOR_TABLES: readonly TableName[] = ['raw', 'mangle', 'nat', 'filter'];
/** The prober replies in place of the peer and the external host, so their kernels must not. */
const IGNORE_PROBES = `table inet ignore-probes {
  chain prerouting {
    type filter hook prerouting priority -500;
    ip dscp ${PROBE_DSCP} drop
    ip6 dscp ${PROBE_DSCP} drop
  }
}`;

export class Side implements AsyncDisposable {
  readonly agent: Agent;
  readonly docker: DockerHost;
  readonly #layout: Layout;
  readonly #peer: Agent;
  readonly #peerEngine: FakeEngine;
  readonly #machines: Machines;
  readonly #engines: readonly FakeEngine[];
  #prober: Prober | undefined;
  #foreignRules: readonly ForeignRule[] | null = null;

  /** `name` tells its namespaces from those of the other side. */
  static async create(lab: Lab, name: string, layout: Layout, executable: string): Promise<Side> {
    const l2 = await lab.l2(`${name}l2`);
    const host = await machine(lab, l2, `${name}host`, HOST, HOST_MAC);
    const peer = await machine(lab, l2, `${name}peer`, MEMBER, PEER_MAC);
    const external = await machine(lab, l2, `${name}ext`, EXTERNAL, EXTERNAL_MAC);
    const inside = await lab.namespace(`${name}inside`);
    const engines = [await FakeEngine.start(), await FakeEngine.start()] as const;
    return new Side({ host, peer, external, inside }, engines, layout, executable);
  }

  private constructor(
    machines: Machines & { readonly host: Host; readonly peer: Host },
    [engine, peerEngine]: readonly [FakeEngine, FakeEngine],
    layout: Layout,
    executable: string,
  ) {
    const agentOn = (host: Host, name: string, { socket }: FakeEngine): Agent =>
      new Agent(host, executable, {
        DOCKER_HOST: `unix://${socket}`,
        TSFLANNEL_NAME: name,
        TSFLANNEL_HEALTHZ_PORT: String(METRICS_PORT),
      });
    this.agent = agentOn(machines.host, 'host', engine);
    this.docker = new DockerHost(machines.host, engine, layout);
    this.#layout = layout;
    this.#peer = agentOn(machines.peer, 'peer', peerEngine);
    this.#peerEngine = peerEngine;
    this.#machines = machines;
    this.#engines = [engine, peerEngine];
  }

  get prober(): Prober {
    if (this.#prober === undefined) throw new Error('the side has not been set up');
    return this.#prober;
  }

  async setUp(): Promise<void> {
    const { docker } = this;
    const layout = this.#layout;
    await this.#prepareMachines();
    await docker.writeRules();
    await this.#formCluster();
    for (const role of networksOf(layout)) await docker.addNetwork(role);
    await this.#plugContainers();
    const waiting = layout.hasOtherDrops ? [LATE] : [LATE, COMPOSED];
    await docker.start(...containersOf(layout).filter((container) => !waiting.includes(container)));
    if (layout.hasNamedNetworks)
      await this.#peerEngine.runReplica('far', 'front', addressIn(REMOTE_FRONT, 4) ?? '');
    this.#prober = new Prober(this.#machines, containersOf(layout), await this.#tunnelMacs());
    await this.#awaitRules();
  }

  /** The addresses of the services: `near` has a replica on this host, and `far` on the peer. */
  async services(): Promise<readonly Endpoint[]> {
    const entries = await this.agent.ask('serviceList', {});
    return entries.map(({ name, address }) => endpoint(name, null, address ?? ''));
  }

  async startAgent(): Promise<void> {
    await this.agent.agent();
    await this.#awaitRules();
  }

  /** Resolves when the agent has dealt with all changes so far. */
  async resync(): Promise<void> {
    await this.agent.ask('catchUp', { scope: 'host' });
    await this.agent.ask('resync', {});
    // The address of a restarted container is held until the agent has seen that its owner is back.
    await until(`the address of ${WEB.name} is open`, async () => {
      const holds = await runTool(this.agent.host, 'nft list ruleset inet');
      return !holds.split(/[\s,]+/).some((word) => WEB.addresses.some((address) => address === word));
    });
  }

  /**
   * Sends the probes. Shortly after it has written a table, an agent deletes the masqueraded flows to the tunnel's port
   * that have no reply yet. This waits for a round whose flows are all still there at its end.
   */
  verdicts(probes: readonly Probe[]): Promise<Verdicts> {
    const { host } = this.agent;
    return eventually(`a round of probes after the deletion of flows on ${host.name}`, async () => {
      flushConntrack(host);
      const verdicts = await this.prober.verdicts(probes);
      const masqueraded = probes.filter(({ name, from, kind }) => {
        const [, source = from] = /^at \w+ as (\S+)/.exec(verdicts.get(name) ?? '') ?? [];
        return kind.port === TUNNEL_PORT && source !== from;
      });
      return (await countMasqueraded(host, TUNNEL_PORT)) >= masqueraded.length ? verdicts : undefined;
    });
  }

  async take(step: Step): Promise<void> {
    const { docker } = this;
    if ('restart' in step) {
      if (docker.isRunning(step.restart)) await docker.stop(step.restart);
      return await docker.start(step.restart);
    }
    if (this.#foreignRules === null)
      await docker.change(() => inOperatorTables(() => [`-N ${OPERATOR_CHAIN}`]));
    const added = 'add' in step ? step.add : [];
    this.#foreignRules = [...(this.#foreignRules ?? []), ...added];
    if ('rawPolicy' in step) await docker.change(() => ({ raw: [`-P PREROUTING ${step.rawPolicy}`] }));
    await docker.change((family) => inOperatorTables((table) => linesOf(added, family, table)));
  }

  async removeForeignRules(): Promise<void> {
    const rules = this.#foreignRules;
    if (rules === null) return;
    this.#foreignRules = null;
    await this.docker.change((family) =>
      inOperatorTables((table) => [
        ...(table === 'raw' ? ['-P PREROUTING ACCEPT'] : []),
        ...linesOf(rules, family, table).map((line) => line.replace(/^-[AI]/, '-D')),
        `-X ${OPERATOR_CHAIN}`,
      ]),
    );
  }

  async deleteOwnTables(): Promise<void> {
    const { host } = this.agent;
    const tables = (await runTool(host, 'nft list tables')).match(/^table \w+ tsflannel.*$/gm) ?? [];
    if (tables.length === 0) throw new Error(`${host.name} has no tables of tsflannel`);
    await runTool(host, 'nft -f -', tables.map((table) => `delete ${table}\n`).join(''));
  }

  /** Flushes nftables, which takes along all rules of iptables-nft. */
  async flushRuleset(): Promise<void> {
    await runTool(this.agent.host, 'nft flush ruleset');
    if (this.#layout.variant === 'nft') this.#foreignRules = null;
  }

  /** The table `raw` of both families, without counters and the random names of bridges. */
  async rawTables(): Promise<readonly string[]> {
    const tables = await Promise.all(FAMILIES.map((family) => this.docker.saved('raw', family)));
    return tables.flat().map((line) => line.replace(/ ?\[\d+:\d+\] ?/, '').replace(/tsfl-\w+/, 'tsfl-ID'));
  }

  async repairs(): Promise<number> {
    const url = `http://127.0.0.1:${METRICS_PORT}/metrics`;
    const metrics = await this.agent.host.run(['curl', '-s', '--noproxy', '*', url]);
    const [, count] = /^tsflannel_firewall_repairs_total (\d+)$/m.exec(metrics) ?? [];
    if (count === undefined) throw new Error(`the metrics count no repairs:\n${metrics}`);
    return Number(count);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#prober?.close();
    for (const engine of this.#engines) await engine[Symbol.asyncDispose]();
  }

  async #prepareMachines(): Promise<void> {
    const { host, peer, external } = this.#machines;
    for (const machine of [peer, external]) await runTool(machine, 'nft -f -', IGNORE_PROBES);
    await host.configure([
      ...neighbours(MEMBER, PEER_MAC, 'eth0'),
      ...neighbours(EXTERNAL, EXTERNAL_MAC, 'eth0'),
      ...EXTERNAL.addresses.map((address) => `route add default via ${address}`),
    ]);
    if (this.#layout.turnsForwardingOn === 'docker')
      for (const family of FAMILIES) await sysctlsOf(host).write(FORWARDING[family], '1');
  }

  /** With only one path, a busy machine cannot make the two sides choose different paths. */
  async #formCluster(): Promise<void> {
    const { agent } = this;
    const Backend = { Type: this.#layout.path === 'vxlan' ? 'vxlan' : 'host-gw' };
    const config = configFile(agent.host, { ...DUAL_STACK, ...FIRST_SUBNETS, Backend });
    const { token } = await agent.init(['--config', config, '--iface', 'eth0']);
    await agent.json(['config', 'set', 'SubnetMax=10.5.2.0', 'IPv6SubnetMax=fd05:0:0:2::', '--yes']);
    await this.#peer.join(
      token,
      [agent.host.address],
      ['--learner', '--iface', 'eth0', '--subnet', PEER_SUBNETS.join()],
    );
    await routed([agent, this.#peer]);
    if (!this.#layout.hasNamedNetworks) return;
    for (const name of NAMED_NETWORKS)
      await agent.ask('networkCreate', { name, subnet: SUBNETS[name][0] ?? null, internal: false });
  }

  async #tunnelMacs(): Promise<TunnelMacs> {
    const { host, peer } = this.#machines;
    const macs = new Map<Family, readonly [Buffer, Buffer]>();
    for (const family of this.#layout.path === 'vxlan' ? FAMILIES : []) {
      const macOn = async (machine: Namespace): Promise<Buffer> => {
        const [{ address }] = JSON.parse(await machine.ip(`-json link show ${vxlanDeviceName(1, family)}`));
        return Buffer.from(address.replaceAll(':', ''), 'hex');
      };
      macs.set(family, [await macOn(peer), await macOn(host)]);
    }
    return macs;
  }

  async #plugContainers(): Promise<void> {
    const { host, inside } = this.#machines;
    const containers = containersOf(this.#layout);
    await host.configure(
      containers.flatMap((container) => {
        const { link, mac, network } = container;
        const bridge = this.docker.deviceOf(network);
        const far = `name ${link} address ${mac} netns ${inside.netns}`;
        return [
          `link add veth${link} master ${bridge} up type veth peer ${far}`,
          ...neighbours(container, mac, bridge),
        ];
      }),
    );
    await inside.configure(containers.map(({ link }) => `link set ${link} up`));
    const forwardingPorts = async (): Promise<number> =>
      (await host.run(['bridge', 'link'])).split('state forwarding').length - 1;
    await becomes('the ports of the bridges', forwardingPorts, containers.length);
  }

  /** Waits until the rules have what the agent learns after its start: containers, services and the peer's MAC address. */
  async #awaitRules(): Promise<void> {
    const { agent } = this;
    await until(
      `${WEB.name} is in DNS`,
      async () => (await agent.ask('names', { name: WEB.name })).length > 0,
    );
    const named = ['dnat to 10.6.1.3', 'dnat to 10.6.2.2', `${PEER_MAC} . 0.0.2.0`, `${PEER_MAC} . 0.0.0.32`];
    const parts = [
      'table ip tsflannel-names',
      `${PEER_MAC} . 10.5.2.0`,
      `${PEER_MAC} . fd05:0:0:2::`,
      ...(this.#layout.hasNamedNetworks ? named : []),
    ];
    const missing = async (): Promise<readonly string[]> => {
      const ruleset = await runTool(agent.host, 'nft list ruleset');
      return parts.filter((part) => !ruleset.includes(part));
    };
    await becomes(`the missing rules of ${agent.host.name}`, missing, []);
    await this.resync();
  }
}

/** Both sides get the same tools, because the lab would alternate between versions. */
async function machine(lab: Lab, l2: L2, name: string, addresses: Endpoint, mac: string): Promise<Host> {
  const host = await lab.host(name, { l2, address: `${addressIn(addresses, 4)}/24`, tools: 'trixie' });
  await host.configure([
    `link set eth0 address ${mac}`,
    `address add ${addressIn(addresses, 6)}/64 dev eth0`,
  ]);
  return host;
}

function neighbours({ addresses }: Endpoint, mac: string, device: string): readonly string[] {
  return addresses.map((address) => `neighbour replace ${address} lladdr ${mac} dev ${device}`);
}

function inOperatorTables(linesIn: (table: TableName) => readonly string[]): Changes {
  return Object.fromEntries(OPERATOR_TABLES.map((table) => [table, linesIn(table)]));
}

function linesOf(rules: readonly ForeignRule[], family: Family, table: TableName): readonly string[] {
  return rules
    .filter((rule) => rule.family === family && rule.table === table)
    .map(({ action, chain, body }) => `${action} ${chain} ${body}`);
}
