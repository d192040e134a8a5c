/**
 * A host of the lab that looks to its programs like a machine of its own: `tsflannel` is on the PATH, /var/lib, /run and
 * the host name are its own, `systemctl start|stop|restart tsflannel` does what it does where the unit is installed. So
 * the commands of a document can be typed as they stand there. /root is one for all machines of a lab, in place of the
 * copying between hosts that a person does. Owns its mounts, which end with it, and nothing outside of the lab.
 */
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { call } from '../../src/control/client.ts';
import type { Answer, MethodName, Params } from '../../src/control/protocol.ts';
import type { Status } from '../../src/observe/status.ts';
import { executable } from './agent.ts';
import { type Program, type RunResult, run } from './command.ts';
import type { Host, Lab } from './lab.ts';

export interface MachineOptions {
  /** /var/lib/tsflannel is a file system of its own, of so many MiB, that /etc/fstab knows. */
  readonly diskMiB?: number;
}

const ANSWER_MS = 60_000;
const BASH = ['bash', '--norc', '-euo', 'pipefail', '-c'];

export class Machine {
  readonly host: Host;
  readonly #holder: Program;

  static async create(lab: Lab, host: Host, options: MachineOptions = {}): Promise<Machine> {
    const script = [...(await prepare(lab, host, options)), 'echo machine ready', 'exec sleep infinity'];
    const holder = host.start(['unshare', '--mount', '--uts', ...BASH, script.join('\n')]);
    await holder.line(/^machine ready$/);
    return new Machine(host, holder);
  }

  private constructor(host: Host, holder: Program) {
    this.host = host;
    this.#holder = holder;
  }

  get name(): string {
    return this.host.name;
  }

  /** Types a script into a shell of root; whatever the exit code. */
  type(script: string): Promise<RunResult> {
    const env = {
      PATH: `${join(this.host.directory, 'bin')}:${process.env['PATH']}`,
      HOME: '/root',
      NO_COLOR: '1',
    };
    const inside = ['nsenter', '--target', String(this.#holder.pid), '--mount', '--uts', '--wd=/'];
    return this.host.tryRun([...inside, ...BASH, script], { env });
  }

  /** Runs a script as root that must succeed, and resolves with its output. */
  async sh(script: string): Promise<string> {
    const { code, stdout, stderr } = await this.type(script);
    if (code !== 0)
      throw new Error(`on ${this.name}: exit ${code}\n$ ${script}\n${stdout}${stderr}${this.log()}`);
    return stdout;
  }

  /** Calls a control method of the machine's agent directly, without starting the command line program. */
  ask<M extends MethodName>(method: M, params: Params<M>): Promise<Answer<M>> {
    return call(join(this.host.directory, 'run', 'tsflannel'), method, params, { timeoutMs: ANSWER_MS });
  }

  /** Runs a tsflannel command that must succeed, and parses its `--json` output. */
  async json<T>(command: string): Promise<T> {
    return JSON.parse(await this.sh(`tsflannel ${command} --json`));
  }

  /** The agent's status, also when the cluster is degraded or has no quorum. */
  async status(): Promise<Status> {
    return JSON.parse(await this.sh('tsflannel status --json || [ $? = 3 ] || [ $? = 4 ]'));
  }

  /** The machine's subnet according to subnet.env. */
  get subnet(): string {
    const text = readFileSync(join(this.host.directory, 'run', 'flannel', 'subnet.env'), 'utf8');
    return /^FLANNEL_SUBNET=(.*)$/m.exec(text)?.[1] ?? '';
  }

  /** The log of all agents that have run on this machine. */
  log(): string {
    try {
      return readFileSync(join(this.host.directory, 'run', 'tsflannel', 'agent.log'), 'utf8');
    } catch {
      return '(no agent.log)';
    }
  }

  get agentPid(): number {
    return Number(readFileSync(join(this.host.directory, 'run', 'tsflannel', 'agent.pid'), 'utf8'));
  }

  /** Ends the agent as a power cut does. */
  cut(): void {
    process.kill(this.agentPid, 'SIGKILL');
  }
}

/** Makes the files of a machine; the lines of shell that put them in their places. */
async function prepare(lab: Lab, host: Host, { diskMiB }: MachineOptions): Promise<readonly string[]> {
  const at = (...names: readonly string[]): string => join(host.directory, ...names);
  const home = join(lab.directory, 'root');
  for (const directory of [home, at('bin'), at('run'), at('var-lib', 'tsflannel')])
    mkdirSync(directory, { recursive: true });
  const program = (name: string, text: string): void =>
    writeFileSync(at('bin', name), `#!/usr/bin/env bash\nset -eu\n${text}\n`, { mode: 0o755 });
  program('tsflannel', `exec ${process.execPath} ${executable()} "$@"`);
  program('systemctl', SYSTEMCTL);
  const disk = at('disk.img');
  const lines = [
    `hostname ${host.name}`,
    `mount --bind ${home} /root`,
    `mount --bind ${at('var-lib')} /var/lib`,
  ];
  if (diskMiB !== undefined) {
    await run(['truncate', '-s', `${diskMiB}M`, disk]);
    await run(['mkfs.ext4', '-q', '-m', '0', disk]);
    writeFileSync(at('fstab'), `${disk} /var/lib/tsflannel ext4 loop,errors=remount-ro 0 0\n`);
    lines.push(`mount --bind ${at('fstab')} /etc/fstab`, 'mount /var/lib/tsflannel');
  }
  return [...lines, `mount --bind ${at('run')} /run`];
}

/** A stand-in for systemctl: start exits with the code of the agent's start, and stop waits until the agent has ended. */
const SYSTEMCTL = `
pid=/run/tsflannel/agent.pid
[ "\${2-}" = tsflannel ] || { echo "no unit \${2-}" >&2; exit 5; }
case $1 in
  start) exec tsflannel agent --detach ;;
  stop)
    [ -e $pid ] || exit 0
    number=$(cat $pid)
    kill -TERM "$number" 2>/dev/null || exit 0
    while kill -0 "$number" 2>/dev/null; do sleep 0.05; done ;;
  restart) "$0" stop tsflannel; exec "$0" start tsflannel ;;
  *) echo "no systemctl $1 here" >&2; exit 1 ;;
esac`;
