/** One or three voters, a correct learner, a faulty one, and the lease of a host that still runs flannel. */
import { expect } from 'vitest';
import { agentState } from '../../../../../src/agent/operations/reports/status.ts';
import type { MemberRole } from '../../../../../src/api/answers.ts';
import type { Status } from '../../../../../src/api/status.ts';
import type { FlannelHost } from '../../../../../src/cluster/state/leases/flannel-host.ts';
import type { ClusterState } from '../../../../../src/cluster/state/state.ts';
import { buildStatus } from '../../../../../src/diagnose/status/health.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { eventually, until } from '../../../../support/eventually.ts';
import { replicaOf } from '../../../../support/in-process/agents.ts';
import { FaultyLearner } from '../../../../support/in-process/faulty-learner.ts';
import { TestCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { configOf } from '../../../../support/samples/cluster-state.ts';
import { mac } from '../../../../support/samples/kernel.ts';

/** The timeout of a command. Many clusters share this process. */
const COMMAND_MS = 60_000;

export const FLANNEL_HOST = {
  subnet: toCidr('10.5.77.0/24'),
  ipv6Subnet: null,
  publicIp: toIp('127.0.0.77'),
  publicIpv6: null,
  backendData: { VNI: 1, VtepMAC: mac(77) },
  backendV6Data: null,
} as const satisfies FlannelHost;

export interface SiteOptions {
  readonly voters: 1 | 3;
  /** The role of the faulty learner's token. `learner` binds it. */
  readonly role?: MemberRole;
  /**
   * The same for the correct learner, which joins after the faulty one and so is second in line for a vote.
   */
  readonly uninvolvedRole?: MemberRole;
}

export class Site implements AsyncDisposable {
  readonly cluster: TestCluster;
  readonly voters: readonly [TestHost, ...TestHost[]];
  readonly uninvolved: TestHost;
  readonly faulty: FaultyLearner;
  /** The errors with which agents have ended by themselves. */
  readonly exits: unknown[] = [];

  static async create({
    voters: count,
    role = 'learner',
    uninvolvedRole = 'learner',
  }: SiteOptions): Promise<Site> {
    const cluster = await TestCluster.create();
    const first = cluster.addHost('a');
    const others = count === 3 ? [cluster.addHost('b'), cluster.addHost('c')] : [];
    const peers = [first, ...others].map(({ address, port }) => ({ ip: address, port }));
    const { token } = await first.init(configOf('{"Network":"10.5.0.0/16"}'), {
      peers,
      flannelHosts: [FLANNEL_HOST],
    });
    for (const host of others) await host.join(token, first, { timeoutMs: COMMAND_MS });
    await until('all voters have the CA key', () =>
      [first, ...others]
        .map(replicaOf)
        .every(({ credentials, state }) => credentials.authority(state) !== null),
    );
    const join = async (name: string, tokenRole: MemberRole): Promise<TestHost> => {
      const created = await first.ask(
        'tokenCreate',
        { role: tokenRole, binding: tokenRole === 'learner', ttlMs: 600_000, uses: 1 },
        COMMAND_MS,
      );
      const host = cluster.addHost(name);
      await host.join(created.token, first, { timeoutMs: COMMAND_MS });
      return host;
    };
    const replaced = await join('faulty', role);
    const uninvolved = await join('bystander', uninvolvedRole);
    const honest = [first, ...others, uninvolved];
    const { index } = stateOf(uninvolved);
    await until('all hosts know both learners', () => honest.every((host) => stateOf(host).index >= index));
    return new Site(cluster, [first, ...others], uninvolved, await FaultyLearner.replace(replaced, honest));
  }

  private constructor(
    cluster: TestCluster,
    voters: Site['voters'],
    uninvolved: TestHost,
    faulty: FaultyLearner,
  ) {
    this.cluster = cluster;
    this.voters = voters;
    this.uninvolved = uninvolved;
    this.faulty = faulty;
    for (const host of this.honest) this.#watch(host);
  }

  get honest(): readonly TestHost[] {
    return [...this.voters, this.uninvolved];
  }

  leader(): Promise<TestHost> {
    return eventually('a leader', () => this.voters.find((host) => replicaOf(host).raft.role === 'leader'));
  }

  async start(host: TestHost): Promise<void> {
    await host.start();
    this.#watch(host);
  }

  /** Stops these hosts together, and starts them again. */
  async restart(hosts: readonly TestHost[]): Promise<void> {
    await Promise.all(hosts.map((host) => host.stop()));
    await Promise.all(hosts.map((host) => this.start(host)));
  }

  /** Commits a change through a voter, and returns the id of the token that shows it. */
  async write(voter: TestHost = this.voters[0]): Promise<string> {
    return (await voter.ask('tokenCreate', { role: 'learner', ttlMs: 600_000, uses: 1 }, COMMAND_MS)).id;
  }

  async removeFaulty(): Promise<void> {
    await this.voters[0].text('member rm faulty --yes --timeout 60s');
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.faulty[Symbol.asyncDispose]();
    await this.cluster[Symbol.asyncDispose]();
  }

  #watch(host: TestHost): void {
    host.agent.stopped.catch((error: unknown) => this.exits.push(error));
  }
}

export function stateOf(host: TestHost): ClusterState {
  return replicaOf(host).state ?? expect.unreachable();
}

/** What `status` shows, without its probes of other hosts. */
export function reportOf(host: TestHost): Status {
  return buildStatus(agentState(host.agent));
}
