/** One host with systemd, Docker, an agent on a disk of its own, a replica of each application, a client and two tenants. */
import { existsSync } from 'node:fs';
import { join, relative } from 'node:path';
import { call } from '../../../src/api/client.ts';
import type { Status } from '../../../src/api/status.ts';
import { run } from '../../support/command.ts';
import { DebianRoot, PROGRAM } from '../../support/docker/debian-root.ts';
import { type DebianEngine, pathOf } from '../../support/docker/docker-engine.ts';
import { until } from '../../support/eventually.ts';
import { Disk } from '../../support/lab/disk.ts';
import type { Host, L2 } from '../../support/lab/lab.ts';
import { releasePath } from '../../support/releases/releases.ts';
import { repository } from '../../support/repository.ts';
import type { History, Step } from './history.ts';
import {
  APPLICATIONS,
  type Application,
  type Instance,
  isInService,
  nowMs,
  PORT,
  PROJECTS,
} from './records.ts';

/** The application: `sh /application NAME HOST`. It stops at once, so its address is free at once. */
const APPLICATION = `
  trap exit TERM
  read -r uptime idle </proc/uptime
  printf '{"application":"%s","host":"%s","address":"%s","startMs":%s}\\n' \\
    $1 $2 $(/busybox hostname -i) \${uptime/./}0 | /busybox tee /instance >>/records/instances
  /busybox httpd -f -p ${PORT} & wait`;

const RUN = 'docker run --detach --restart always --volume /records:/records';
const LIBRARIES = ['/usr', '/lib', '/lib64'].filter(existsSync).map((path) => `--volume ${path}:${path}:ro`);

export class Server {
  readonly name: string;
  readonly root: DebianRoot;
  readonly disk: Disk;
  readonly #lan: L2;
  readonly #history: History;
  /** The tenants in the order of their addresses. */
  #tenants: readonly string[] = PROJECTS;

  static async create(host: Host, lan: L2, history: History): Promise<Server> {
    const disk = await Disk.create(join(host.directory, 'data'));
    // Docker's overlays cannot be on the root, which is one itself.
    const docker = join(host.directory, 'docker');
    await run(['mount', '--mkdir', '--types', 'tmpfs', 'none', docker]);
    const root = await DebianRoot.on(host, {
      '/var/lib/tsflannel': disk.path,
      '/var/lib/docker': docker,
      '/records': history.directory,
    });
    return new Server(root, disk, lan, history);
  }

  private constructor(root: DebianRoot, disk: Disk, lan: L2, history: History) {
    this.name = root.host.name;
    this.root = root;
    this.disk = disk;
    this.#lan = lan;
    this.#history = history;
  }

  /** Installs Docker with the image, and tsflannel: a release, or else this tree. */
  async install(engine: DebianEngine, release: string | undefined): Promise<void> {
    await this.root.installProgram();
    if (release !== undefined)
      await this.root.shell(`
        tar -xzf ${PROGRAM}/${relative(repository, releasePath(release, 'build.tgz'))} -C /opt
        ln -s ${PROGRAM}/node_modules /opt/package/
        ln -sf /opt/package/dist/src/main.js /usr/local/bin/tsflannel`);
    await this.root.run(['tee', '/opt/application'], { input: APPLICATION });
    await this.root.shell(`
      echo ${this.name} >/etc/hostname
      hostname ${this.name}
      echo 'nameserver 10.99.1.1' | install -m 644 /dev/stdin /etc/resolv.conf
      mkdir -p /var/log/journal
      systemd-machine-id-setup
      journalctl --flush
      systemctl add-wants sysinit.target systemd-journal-flush.service
      for unit in docker containerd; do
        sed -E -e '/^(StartLimit|ExecStartPre)/d' \\
          -e 's|^ExecStart=/usr/s?bin/|Environment=PATH=${pathOf(engine)}\\nExecStart=/usr/bin/env |' \\
          /lib/systemd/system/$unit.service >/etc/systemd/system/$unit.service
      done
      systemctl --quiet enable --now docker
      tar -c -C /bin busybox -C /opt application | docker import - application`);
  }

  async deploy(): Promise<void> {
    const script = APPLICATIONS.map((name) => this.#runCommand(name)).join('\n');
    await this.#startReplicas('deploy', () => this.root.shell(script));
    // The client must not take an address that a replica has freed.
    const address = this.instances()[0]?.address.replace(/\d+$/, '100');
    await this.root.shell(`
      ${RUN} --network shop --name client --ip ${address} ${LIBRARIES.join(' ')} \\
        --volume /run/tsflannel/docker/shop:/discovery:ro \\
        application node ${PROGRAM}/dist/test/docker/maintenance/client.js ${this.name}`);
    for (const project of this.#tenants)
      await this.root.shell(`
        ${RUN} --network vault --name ${project} ${LIBRARIES.join(' ')} --stop-signal KILL \\
          --label com.docker.compose.project=${project} --label com.docker.compose.service=tenant \\
          application node ${PROGRAM}/dist/test/docker/maintenance/tenant.js ${project} ${this.name}`);
  }

  /** The latest instance of each application. */
  instances(): readonly Instance[] {
    const own = this.#history.instances().filter(({ host }) => host === this.name);
    return APPLICATIONS.flatMap((name) => own.findLast(({ application }) => application === name) ?? []);
  }

  /** Stops both replicas, and starts them in the order in which Docker gives each the other's address. */
  async swap(how: 'restart' | 'recreate'): Promise<void> {
    const names = this.#highestAddressFirst();
    const start =
      how === 'restart'
        ? names.map((name) => `docker start ${name}`)
        : [`docker rm ${names.join(' ')}`, ...names.map((name) => this.#runCommand(name))];
    const script = [`docker stop ${names.join(' ')}`, ...start].join('\n');
    const swapReplicas = this.#startReplicas(`${how} the replicas`, () => this.root.shell(script));
    await Promise.all([swapReplicas, this.swapTenants()]);
  }

  async swapTenants(): Promise<void> {
    this.#tenants = this.#tenants.toReversed();
    const names = this.#tenants.join(' ');
    await this.step('restart the tenants', () =>
      this.root.shell(`docker stop ${names}; docker start ${names}`),
    );
  }

  /** Lets Docker's next start bring up only one replica and one tenant, which then get the other's address. */
  async swapAtNextStart(): Promise<void> {
    this.#tenants = this.#tenants.toReversed();
    for (const [first, second] of [this.#highestAddressFirst(), this.#tenants])
      await this.root.shell(`docker update --restart always ${first}; docker update --restart no ${second}`);
  }

  async restartDocker(): Promise<void> {
    await this.swapAtNextStart();
    await this.#startDocker('restart Docker', () => this.root.shell('systemctl restart docker'));
  }

  /** Ends the agent with a command of systemctl, and resolves when the next one is ready. */
  async replaceAgent(end: string, meanwhile?: () => Promise<unknown>): Promise<void> {
    const pid = await this.root.unitProperty('MainPID');
    await this.step(`${end} the agent`, () => this.root.shell(`systemctl ${end} tsflannel`));
    await until('the agent has ended', async () => (await this.root.unitProperty('MainPID')) !== pid);
    await meanwhile?.();
    await this.step('start the agent', () => this.root.shell('systemctl start tsflannel'));
  }

  /** Changes the host's port on the switch. Two isolated ports reach all others, but not each other. */
  setPort(state: 'connected' | 'disconnected' | 'isolated'): Promise<void> {
    const port = `link set ${this.name}-eth0`;
    const commands = {
      connected: [`${port} master ${this.#lan.bridge}`, `${port} type bridge_slave isolated off`],
      disconnected: [`${port} nomaster`],
      isolated: [`${port} type bridge_slave isolated on`],
    };
    return this.step(`port ${state}`, () => this.#lan.configure(commands[state]));
  }

  /** Stops all sessions with the agent, and no packets of containers. */
  async withClosedAgentPort(meanwhile: () => Promise<unknown>): Promise<void> {
    const nft = (command: string) => this.root.host.run(['nft', command]);
    const chain = 'chain in { type filter hook input priority 0; tcp dport 6473 drop; tcp sport 6473 drop; }';
    await this.step("close the agents' port", () => nft(`table inet lab { ${chain}; }`));
    await meanwhile();
    await this.step("open the agents' port", () => nft('delete table inet lab'));
  }

  /** The port goes first, or the kernel would tell the peers that the connections have ended. */
  async cutPower(): Promise<void> {
    await this.setPort('disconnected');
    await this.step('cut the power', () => this.root.cutPower());
  }

  async boot(): Promise<void> {
    await this.setPort('connected');
    await this.#startDocker('boot', () => this.root.boot());
  }

  status(): Promise<Status> {
    return call(this.root.pathOf('/run/tsflannel'), 'status', {}, { timeoutMs: 10_000 });
  }

  /** What the agent and its unit have logged since a time. */
  async log(sinceMs: number): Promise<readonly Step[]> {
    const bootMs = Date.now() - nowMs();
    const since = Math.floor((bootMs + sinceMs) / 1000);
    const output = await this.root.shell(
      `journalctl --merge --unit tsflannel --since @${since} -o short-unix`,
    );
    return [...output.matchAll(/^([\d.]+) \S+ \S+ (.*)$/gm)].map(([, seconds, message]) => ({
      atMs: Number(seconds) * 1000 - bootMs,
      text: `${this.name} logs: ${message}`,
    }));
  }

  /** Runs an action, and notes its start and end in the history. */
  async step(text: string, action: () => unknown): Promise<void> {
    this.#history.note(`${this.name}: ${text}`);
    await action();
    this.#history.note(`${this.name}: ${text}: done`);
  }

  #highestAddressFirst(): readonly Application[] {
    const instances = this.instances().toSorted((a, b) => b.address.localeCompare(a.address));
    return instances.map(({ application }) => application);
  }

  #startDocker(text: string, action: () => Promise<unknown>): Promise<void> {
    return this.#startReplicas(text, async () => {
      await action();
      await this.root.shell(`docker start ${[...APPLICATIONS, ...this.#tenants].join(' ')}`);
    });
  }

  async #startReplicas(text: string, action: () => Promise<unknown>): Promise<void> {
    const before = this.instances();
    await this.step(text, action);
    await until(
      `the replicas on ${this.name} run`,
      () => this.instances().filter((each) => !before.includes(each)).length === APPLICATIONS.length,
    );
  }

  #runCommand(name: Application): string {
    const hasService = isInService({ application: name, host: this.name });
    const service = hasService ? `--label io.tsflannel.service=${name}-service` : '';
    const labels = `${service} --label traefik.application=${name}`;
    return `${RUN} --network shop --name ${name} ${labels} application /busybox sh /application ${name} ${this.name}`;
  }
}
