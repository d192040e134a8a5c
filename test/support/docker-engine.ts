/**
 * A real Docker engine on a host of the lab: its own daemon and containerd, mount namespace, images and socket, all
 * under one directory and in one network namespace, so that nothing of it touches an engine of the machine. There is
 * no registry to pull from; the image `busybox` is made from the machine's static busybox. The engine outlives the
 * process that started it; the removal of the lab ends it like everything else in the namespace.
 */
import { type ChildProcess, spawn } from 'node:child_process';
import {
  accessSync,
  closeSync,
  constants,
  copyFileSync,
  existsSync,
  mkdirSync,
  openSync,
  readFileSync,
  rmSync,
  symlinkSync,
} from 'node:fs';
import { delimiter, join } from 'node:path';
import { type RunOptions, run, tryRun } from '../lab/command.ts';
import { eventually } from '../lab/eventually.ts';
import { cgroupOf } from '../lab/leftovers.ts';
import { Namespace } from '../lab/namespace.ts';

const START_TIMEOUT_MS = 60_000;
/** The busybox commands that a test or a user calls in a container. */
const APPLETS = [
  'sh',
  'cat',
  'echo',
  'httpd',
  'ip',
  'nc',
  'nslookup',
  'ping',
  'sleep',
  'traceroute',
  'true',
  'wget',
];

/** /run of the machine is hidden from it, and `ip netns exec` has hidden the cgroups. */
const PREPARE = [
  'mount --make-rprivate /',
  'mount -t tmpfs none /run',
  'mkdir -p /run/lock /run/docker',
  'mount -t cgroup2 none /sys/fs/cgroup',
  'exec "$@"',
].join(' && ');

export interface DockerContainer {
  /** The pid of the container's first process, in the machine's pid namespace. */
  readonly pid: number;
  readonly address: string;
  /** The container's IPv6 address; empty where its network has no IPv6. */
  readonly ipv6: string;
  /** The container's network namespace, for running the machine's own programs in. */
  readonly namespace: Namespace;
}

/** A namespace that is known by a process in it and not by name. */
class ProcessNamespace extends Namespace {
  readonly #pid: number;

  constructor(name: string, pid: number) {
    super(name, `/proc/${pid}/ns/net`);
    this.#pid = pid;
  }

  override command(argv: readonly string[]): readonly string[] {
    return ['nsenter', `--target=${this.#pid}`, '--net', ...argv];
  }
}

export interface Engine extends AsyncDisposable {
  /** The version of dockerd: `20.10.24+dfsg1`. */
  readonly version: string;
  /** `unix://...`, for DOCKER_HOST. */
  readonly socket: string;
  /** The output of `docker ...`, which must succeed. */
  docker(args: readonly string[], options?: RunOptions): Promise<string>;
  /** `docker run -itd --name NAME ...OPTIONS busybox ...COMMAND`. */
  runContainer(
    name: string,
    options?: readonly string[],
    command?: readonly string[],
  ): Promise<DockerContainer>;
  /** Removes the containers and ends the engine; images stay for a next start in the same directory. */
  stop(): Promise<void>;
}

/** An engine of Debian that deploy/prepare.sh has unpacked; nothing of it is installed. */
export interface DebianEngine {
  readonly release: string;
  /** `28.5.2`, or `missing`. */
  readonly version: string;
  /** Where dockerd and its tools are looked for, before the PATH of the machine, which has runc. */
  readonly path: readonly string[];
}

const DEBIAN_ENGINES = '/var/cache/tsflannel-engines';

/** The Docker engines of Debian's releases, oldest first. */
export const ENGINES: readonly DebianEngine[] = ['bookworm', 'trixie', 'sid'].map((release) => {
  const root = join(DEBIAN_ENGINES, release);
  const file = join(root, 'version');
  const [version = 'missing'] = existsSync(file) ? readFileSync(file, 'utf8').split('+') : [];
  return { release, version, path: [join(root, 'usr/sbin'), join(root, 'usr/bin')] };
});

/**
 * `directory` is the host's own; `flags` go to dockerd as they are. Without `which` it is the installed engine. Resolves
 * when the engine answers.
 */
export async function startEngine(
  netns: string,
  directory: string,
  flags: readonly string[],
  which?: DebianEngine,
): Promise<Engine> {
  const socket = `unix://${join(directory, 'docker.sock')}`;
  const log = join(directory, 'dockerd.log');
  const daemon = startDaemon(log, [
    ...(which === undefined ? [] : ['env', `PATH=${pathOf(which)}`]),
    ...['ip', 'netns', 'exec', netns, 'unshare', '--mount', 'sh', '-ec', PREPARE, 'sh', 'dockerd'],
    ...['--data-root', join(directory, 'docker'), '--exec-root', '/run/docker', '-p', '/run/docker.pid'],
    ...['-H', socket, '--storage-driver', 'overlay2', '--cgroup-parent', `/${cgroupOf(directory)}`],
    ...flags,
  ]);
  const { client, version } = await answering(daemon, socket, log);
  const docker = (args: readonly string[], options?: RunOptions): Promise<string> =>
    run([client, '-H', socket, ...args], options);
  await loadBusybox(docker, directory);
  const stop = async (): Promise<void> => {
    if (daemon.exitCode !== null || daemon.signalCode !== null) return;
    const containers = (await docker(['ps', '--all', '--quiet'])).split('\n').filter(Boolean);
    if (containers.length > 0) await docker(['rm', '--force', ...containers]);
    const ended = new Promise((resolve) => daemon.once('exit', resolve));
    daemon.kill('SIGTERM');
    await ended;
  };
  return {
    version,
    socket,
    docker,
    stop,
    runContainer: async (name, options = [], command = []) => {
      await docker(['run', '-itd', '--name', name, ...options, 'busybox', ...command]);
      const format =
        '{{.State.Pid}} {{range .NetworkSettings.Networks}}{{.IPAddress}} {{.GlobalIPv6Address}} {{end}}';
      const [pid, address = '', ipv6 = ''] = (await docker(['inspect', '--format', format, name]))
        .trim()
        .split(' ');
      return { pid: Number(pid), address, ipv6, namespace: new ProcessNamespace(name, Number(pid)) };
    },
    [Symbol.asyncDispose]: stop,
  };
}

/** Each word replaces the one before it as the same process, so this is the pid of dockerd. */
function startDaemon(log: string, [file = '', ...args]: readonly string[]): ChildProcess {
  const fd = openSync(log, 'a');
  const daemon = spawn(file, args, { detached: true, stdio: ['ignore', fd, fd] });
  closeSync(fd);
  daemon.unref();
  return daemon;
}

/** The PATH that an engine starts with. */
export function pathOf({ release, version, path }: DebianEngine): string {
  if (version !== 'missing') return [...path, process.env['PATH']].join(delimiter);
  throw new Error(
    `docker.io of Debian ${release} is not in ${DEBIAN_ENGINES}; run deploy/verify.sh, which fetches it, and see what it says`,
  );
}

/** A client speaks only to engines of some years around its own: the first on the PATH that this one understands. */
async function answering(
  daemon: ChildProcess,
  socket: string,
  log: string,
): Promise<{ readonly client: string; readonly version: string }> {
  const clients = executables('docker');
  if (clients.length === 0) throw new Error('no docker client is installed; install docker.io');
  let failed: Error | undefined;
  daemon.once('error', (cause) => {
    failed = new Error(`the engine could not be started: ${cause.message}`, { cause });
  });
  const answer = await eventually(
    `an answer of the engine at ${socket}`,
    async () => {
      if (failed === undefined && daemon.exitCode !== null)
        failed = new Error(`dockerd ended with ${daemon.exitCode}:\n${lastLines(log)}`);
      if (failed !== undefined) return failed;
      for (const client of clients) {
        const { code, stdout } = await tryRun([
          ...[client, '-H', socket],
          ...['version', '--format', '{{.Server.Version}}'],
        ]);
        if (code === 0) return { client, version: stdout.trim() };
      }
      return undefined;
    },
    START_TIMEOUT_MS,
  ).catch((cause: unknown) => new Error(`the engine does not answer:\n${lastLines(log)}`, { cause }));
  if (!(answer instanceof Error)) return answer;
  daemon.kill('SIGKILL');
  throw answer;
}

async function loadBusybox(docker: Engine['docker'], directory: string): Promise<void> {
  if ((await docker(['images', '--quiet', 'busybox'])).trim() !== '') return;
  const [busybox] = executables('busybox');
  if (busybox === undefined)
    throw new Error('there is no busybox to make an image of; install busybox-static');
  const root = join(directory, 'busybox');
  mkdirSync(join(root, 'bin'), { recursive: true });
  copyFileSync(busybox, join(root, 'bin', 'busybox'));
  for (const applet of APPLETS) symlinkSync('busybox', join(root, 'bin', applet));
  const tar = join(directory, 'busybox.tar');
  await run(['tar', '--create', '--owner=0', '--group=0', '--file', tar, '--directory', root, 'bin']);
  await docker(['import', '--change', 'CMD ["sh"]', tar, 'busybox']);
  rmSync(root, { recursive: true });
  rmSync(tar);
}

function executables(name: string): readonly string[] {
  return (process.env['PATH'] ?? '')
    .split(delimiter)
    .map((directory) => join(directory, name))
    .filter((path) => isExecutable(path));
}

function isExecutable(path: string): boolean {
  try {
    accessSync(path, constants.X_OK);
    return true;
  } catch {
    return false;
  }
}

function lastLines(log: string): string {
  return readFileSync(log, 'utf8').split('\n').slice(-20).join('\n');
}
