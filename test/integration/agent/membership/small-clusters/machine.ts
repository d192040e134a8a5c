/** A virtual machine with an agent. Each boot has a new simulated kernel; only the data directory lasts. */
import { cpSync, existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, truncateSync } from 'node:fs';
import { join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import { agentState } from '../../../../../src/agent/operations/reports/status.ts';
import type { Status } from '../../../../../src/api/status.ts';
import type { Replica } from '../../../../../src/cluster/replica/replica.ts';
import { buildStatus } from '../../../../../src/diagnose/status/health.ts';
import { TsflannelError, type UserError } from '../../../../../src/lib/errors.ts';
import type { Ip } from '../../../../../src/lib/net/ip.ts';
import { eventually } from '../../../../support/eventually.ts';
import { TestHost, type TestHostOptions } from '../../../../support/in-process/test-host.ts';

/** The path of a copy of a data directory. */
export type DiskImage = string;

/** The files of a database that `damage` can empty. */
export const DAMAGES: readonly RegExp[] = [/^\d+\.(log|ldb)$/, /^MANIFEST/, /^fence$/];

export class Machine implements AsyncDisposable {
  readonly name: string;
  readonly address: Ip;
  host: TestHost;
  isOff = false;
  isRunning = false;
  /** The error with which its agent or its last command has ended. */
  error: UserError | null = null;
  readonly #options: TestHostOptions;
  readonly #images: string;
  #dockerSubnet: string | null = null;
  #launches = 0;
  #stopping: Promise<unknown> = Promise.resolve();

  /** `images` is a directory for disk images. */
  constructor(options: TestHostOptions, images: string) {
    this.name = options.name;
    this.address = options.address;
    this.host = new TestHost(options);
    this.#options = options;
    this.#images = images;
  }

  get replica(): Replica | null {
    return this.isRunning ? this.host.agent.cluster.replica : null;
  }

  /** What `status` shows, without its probes of other hosts, which would make polling expensive. */
  get report(): Status {
    return buildStatus(agentState(this.host.agent));
  }

  /** The role that its member record asks for: false for a bound learner, null for an ordinary one. */
  get wantsVoter(): boolean | null {
    return this.replica?.state?.members.get(this.host.agent.cluster.nodeId)?.wantsVoter ?? null;
  }

  get isBlank(): boolean {
    return !existsSync(join(this.host.dataDir, 'cluster.json'));
  }

  get isMarked(): boolean {
    const { dataDir } = this.host;
    if (this.isBlank) return false;
    return (
      existsSync(join(dataDir, 'copied')) ||
      readFileSync(join(dataDir, 'cluster.json'), 'utf8').includes('rolledBack')
    );
  }

  get isDamaged(): boolean {
    return this.isRunning && this.host.agent.cluster.membershipState === 'damaged';
  }

  /** Starts a container on docker0, whose name the agent writes to the log. */
  async runContainer(name: string): Promise<void> {
    const { docker } = this.host;
    if (!docker.networks.some(({ Name }) => Name === 'bridge')) {
      this.host.connectDocker();
      this.#dockerSubnet = this.host.subnet;
    }
    await docker.run(name);
  }

  /** True if docker0 has another subnet than the host, and so needs a restart of Docker. */
  get hasOutdatedDocker(): boolean {
    return this.isRunning && this.#dockerSubnet !== null && this.#dockerSubnet !== this.report.lease?.subnet;
  }

  /** Stops the agent, and runs a command that starts it again. A failure is kept in `error`. */
  async launch(command: (host: TestHost) => Promise<unknown> = (host) => host.start()): Promise<void> {
    await this.stop();
    this.error = null;
    const launch = ++this.#launches;
    const noteExit = async (error: unknown): Promise<void> => {
      if (!(error instanceof TsflannelError)) throw error;
      // An agent that was ending by itself when it was stopped may report that after the next one has
      // started.
      if (launch !== this.#launches) return;
      this.error = error.refusal;
      await this.stop();
    };
    try {
      await command(this.host);
      this.isRunning = true;
      this.host.stopped().catch(noteExit);
    } catch (error) {
      await noteExit(error);
    }
  }

  async stop(): Promise<void> {
    this.isRunning = false;
    this.#stopping = Promise.all([this.#stopping, this.host.stop()]);
    await this.#stopping;
  }

  async powerOff(): Promise<void> {
    await this.stop();
    this.isOff = true;
    this.#options.network.machines.delete(this.host.system);
  }

  async powerOn(): Promise<void> {
    await this.boot(await this.takeImage());
  }

  /** Boots from an image; null is a fresh installation. */
  async boot(image: DiskImage | null): Promise<void> {
    const { log } = this.host;
    await this[Symbol.asyncDispose]();
    this.host = new TestHost(this.#options);
    this.host.log.push(...log);
    this.#dockerSubnet = null;
    this.isOff = false;
    if (image !== null) cpSync(image, this.host.dataDir, { recursive: true });
    await this.launch();
  }

  /** The disk at one instant, also while the agent runs. */
  async takeImage(): Promise<DiskImage> {
    const { dataDir } = this.host;
    const list = (path: string): unknown => readdirSync(path, { recursive: true }).sort();
    // A synchronous copy holds up the agent, but not a rename or a compaction that is under way.
    return await eventually(`a consistent image of ${this.name}`, () => {
      const directory = mkdtempSync(join(this.#images, `${this.name}-`));
      if (!existsSync(dataDir)) return directory;
      cpSync(dataDir, directory, { recursive: true });
      if (isDeepStrictEqual(list(directory), list(dataDir))) return directory;
      rmSync(directory, { recursive: true });
      return undefined;
    });
  }

  /** Empties files of the database. The agent must be stopped. */
  damage(files: RegExp = /^\d+\.(log|ldb)$/): void {
    const { dataDir } = this.host;
    for (const database of readdirSync(dataDir).filter((name) => /^raft(-\d+)?$/.test(name)))
      for (const name of readdirSync(join(dataDir, database)))
        if (files.test(name)) truncateSync(join(dataDir, database, name));
  }

  async networks(): Promise<readonly string[]> {
    return (await this.host.ask('networkList', {})).data.map(({ name }) => name).sort();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.powerOff();
    await this.host[Symbol.asyncDispose]();
  }
}
