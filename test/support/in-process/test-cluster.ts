/**
 * A cluster in one process, for tests of whole features. Agents, Raft, the data plane and the command line are real, and
 * talk over loopback. Kernels, firewalls and Docker are simulated, so it needs no privileges.
 *
 *     const { vps, nas } = await testCluster(['vps', 'nas']);
 *     await nas.runContainer('web', { publish: ['80:80'] });
 *     await vps.text('port add 80 --on vps --to nas');
 *     expect(vps.nftables.text('tsflannel-ports')).toContain('tcp dport 80');
 */
import { afterAll, beforeAll, beforeEach, onTestFailed, onTestFinished } from 'vitest';
import type { MemberRole } from '../../../src/api/answers.ts';
import { ipAdd, toIp } from '../../../src/lib/net/ip.ts';
import { becomes } from '../eventually.ts';
import { freePort } from '../free-port.ts';
import { configOf } from '../samples/cluster-state.ts';
import { FakeNetwork } from './fake-network.ts';
import { TestHost } from './test-host.ts';

const ROUTER = toIp('127.0.0.254');
const FIRST_ADDRESS = toIp('127.0.0.11');
const LOG_LINES_SHOWN = 20;

type Names<Name extends string> = readonly [Name, ...Name[]];

export interface ClusterOptions {
  /** The network configuration, as in the file of `init --config`. */
  readonly config?: object;
  /** The role of the hosts that join. By default the first host is the only voter. */
  readonly role?: MemberRole;
}

/** The hosts of a cluster by name, and the cluster. */
export type Hosts<Name extends string> = Record<Name, TestHost> & { readonly cluster: TestCluster };

export class TestCluster implements AsyncDisposable {
  readonly hosts: TestHost[] = [];
  readonly network: FakeNetwork = new FakeNetwork();
  readonly #port: number;

  /** A cluster without hosts. */
  static async create(): Promise<TestCluster> {
    return new TestCluster(await freePort());
  }

  private constructor(port: number) {
    this.#port = port;
  }

  /** A host on the cluster's LAN that runs nothing yet. */
  addHost(name: string): TestHost {
    const { hosts, network } = this;
    const address = ipAdd(FIRST_ADDRESS, hosts.length);
    const host = new TestHost({ name, address, router: ROUTER, port: this.#port, network, hosts });
    hosts.push(host);
    return host;
  }

  /** Runs `init` on the first host and `join` on the others. Resolves when all reach each other. */
  async start<Name extends string>(
    [firstName, ...otherNames]: Names<Name>,
    { config = { Network: '10.5.0.0/16' }, role }: ClusterOptions = {},
  ): Promise<Hosts<Name>> {
    const first = this.addHost(firstName);
    await first.docker.listen();
    await first.init(configOf(JSON.stringify(config)));
    first.connectDocker();
    for (const name of otherNames) await this.join(name, role);
    const direct = otherNames.map(() => ({ path: 'direct' as const }));
    for (const host of this.hosts)
      await becomes(`the paths of ${host.name}`, () => host.status(), { peers: direct });
    const byName = Object.fromEntries(this.hosts.map((host) => [host.name, host]));
    return { ...(byName as Record<Name, TestHost>), cluster: this };
  }

  /** Joins a new host with Docker through the first. */
  async join(name: string, role: MemberRole = 'learner'): Promise<TestHost> {
    const [first] = this.hosts;
    if (first === undefined) throw new Error('the cluster has no host to join through');
    const { token } = await first.ask('tokenCreate', { role, ttlMs: 60_000, uses: 1 });
    const host = this.addHost(name);
    await host.docker.listen();
    await host.join(token, first, { role });
    host.connectDocker();
    return host;
  }

  /** Prints the end of each agent's log. */
  printLogs(): void {
    for (const { name, log } of this.hosts)
      process.stderr.write(`--- ${name}\n${log.slice(-LOG_LINES_SHOWN).join('')}`);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.hosts.map((host) => host[Symbol.asyncDispose]()));
  }
}

/** Starts a cluster that is removed when the current test ends. */
export async function testCluster<const Name extends string>(
  names: Names<Name>,
  options?: ClusterOptions,
): Promise<Hosts<Name>> {
  const cluster = await TestCluster.create();
  onTestFailed(() => cluster.printLogs());
  onTestFinished(() => cluster[Symbol.asyncDispose]());
  return await cluster.start(names, options);
}

/**
 * One cluster for the tests of a file or `describe`, which saves a start for each. Its hosts are there once the hooks have
 * run. If a test depends on what an earlier one has changed, also call `testsAreSteps`.
 */
export function useCluster<const Name extends string>(
  names: Names<Name>,
  prepare: (hosts: Hosts<Name>) => unknown,
  options?: ClusterOptions,
): void {
  let cluster: TestCluster | undefined;
  beforeAll(async () => {
    cluster = await TestCluster.create();
    await prepare(await cluster.start(names, options));
  });
  beforeEach(() => onTestFailed(() => cluster?.printLogs()));
  afterAll(() => cluster?.[Symbol.asyncDispose]());
}
