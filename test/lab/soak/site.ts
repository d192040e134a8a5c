/**
 * The cluster of a soak: five hosts, each with Docker's rules and a container; four on one LAN and one behind a router. a, b
 * and c vote, d and e are learners. Checks what the containers reach and whether the agents agree on the leases.
 */
import { readdirSync, readFileSync, rmSync } from 'node:fs';
import { cidrsOverlap, toCidr } from '../../../src/lib/net/cidr.ts';
import { run } from '../../support/command.ts';
import { eventually } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import { fourHosts, routed, startVoters } from '../../support/lab/cluster.ts';
import { DOCKER_RULES, startDocker } from '../../support/lab/docker-rules.ts';
import type { Container, Host, L2, Lab } from '../../support/lab/lab.ts';

const ENGINE = DOCKER_RULES.find(({ name }) => name === '28.2');
/** A script that prints those of its arguments that do not answer a ping. */
const REACH = 'for ip in "$@"; do ping -n -c 1 -W 1 "$ip" >/dev/null || echo "$ip" & done; wait';
/** A script that fails if a part of the firewall is missing. */
const FILTERED =
  'nft list table ip tsflannel && iptables -S TSFLANNEL-FORWARD | grep -q -- -j && [ "$(sysctl -n net.ipv4.ip_forward)" = 1 ]';
const SPIN = "TIMEFORMAT='%R %U %S'; time (for ((i = 0; i < 100000; i++)); do :; done)";

/** A host with its agent and its container. */
export interface Post {
  readonly name: string;
  readonly host: Host;
  /** The switch it is plugged into, by the port `<name>-eth0`. */
  readonly l2: L2;
  readonly gateway: string;
  readonly agent: Agent;
  readonly box: Container;
  /** How often the host was replaced. */
  readonly generation: number;
}

export interface Usage {
  readonly rssMiB: number;
  readonly fds: number;
}

export class Site {
  readonly #lab: Lab;
  readonly #token: string;
  readonly #posts: Map<string, Post>;

  static async create(lab: Lab): Promise<Site> {
    const { near, far, a, b, c, d } = await fourHosts(lab);
    const e = await lab.host('e', { l2: near, address: '10.99.1.15/24', gateway: '10.99.1.1' });
    const { agents, token } = await startVoters([a, b, c]);
    const learners = [new Agent(d), new Agent(e)];
    for (const learner of learners) await learner.join(token, [a.address]);
    const all = [...agents, ...learners];
    await routed(all);
    const posts = await Promise.all(
      all.map(async (agent): Promise<Post> => {
        const { host } = agent;
        const [l2, gateway] = host === d ? ([far, '10.99.2.1'] as const) : ([near, '10.99.1.1'] as const);
        return { name: host.name, host, l2, gateway, agent, box: await agent.container(lab), generation: 0 };
      }),
    );
    for (const post of posts) await startEngine(post);
    return new Site(lab, token, posts);
  }

  private constructor(lab: Lab, token: string, posts: readonly Post[]) {
    this.#lab = lab;
    this.#token = token;
    this.#posts = new Map(posts.map((post) => [post.name, post]));
  }

  get posts(): readonly Post[] {
    return [...this.#posts.values()];
  }

  post(name: string): Post {
    const post = this.#posts.get(name);
    if (post === undefined) throw new Error(`there is no ${name}`);
    return post;
  }

  /** The host leaves with all that it had, and one that nobody knows joins in its place. */
  async replace(name: string): Promise<void> {
    const { host, agent: leaver, box: old, generation, ...place } = this.post(name);
    const { code, stderr } = await leaver.cli(['leave', '--yes', '--timeout', '60s']);
    if (code !== 0) throw new Error(`leave on ${name}: exit ${code} ${stderr}`);
    await leaver.program.exited;
    rmSync(leaver.dataDir, { recursive: true, force: true });
    rmSync(leaver.subnetFile, { force: true });
    await old.ip('link delete eth0');
    await host.ip('link delete docker0');
    const agent = new Agent(host);
    const others = this.posts.filter((post) => post.host !== host).map((post) => post.host.address);
    await agent.join(this.#token, others);
    const box = await agent.container(this.#lab, generation + 1);
    const post = { ...place, host, agent, box, generation: generation + 1 };
    this.#posts.set(name, post);
    await startEngine(post);
  }

  /** Lists what does not work: containers that do not reach each other, hosts without our rules. */
  async broken(): Promise<readonly string[]> {
    return (
      await Promise.all([...this.posts.map((post) => this.#unreached(post)), this.#unguarded()])
    ).flat();
  }

  async #unreached({ name, box }: Post): Promise<readonly string[]> {
    const others = this.posts.map((post) => post.box.address).filter((address) => address !== box.address);
    const output = await box.run(['bash', '--norc', '-c', REACH, 'reach', ...others]);
    return output
      .split('\n')
      .filter(Boolean)
      .map((address) => `${name} does not reach ${this.#nameOf(address)}`);
  }

  async #unguarded(): Promise<readonly string[]> {
    const found = await Promise.all(
      this.posts.map(async ({ name, host }) => {
        const { code } = await host.tryRun(['bash', '--norc', '-c', FILTERED]);
        return code === 0 ? [] : [`${name} lacks rules`];
      }),
    );
    return found.flat();
  }

  /** Waits until all agents list the same leases, none of which overlap, and resolves with the list. */
  async agreedLeases(withinMs: number): Promise<readonly string[]> {
    return eventually(
      'all agents agree on the leases',
      async () => {
        const told = await Promise.all(this.posts.map((post) => leasesOf(post)));
        const [first = [], ...others] = told;
        const differs = others.some((other) => other.join() !== first.join());
        if (differs) throw new Error(told.map((leases) => leases.join(', ')).join('\n'));
        return first;
      },
      withinMs,
    );
  }

  #nameOf(address: string): string {
    return this.posts.find(({ box }) => box.address === address)?.name ?? address;
  }
}

/** Installs the rules that Docker makes at its start. Returns false on a host that is being replaced and has no lease. */
export async function startEngine({ host, agent, box }: Post): Promise<boolean> {
  if (ENGINE === undefined) throw new Error('there are no rules of that engine');
  const [subnet] = agent.subnets;
  if (subnet === undefined) return false;
  await startDocker(host, 'nft', ENGINE, { subnet, container: box.address });
  return true;
}

export function usageOf({ agent }: Post): Usage {
  const proc = `/proc/${agent.program.pid}`;
  const [, kib = 'NaN'] = /^VmRSS:\s+(\d+) kB$/m.exec(readFileSync(`${proc}/status`, 'utf8')) ?? [];
  return { rssMiB: Number(kib) / 1024, fds: readdirSync(`${proc}/fd`).length };
}

/**
 * How busy the machine is: the wall time of a short loop divided by its CPU time. A time bound for a quiet machine is
 * multiplied by this.
 */
export async function strain(): Promise<number> {
  const output = await run(['bash', '--norc', '-c', `{ ${SPIN}; } 2>&1`]);
  const [real = 0, user = 0, system = 0] = output.trim().split(/\s+/).map(Number);
  return Math.max(1, real / Math.max(0.01, user + system));
}

/** An agent's leases as sorted lines like `10.5.7.0/24 <node id> active`. Throws if two overlap. */
async function leasesOf({ agent }: Post): Promise<readonly string[]> {
  const leases = await agent.leases();
  const subnets = leases.flatMap(({ subnet }) => (subnet === null ? [] : [toCidr(subnet)]));
  for (const [index, subnet] of subnets.entries())
    for (const other of subnets.slice(index + 1))
      if (cidrsOverlap(subnet, other))
        throw new Error(`${subnet} and ${other} overlap on ${agent.host.name}`);
  return leases.map(({ subnet, nodeId, state }) => `${subnet} ${nodeId} ${state}`).sort();
}
