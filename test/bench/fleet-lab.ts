/**
 * A cluster of hundreds of hosts on one machine. Three voters are real agents. The other hosts are simulated in racks, each
 * a process of learners.ts. They share one namespace, the crowd, whose kernel replies to the probes of both paths.
 */
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { type Ip, ipAdd, toIp } from '../../src/lib/net/ip.ts';
import type { Program } from '../support/command.ts';
import { eventually } from '../support/eventually.ts';
import { Agent } from '../support/lab/agent.ts';
import { voters as awaitVoters } from '../support/lab/cluster.ts';
import type { Host, L2, Lab } from '../support/lab/lab.ts';
import { PATIENT } from './agents.ts';
import { saveSeed, seedVoters } from './seed.ts';

const LEARNERS = fileURLToPath(new URL('./learners.js', import.meta.url));
const VOTERS = 3;
export const WAIT_MS_MAX = 900_000;
const NETWORK = '10.128.0.0/9';
const CROWD_MAC = '02:00:00:00:00:01';
/** Accepts VXLAN frames for any host's MAC, and silently drops the packets of failed hosts and those to the discard port. */
const CROWD_RULES = `
  table netdev crowd { chain vxlan-in { type filter hook ingress device vx priority 0; meta pkttype set host; }; }
  table ip crowd {
    set failed { type ipv4_addr; }
    chain arriving { type filter hook prerouting priority -300; ip daddr @failed drop; udp dport 9 drop; }
    chain leaving { type filter hook output priority -300; ip saddr @failed drop; }
  }`;

export interface Rack {
  readonly program: Program;
  readonly addresses: readonly Ip[];
}

export interface FleetOptions {
  /** The executable of the real agents. The simulated hosts always run this build. */
  readonly build: string;
  readonly simulatedMax: number;
}

export class FleetLab {
  readonly voters: Agent[] = [];
  readonly racks: Rack[] = [];
  readonly #lab: Lab;
  readonly #l2: L2;
  readonly #crowd: Host;
  readonly #options: FleetOptions;
  #token = '';
  #agents = 0;
  #simulated = 0;

  private constructor(lab: Lab, l2: L2, crowd: Host, options: FleetOptions) {
    this.#lab = lab;
    this.#l2 = l2;
    this.#crowd = crowd;
    this.#options = options;
  }

  /** Resolves when the three voters run. */
  static async start(lab: Lab, options: FleetOptions): Promise<FleetLab> {
    const l2 = await lab.l2('x');
    const crowd = await lab.host('crowd', { l2, address: '10.99.3.1/16' });
    await crowd.configure([
      `link set eth0 address ${CROWD_MAC}`,
      ...addressesFrom(0, options.simulatedMax).map((address) => `address add ${address}/16 dev eth0`),
      `route add local ${NETWORK} dev lo table main`,
      'link add vx up type vxlan id 1 dstport 8472 nolearning',
      'address add 10.98.0.1/32 dev vx',
    ]);
    for (const iface of ['all', 'vx']) await crowd.sysctl(`net.ipv4.conf.${iface}.rp_filter`, 0);
    await crowd.run(['nft', CROWD_RULES]);
    const fleet = new FleetLab(lab, l2, crowd, options);
    await fleet.#startVoters();
    return fleet;
  }

  get hosts(): number {
    return this.#agents + this.#simulated;
  }

  /** Creates the host of a further real agent, which has yet to `join`. */
  async createAgent(): Promise<Agent> {
    const number = ++this.#agents;
    const host = await this.#lab.host(`h${number}`, { l2: this.#l2, address: `10.99.1.${number}/16` });
    // All namespaces share the machine's limit of neighbours, which their agents cannot raise. Permanent ones do not count.
    const neighbours = addressesFrom(0, this.#options.simulatedMax);
    await host.configure(
      neighbours.map((address) => `neighbour add ${address} lladdr ${CROWD_MAC} dev eth0`),
    );
    return new Agent(host, this.#options.build);
  }

  async join(agent: Agent): Promise<void> {
    await agent.join(this.#token, this.#voterAddresses, PATIENT);
    await this.#routeTo(agent);
  }

  /** Starts simulated hosts with these options of learners.ts, or of another script with its arguments. */
  startRack(count: number, options: readonly string[] = [], script: string = LEARNERS): Rack {
    const addresses = addressesFrom(this.#simulated, count);
    this.#simulated += count;
    const words = [this.#token, this.#voterAddresses.join(), `${addresses[0]}`, `${count}`, ...options];
    const rack = {
      addresses,
      program: this.#crowd.start([process.execPath, script, ...words], { ownSession: true }),
    };
    this.racks.push(rack);
    return rack;
  }

  /** Raises the feature level for `--containers`. The leader cannot do that while hosts have joined, and do not respond yet. */
  async enableContainers(): Promise<void> {
    const { leader } = await this.roles();
    await leader.json(['network', 'create', 'unused', ...PATIENT]);
    await leader.json(['network', 'rm', 'unused', '--yes', ...PATIENT]);
  }

  /** Adds hosts with containers quickly, by writing them into the voters' databases. The voters must be the only hosts so far. */
  async populate(count: number, racks: number, progress: (text: string) => void): Promise<void> {
    await this.enableContainers();
    await this.killVoters();
    const seedFile = join(this.#lab.directory, 'seed');
    const dataDirs = this.voters.map(({ dataDir }) => dataDir);
    await saveSeed(seedFile, await seedVoters(dataDirs, addressesFrom(0, count)));
    await this.resumeVoters();
    progress('all hosts have a lease');
    for (let place = 0; place < racks; place++) {
      const { program } = this.startRack(Math.floor((count + place) / racks), ['--seed', seedFile]);
      await program.line(/^connected$/, WAIT_MS_MAX);
      progress(`${place + 1} of ${racks} racks run`);
    }
    await this.haveAllLists();
  }

  async killVoters(): Promise<void> {
    await Promise.all(this.voters.map((voter) => voter.kill()));
  }

  /** Starts the agents of the killed voters, and resolves when they are ready. */
  async resumeVoters(): Promise<void> {
    await Promise.all(this.voters.map((voter) => voter.ready(voter.start(['agent', '--json']), WAIT_MS_MAX)));
  }

  /** Waits until every simulated host knows the lease of every host. */
  async caughtUp(): Promise<void> {
    await Promise.all(this.racks.map(({ program }) => knowsLeases(program, this.hosts)));
  }

  /** Waits until every simulated host receives the list of every host with containers. Their replicas must run. */
  async haveAllLists(): Promise<void> {
    const reports = this.racks.map(({ program }) => {
      const earlier = program.stdout.match(/^lists /gm)?.length ?? 0;
      program.kill('SIGHUP');
      return program.line(new RegExp(`^lists ${earlier + 1}$`), WAIT_MS_MAX);
    });
    await Promise.all(reports);
  }

  /** Makes racks fall silent, as in a power cut. `subnets` are those of their hosts. */
  async fail(racks: readonly Rack[], subnets: readonly string[]): Promise<void> {
    const failed = [...racks.flatMap(({ addresses }) => addresses), ...subnets.map(baseOf)];
    await this.#crowd.run(['nft', `add element ip crowd failed { ${failed.join()} }`]);
    for (const { program } of racks) program.kill('SIGKILL');
  }

  /** Avoids `status`, which would make the measured agents diagnose hundreds of hosts. */
  roles(): Promise<{ readonly leader: Agent; readonly follower: Agent }> {
    return eventually('a leader', async () => {
      const name = (await this.voters[0]?.members())?.find((member) => member.leader)?.name;
      const leader = this.voters.find(({ host }) => host.name === name);
      const follower = this.voters.find((voter) => voter !== leader);
      return leader && follower && { leader, follower };
    });
  }

  get #voterAddresses(): readonly string[] {
    return this.voters.map(({ host }) => host.address);
  }

  async #startVoters(): Promise<void> {
    const founder = await this.createAgent();
    this.voters.push(founder);
    while (this.voters.length < VOTERS) this.voters.push(await this.createAgent());
    const { token } = await founder.init([
      '--peers',
      this.#voterAddresses.join(),
      '--network',
      NETWORK,
      ...PATIENT,
    ]);
    this.#token = token;
    await this.#routeTo(founder);
    for (const voter of this.voters.slice(1)) await this.join(voter);
    await awaitVoters(this.voters, VOTERS);
  }

  async #routeTo({ subnet, host }: Agent): Promise<void> {
    await this.#crowd.ip(`route add ${subnet} via ${host.address}`);
  }
}

/** Waits until all hosts of a rack know of this number of leases. */
export async function knowsLeases(program: Program, leases: number): Promise<void> {
  await program.line(new RegExp(`^${leases}$`), WAIT_MS_MAX);
}

export function baseOf(subnet: string): string {
  return subnet.replace(/\/.*/, '');
}

function addressesFrom(firstPlace: number, count: number): readonly Ip[] {
  return Array.from({ length: count }, (_, place) => ipAdd(toIp('10.99.4.1'), firstPlace + place));
}
