/**
 * The queries and commands that a move sends to the old host over SSH. All but a few optional ones use its Docker API.
 */
import type { Readable } from 'node:stream';
import { deadline } from '../../../lib/async/deadline.ts';
import { shellWord } from '../../../lib/text/shell-word.ts';
import {
  anyObject,
  array,
  boolean,
  nullable,
  number,
  openObject,
  optional,
  type Parsed,
  parseJsonBytes,
  string,
  text,
  unlessMalformed,
} from '../../../lib/text/strict-json.ts';
import { COMPOSE_LABEL, type ComposeContainer, parseContainer, parseVolume, type Volume } from '../docker.ts';
import { RemoteApi } from './remote-api.ts';
import type { Ssh } from './ssh.ts';
import { hostPath, type Use } from './uses.ts';

/** The time limit of the login, which is long enough to type a password. */
const LOGIN_TIMEOUT_MS = 300_000;
/** The time limit for the sizes of volumes, for which Docker looks at all files of all volumes. */
const SIZES_TIMEOUT_MS = 60_000;
/** The bit of Go's `FileMode` for a directory. */
const DIRECTORY_MODE = 2 ** 31;

export interface RemoteContainer extends ComposeContainer {
  readonly id: string;
  readonly startedAt: string;
  /** The container paths that are declared as volumes without a source, mostly by the image's `VOLUME` instructions. */
  readonly imageVolumes: readonly string[];
}

export interface Engine {
  readonly id: string;
  /** The current time on the old host, in seconds since the Unix epoch. */
  readonly now: number;
  readonly rootDirectory: string;
}

const containerId = text(/^[0-9a-f]{64}$/);
/** Parses the name of a container strictly, because it becomes part of commands that the user is told to run. */
const containerName = text(/^[\w./-]+$/);
const details = openObject({
  Id: containerId,
  Name: containerName,
  State: openObject({ StartedAt: string }),
  Config: openObject({ Volumes: optional(nullable(anyObject)) }),
});
const listedMount = openObject({
  Type: string,
  Name: optional(string),
  Source: optional(string),
  RW: boolean,
});
const listing = array(
  openObject({
    Id: containerId,
    Names: nullable(array(containerName)),
    Mounts: nullable(array(listedMount)),
  }),
);
const information = openObject({ ID: string, SystemTime: string, DockerRootDir: string });
const pathStatus = openObject({ mode: number, linkTarget: string });
const volumeList = openObject({ Volumes: nullable(array(parseVolume)) });
const usage = openObject({
  Volumes: nullable(array(openObject({ Name: string, UsageData: openObject({ Size: number }) }))),
});

function remoteContainer(value: unknown): RemoteContainer {
  const { Id, State, Config } = details(value);
  const imageVolumes = Object.keys(Config.Volumes ?? {});
  return { ...parseContainer(value), id: Id, startedAt: State.StartedAt, imageVolumes };
}

function filters(values: Readonly<Record<string, readonly string[]>>): string {
  return `filters=${encodeURIComponent(JSON.stringify(values))}`;
}

function archivePath(id: string, path: string): string {
  return `/containers/${id}/archive?path=${encodeURIComponent(path)}`;
}

/**
 * The host from which the data comes. Unless a method says otherwise, it throws TsflannelError (exit 1) if the
 * connection or Docker fails.
 */
export class OldHost {
  readonly destination: string;
  readonly #ssh: Ssh;
  readonly #api: RemoteApi;
  #login: Promise<void> | undefined;

  constructor(ssh: Ssh) {
    this.destination = ssh.destination;
    this.#ssh = ssh;
    this.#api = new RemoteApi(ssh);
  }

  /** Logs in unless that has happened, and describes the host's Docker. It is the first method to call. */
  async engine(): Promise<Engine> {
    this.#login ??= this.#api.open(deadline(LOGIN_TIMEOUT_MS));
    await this.#login;
    const { ID, SystemTime, DockerRootDir } = await this.#api.json('/info', information);
    return { id: ID, now: Date.parse(SystemTime) / 1_000, rootDirectory: DockerRootDir };
  }

  /** The address at which the SSH server was reached; undefined if it does not tell. */
  async address(): Promise<string | undefined> {
    return (await this.#ssh.tryRun('printenv SSH_CONNECTION')).split(' ')[2];
  }

  /** A project's containers in any state, without those of `compose run`. */
  async containers(project: string): Promise<readonly RemoteContainer[]> {
    const label = [`${COMPOSE_LABEL}.project=${project}`, `${COMPOSE_LABEL}.oneoff=False`];
    const containers: RemoteContainer[] = [];
    for (const { Id } of await this.#api.json(`/containers/json?all=1&${filters({ label })}`, listing))
      containers.push(await this.container(Id));
    return containers;
  }

  container(id: string): Promise<RemoteContainer> {
    return this.#api.json(`/containers/${id}/json`, remoteContainer);
  }

  async volumes(): Promise<readonly Volume[]> {
    return (await this.#api.json('/volumes', volumeList)).Volumes ?? [];
  }

  /**
   * The writable mounts of all running containers, and the host paths of `origins` (volume names or paths). Symbolic
   * links are resolved as far as the SSH user may read them.
   */
  async writers(
    origins: readonly string[],
  ): Promise<{ readonly uses: readonly Use[]; readonly paths: readonly string[] }> {
    const volumes = await this.volumes();
    const uses = (await this.#api.json('/containers/json', listing)).flatMap(({ Names, Mounts }) =>
      (Mounts ?? [])
        .filter(({ Type, RW }) => RW && (Type === 'bind' || Type === 'volume'))
        .map(({ Name, Source = '' }) => ({
          container: Names?.[0]?.slice(1) ?? '',
          path: hostPath(Name || Source, volumes),
        })),
    );
    const paths = origins.map((origin) => hostPath(origin, volumes));
    const given = [...new Set([...paths, ...uses.map(({ path }) => path)])];
    const line = `realpath -m -z -- ${given.map(shellWord).join(' ')}`;
    const resolved = (await this.#ssh.tryRun(line)).split('\0').slice(0, -1);
    const real = (path: string): string =>
      resolved.length === given.length ? (resolved[given.indexOf(path)] ?? path) : path;
    return { uses: uses.map((use) => ({ ...use, path: real(use.path) })), paths: paths.map(real) };
  }

  async isDirectory(id: string, target: string): Promise<boolean> {
    const found = await this.#pathStatus(id, target);
    // One more lookup is enough, because Docker's `linkTarget` is the end of the whole chain of symbolic links.
    const { mode } = found.linkTarget === '' ? found : await this.#pathStatus(id, found.linkTarget);
    return mode >= DIRECTORY_MODE;
  }

  /** The bytes in the files and symbolic links of each local volume. Empty if Docker fails, or takes too long. */
  async volumeSizes(): Promise<ReadonlyMap<string, number>> {
    const call = { isSeparate: true, signal: deadline(SIZES_TIMEOUT_MS) };
    const response = await this.#api.json('/system/df?type=volume', usage, call).catch(() => null);
    const known = response?.Volumes?.filter(({ UsageData }) => UsageData.Size >= 0) ?? [];
    return new Map(known.map(({ Name, UsageData }) => [Name, UsageData.Size]));
  }

  /** The bytes in a directory, which Docker does not tell; null if the user cannot read all of it. */
  async directorySize(path: string): Promise<number | null> {
    const output = await this.#ssh.tryRun(`du -s -b -D -- ${shellWord(path)} && echo complete`);
    const [, bytes] = /^(\d+)\t.*\ncomplete\n$/s.exec(output) ?? [];
    return bytes === undefined ? null : Number(bytes);
  }

  /** The ids of a service's containers that have started since a time. Docker remembers only its recent events. */
  async startsSince(project: string, service: string, since: number): Promise<readonly string[]> {
    const label = [`${COMPOSE_LABEL}.project=${project}`, `${COMPOSE_LABEL}.service=${service}`];
    const { now } = await this.engine();
    if (now < since) return []; // the clock was rolled back
    const query = `since=${since.toFixed(3)}&until=${now.toFixed(3)}&${filters({ event: ['start'], label })}`;
    const events = await this.#api.text(`/events?${query}`, { isSeparate: true });
    return [...events.matchAll(/"ID":"([0-9a-f]{64})"/g)].map(([, id = '']) => id);
  }

  /** Runs a command of tsflannel, as root if sudo needs no password for that. Returns whether it has succeeded. */
  async tryAsRoot(command: string): Promise<boolean> {
    return (await this.#ssh.tryRun(`${command} || sudo -n ${command} && echo succeeded`)).endsWith(
      'succeeded\n',
    );
  }

  /** Stops a container within its own grace period, which is why only `signal` limits the wait. */
  async stop(id: string, signal: AbortSignal): Promise<void> {
    await this.#api.text(`/containers/${id}/stop`, { method: 'POST', signal });
  }

  async start(id: string): Promise<void> {
    await this.#api.text(`/containers/${id}/start`, { method: 'POST' });
  }

  /** Removes a container, and keeps its volumes. Fails if it is running. */
  async remove(id: string): Promise<void> {
    await this.#api.text(`/containers/${id}`, { method: 'DELETE' });
  }

  /** Writes Docker's state to the disk, so that no removed container returns after a power cut. It never fails. */
  async flush({ rootDirectory }: Engine): Promise<void> {
    await this.#ssh.tryRun(`sync -f ${shellWord(rootDirectory)} || sync`);
  }

  /** A directory of a container as a tar archive, whose first entry is that directory. */
  archive(id: string, target: string, signal: AbortSignal): Promise<Readable> {
    // The final slash makes Docker follow `target` if it is a symbolic link in the image, as Docker does for a mount.
    return this.#api.send(archivePath(id, `${target}/`), { isSeparate: true, signal });
  }

  /** Throws the error for an archive that could not be read. */
  lost(cause: unknown): Promise<never> {
    return this.#api.lost(cause);
  }

  async #pathStatus(id: string, path: string): Promise<Parsed<typeof pathStatus>> {
    const response = await this.#api.send(archivePath(id, path), { method: 'HEAD', isSeparate: true });
    const header = Buffer.from(String(response.resume().headers['x-docker-container-path-stat']), 'base64');
    return (
      unlessMalformed(() => pathStatus(parseJsonBytes(header, header.length))) ?? { mode: 0, linkTarget: '' }
    );
  }
}
