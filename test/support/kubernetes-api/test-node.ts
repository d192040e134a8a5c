/** The agent of the Node `own`, in this process and over a simulated host that has the files and variables of a pod. */
import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { onTestFinished } from 'vitest';
import type { Ready, Running } from '../../../src/agent/control/local-api.ts';
import { teardownHostOrNode } from '../../../src/agent/kubernetes/teardown.ts';
import { createLauncher } from '../../../src/agent/launcher.ts';
import type { Problem } from '../../../src/api/status.ts';
import type { RawAgentOptions } from '../../../src/config/agent-options.ts';
import type { KubeSettings } from '../../../src/config/kube-settings.ts';
import { createLog } from '../../../src/lib/logging/log.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { isOurRoute, MAIN_TABLE } from '../../../src/linux/ownership.ts';
import { becomes } from '../eventually.ts';
import type { Expected } from '../expected.ts';
import { FakeNetwork } from '../in-process/fake-network.ts';
import { TestHost } from '../in-process/test-host.ts';
import { ApiGateway } from './gateway.ts';
import { agentAnnotations, type NodeObject, nodeObject, PREFIX, prefixed } from './nodes.ts';
import type { ApiBackend } from './stand-in.ts';

const ACCOUNT = '/var/run/secrets/kubernetes.io/serviceaccount';
const SIMULATED_LAN = { address: toIp('10.99.0.11'), router: toIp('10.99.0.1') };
const NET_CONF = '/etc/kube-flannel/net-conf.json';

export const podCidr = (number: number): string => `10.244.${number}.0/24`;

export class TestNode {
  readonly host: TestHost;
  readonly network: FakeNetwork;
  readonly gateway: ApiGateway;
  /** The value of `--timeout` for the next start. */
  timeoutMs = 15_000;
  #running: Running<Ready> | null = null;

  /** The node is removed when the current test ends. */
  static async create(api: ApiBackend): Promise<TestNode> {
    const network = new FakeNetwork();
    const host = new TestHost({ name: 'own', ...SIMULATED_LAN, port: 0, network, hosts: [] });
    const node = new TestNode(host, network, await ApiGateway.start(api.handle));
    onTestFinished(async ({ task }) => {
      if (task.result?.state === 'fail') process.stderr.write(host.log.join(''));
      await node.stop();
      await node.gateway[Symbol.asyncDispose]();
      await host[Symbol.asyncDispose]();
    });
    return node;
  }

  private constructor(host: TestHost, network: FakeNetwork, gateway: ApiGateway) {
    this.host = host;
    this.network = network;
    this.gateway = gateway;
    Object.assign(host.system.environment, {
      NODE_NAME: 'own',
      KUBERNETES_SERVICE_HOST: 'localhost',
      KUBERNETES_SERVICE_PORT: `${gateway.port}`,
    });
    host.system.writeFile(`${ACCOUNT}/ca.crt`, gateway.authority.cert);
    mkdirSync(this.path('/etc/cni/net.d'), { recursive: true });
    this.mountToken();
    this.configure({});
  }

  path(onHost: string): string {
    return join(this.host.system.root, onHost);
  }

  mountToken(): void {
    this.host.system.writeFile(`${ACCOUNT}/token`, `${this.gateway.token}\n`);
  }

  configure(netConf: object): void {
    const text = JSON.stringify({ Network: '10.244.0.0/16', Backend: { Type: 'host-gw' }, ...netConf });
    this.host.system.writeFile(NET_CONF, text);
  }

  /** A Node on the same LAN that runs flannel's host-gw, and so need not reply to probes. */
  peer(name: string, number: number, more: Readonly<Record<string, string>> = {}): NodeObject {
    const annotations = agentAnnotations({ publicIp: this.addressOf(number), backendType: 'host-gw' });
    return nodeObject(name, {
      podCIDRs: [podCidr(number)],
      annotations: { ...annotations, ...prefixed(more) },
    });
  }

  addressOf(number: number): string {
    return this.host.address.replace(/\d+$/, `${100 + number}`);
  }

  /** Starts the agent, and does not wait until it is ready. */
  async launch(flags: RawAgentOptions = {}, settings: Partial<KubeSettings> = {}): Promise<Running<Ready>> {
    const { system, dataDir, runDir, subnetFile, log } = this.host;
    this.#running = await createLauncher(system).agent({
      dataDir,
      runDir,
      contacts: [],
      timeoutMs: this.timeoutMs,
      flags: { 'subnet-file': [subnetFile], ...flags },
      log: createLog({ level: 'info', format: 'json', colours: false }, { write: (line) => log.push(line) }),
      kubernetes: {
        apiUrl: null,
        kubeconfigFile: null,
        annotationPrefix: PREFIX,
        netConfigPath: this.path(NET_CONF),
        setsNetworkCondition: true,
        cniDir: '/etc/cni/net.d',
        cniBinDir: '/opt/cni/bin',
        keepsFlannelCni: false,
        keepsFlannelRules: false,
        ...settings,
      },
    });
    return this.#running;
  }

  async start(flags: RawAgentOptions = {}, settings: Partial<KubeSettings> = {}): Promise<Ready> {
    return await (await this.launch(flags, settings)).ready;
  }

  async stop(): Promise<void> {
    await this.#running?.stop();
  }

  /** Stops the agent, and returns what `down` prints. */
  async down(): Promise<string> {
    await this.stop();
    return await this.host.text('down', {
      teardown: (options) => teardownHostOrNode(options, this.host.system),
    });
  }

  /** The subnets to which the kernel has a route of the agent. */
  get routed(): readonly string[] {
    const routes = this.host.system.kernel.routes.filter(
      (route) => isOurRoute(route) && route.table === MAIN_TABLE && route.via !== null,
    );
    return routes.map(({ dst }) => dst).sort();
  }

  async routesTo(...numbers: readonly number[]): Promise<void> {
    await becomes('the routes', () => this.routed, numbers.map(podCidr));
  }

  /** Waits until `status` shows exactly these problems, apart from their consequences. */
  async reports(...expected: readonly Expected<Problem>[]): Promise<void> {
    await becomes(
      'the problems',
      async () => (await this.host.problems()).filter(({ explainedBy }) => explainedBy === undefined),
      expected,
    );
  }
}
