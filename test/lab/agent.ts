/**
 * The real tsflannel in a host of the lab: the built executable, driven by its command line as a user would, with
 * directories of its own. Owns the agent's process and nothing of its workings: what it knows of the agent it reads
 * from stdout, exit codes and subnet.env.
 */
import { existsSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { call } from '../../src/control/client.ts';
import { cidrOf } from '../../src/net/cidr.ts';
import { ipAdd, toIp } from '../../src/net/ip.ts';
import type { Status } from '../../src/observe/status.ts';
import type { Program, RunOptions, RunResult } from './command.ts';
import type { Container, Host, Lab } from './lab.ts';

const ANSWER_MS = 10_000;

export interface InitResult {
  readonly clusterId: string;
  readonly token: string;
  readonly joinCommand: string;
}

export interface Member {
  readonly id: string;
  readonly name: string;
  readonly publicIp: string;
  readonly role: 'voter' | 'learner';
  readonly leader: boolean;
}

/** A failure as `--json` prints it. */
export interface Failure {
  readonly error: {
    readonly code: string;
    readonly exitCode: number;
    readonly text: string;
    readonly fix: string;
  };
}

/** The result of `tsflannel doctor`. */
export interface Examination {
  readonly exit: number;
  readonly results: readonly {
    readonly code: string;
    readonly state: string;
    readonly findings: readonly { readonly code: string; readonly text: string }[];
    readonly done: readonly string[];
  }[];
  /** Check and problem: `D01 route-missing`. */
  readonly problems: readonly string[];
}

export class Agent {
  readonly host: Host;
  readonly dataDir: string;
  readonly runDir: string;
  readonly subnetFile: string;
  readonly env: Readonly<Record<string, string>>;
  #program: Program | undefined;
  /** The build that this host runs from its next start on. */
  executable: string;

  /** `env` is added to the environment that the lab gives the agent. */
  constructor(host: Host, path: string = executable(), env: Readonly<Record<string, string>> = {}) {
    this.host = host;
    this.executable = path;
    this.dataDir = join(host.directory, 'data');
    this.runDir = join(host.directory, 'run');
    this.subnetFile = join(host.directory, 'subnet.env');
    this.env = {
      TSFLANNEL_DATA_DIR: this.dataDir,
      TSFLANNEL_RUN_DIR: this.runDir,
      TSFLANNEL_SUBNET_FILE: this.subnetFile,
      TSFLANNEL_NAME: host.name,
      // The Docker socket of the lab's host, so that the machine's own engine is never reached.
      DOCKER_HOST: `unix://${join(host.directory, 'docker.sock')}`,
      NO_COLOR: '1',
      // Where the machine names a file, each start of Node would read it and all public CAs.
      NODE_EXTRA_CA_CERTS: '',
      ...env,
    };
  }

  /** The process that init, join or agent started last. */
  get program(): Program {
    if (this.#program === undefined) throw new Error(`no agent was started on ${this.host.name}`);
    return this.#program;
  }

  /** Runs one command to its end, whatever the exit code. */
  cli(args: readonly string[], options: RunOptions = {}): Promise<RunResult> {
    return this.host.tryRun(this.commandLine(args), { ...options, env: { ...this.env, ...options.env } });
  }

  /** The command line that `cli` runs, for wrapping in another program. */
  commandLine(args: readonly string[]): readonly string[] {
    return [process.execPath, this.executable, ...args];
  }

  /** Runs one command that must succeed and parses its JSON document. */
  async json<T>(args: readonly string[]): Promise<T> {
    const { code, stdout, stderr } = await this.cli([...args, '--json']);
    if (code !== 0)
      throw new Error(`tsflannel ${args.join(' ')} on ${this.host.name}: exit ${code}\n${stdout}${stderr}`);
    return JSON.parse(stdout);
  }

  /** Runs one command that must be refused, and gives exit code and sentence. */
  async refused(args: readonly string[], options: RunOptions = {}): Promise<Failure['error']> {
    const { code, stdout, stderr } = await this.cli([...args, '--json'], options);
    if (code === 0)
      throw new Error(`tsflannel ${args.join(' ')} on ${this.host.name} was not refused\n${stdout}`);
    if (!stdout.trim().startsWith('{')) throw new Error(`exit ${code}, no JSON document: ${stdout}${stderr}`);
    const failure: Failure = JSON.parse(stdout);
    if (failure.error.exitCode !== code) throw new Error(`exit ${code} but the document says ${stdout}`);
    return failure.error;
  }

  /** Starts the agent in the foreground; resolves when it is ready. */
  async init(args: readonly string[] = [], options: RunOptions = {}): Promise<InitResult> {
    return this.ready(this.start(['init', '--json', ...args], options));
  }

  async join(
    token: string,
    addresses: readonly string[],
    args: readonly string[] = [],
    options: RunOptions = {},
  ): Promise<void> {
    await this.ready(this.start(['join', token, ...addresses, '--json', ...args], options));
  }

  /** Starts an initialised host; resolves when it is ready. */
  async agent(args: readonly string[] = [], options: RunOptions = {}): Promise<void> {
    await this.ready(this.start(['agent', '--json', ...args], options));
  }

  /** Starts a command that stays, without waiting for anything. */
  start(args: readonly string[], options: RunOptions = {}): Program {
    this.#program = this.host.start(this.commandLine(args), {
      ...options,
      env: { ...this.env, ...options.env },
    });
    return this.#program;
  }

  async kill(): Promise<void> {
    await this.program.stop('SIGKILL');
  }

  /** Stops the agent as a service manager does; resolves with the exit code. */
  async stop(): Promise<number | null> {
    return this.program.stop('SIGTERM');
  }

  /**
   * What `tsflannel status --json` prints, asked without that command: tests ask again and again, and each start of Node
   * would take from the agents what they need to get on.
   */
  status(): Promise<Status> {
    return call(this.env['TSFLANNEL_RUN_DIR'] ?? this.runDir, 'status', {}, { timeoutMs: ANSWER_MS });
  }

  async doctor(args: readonly string[] = [], options: RunOptions = {}): Promise<Examination> {
    const { code: exit, stdout, stderr } = await this.cli(['doctor', ...args, '--json'], options);
    if (exit !== 0 && exit !== 3)
      throw new Error(`doctor on ${this.host.name}: exit ${exit} ${stdout}${stderr}`);
    const results: Examination['results'] = JSON.parse(stdout);
    const problems = results.flatMap(({ code, findings }) =>
      findings.map((finding) => `${code} ${finding.code}`),
    );
    return { exit, results, problems };
  }

  members(): Promise<readonly Member[]> {
    return this.json<readonly Member[]>(['members']);
  }

  /** The variables of subnet.env; undefined while there is no such file. */
  subnetEnv(): Readonly<Record<string, string>> | undefined {
    if (!existsSync(this.subnetFile)) return undefined;
    const lines = readFileSync(this.subnetFile, 'utf8').split('\n').filter(Boolean);
    return Object.fromEntries(
      lines.map((line) => [line.slice(0, line.indexOf('=')), line.slice(line.indexOf('=') + 1)]),
    );
  }

  /** The bridge address that Docker gets, such as `10.5.42.1/24`; IPv6 only where the network has no IPv4. */
  get gateway(): string {
    const [gateway] = this.gateways;
    if (gateway === undefined) throw new Error(`${this.subnetFile} holds no subnet`);
    return gateway;
  }

  /** The bridge addresses in subnet.env, one for each family of the network. */
  get gateways(): readonly string[] {
    const variables = this.subnetEnv() ?? {};
    return [variables['FLANNEL_SUBNET'], variables['FLANNEL_IPV6_SUBNET']].filter((one) => one !== undefined);
  }

  /** The lease: a subnet of each family. */
  get subnets(): readonly string[] {
    return this.gateways.map((gateway) => {
      const [address = '', length] = gateway.split('/');
      return cidrOf(toIp(address), Number(length));
    });
  }

  /** The host's subnet, such as `10.5.42.0/24`. */
  get subnet(): string {
    const [address = '', length] = this.gateway.split('/');
    return cidrOf(toIp(address), Number(length));
  }

  /** A plain container on this host, from subnet.env as Docker would make one. `index` 0 has the first address. */
  container(lab: Lab, index = 0): Promise<Container> {
    const [first, second] = this.gateways.map((gateway) => ({
      address: gateway.replace(/.*(?=\/)/, (own) => ipAdd(toIp(own), index + 1)),
      gateway,
    }));
    if (first === undefined) throw new Error(`${this.subnetFile} holds no subnet`);
    return lab.container(`c${this.host.name}${index}`, this.host, {
      ...first,
      ...(second && { second }),
      mtu: Number(this.subnetEnv()?.['FLANNEL_MTU']),
    });
  }

  /** Lets containers reach the world as Docker does, with the address of the host. */
  async letOut(): Promise<void> {
    const rules = [
      `-t nat -A POSTROUTING -s ${this.subnet} ! -o docker0 -j MASQUERADE`,
      '-A FORWARD -i docker0 ! -o docker0 -j ACCEPT',
    ];
    for (const rule of rules) await this.host.run(['iptables', ...rule.split(' ')]);
  }

  /** The one document that init, join and agent print when they are ready; a refusal is one, too, and rejects. */
  async ready<T extends object>(program: Program): Promise<T> {
    const document = await program.until<T | Failure>(
      () => parseWhole(program.stdout),
      'it was ready',
      90_000,
    );
    if (!('error' in document)) return document;
    throw new Error(
      `${this.host.name} was refused: ${document.error.text} ${document.error.fix}${program.tail()}`,
    );
  }
}

/** The path of the built executable that package.json names. */
export function executable(): string {
  const root = repositoryRoot(dirname(fileURLToPath(import.meta.url)));
  const manifest: { bin: { tsflannel: string } } = JSON.parse(
    readFileSync(join(root, 'package.json'), 'utf8'),
  );
  const path = join(root, manifest.bin.tsflannel);
  if (!existsSync(path)) throw new Error(`${path} is missing; run npm run build`);
  return path;
}

/** This file runs from test/ under vitest and from dist/test/ once built. */
export function repositoryRoot(directory: string): string {
  return existsSync(join(directory, 'package.json')) ? directory : repositoryRoot(dirname(directory));
}

function parseWhole<T>(text: string): T | undefined {
  try {
    return JSON.parse(text);
  } catch {
    // The JSON document has not arrived in full yet.
    return undefined;
  }
}
