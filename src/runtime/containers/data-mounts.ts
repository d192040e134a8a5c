/** The one rule for which mounts hold an application's data, for `spread` and for `status`. Pure. */
import { basename, extname } from 'node:path';
import { array, Fields, stringMap } from '../../lib/text/strict-json.ts';
import { optionalField, plainObject, word } from '../engine/engine-fields.ts';

/**
 * What a source holds on this host. `empty` includes a missing source, and `data` an unreadable source. `special` is a socket
 * or device.
 */
export type Content = 'empty' | 'data' | 'text-file' | 'special';

export interface MountFacts {
  readonly type: 'volume' | 'bind';
  /** The volume's name, or the absolute path. */
  readonly source: string;
  /** The path in the container. */
  readonly target: string;
  /** A volume's driver and its options. */
  readonly driver?: string | undefined;
  readonly options?: Readonly<Record<string, string>> | undefined;
  readonly projectDirectory?: string | undefined;
  /** What the source holds. Only `spread` reads that, because the agent could hang on a network file system. */
  readonly content?: Content | undefined;
}

/**
 * The kind of content in a mount:
 * - `data`: each host has its own copy, so copies diverge.
 * - `unknown`: it may be data. `spread` takes it for data, and `status` does not.
 * - `shared`: it is on a file server, so all hosts see the same content.
 * - `transient`: sockets and memory, which work only within a host, and of which nothing has to move.
 * - `configuration`: settings, init scripts and the host's own files, which Compose files often mount without `:ro`.
 */
export type MountClass = 'data' | 'unknown' | 'shared' | 'transient' | 'configuration';

export const RUNTIME_SOCKET: RegExp = /\/(docker|podman|containerd)\.sock$/;
/** Paths that describe the host itself. Applications do keep data below /etc, /run and /var/log. */
const SYSTEM_PATHS: readonly RegExp[] = [
  /^\/(etc|usr|lib|lib64|run|var\/run|var\/log|var\/lib\/docker(\/containers)?)?$/,
  /^\/(proc|sys|dev(?!\/shm)|(usr\/)?lib\/modules|(var\/)?run\/(dbus|udev)|usr\/share\/zoneinfo)(\/|$)/,
  /^\/etc\/(localtime|timezone|machine-id|ssl\/certs)$/,
  RUNTIME_SOCKET,
];
/**
 * The paths where images look for init scripts and drop-in files. Not every `.d` directory qualifies: OpenLDAP writes
 * data to slapd.d.
 */
const CONFIGURATION_TARGETS: readonly RegExp[] = [
  /^\/((docker|container)-entrypoint[\w-]*|docker-init|custom-cont-init)\.d(\/|$)/,
  /\/etc\/(.+[/.-])?(conf|config|cnf|cron|init|ready|users)\.d(\/|$)/,
];
const NETWORK_FILE_SYSTEM: RegExp = /^(nfs4?|cifs|smb3|ceph|glusterfs)$/;
const ANONYMOUS_VOLUME: RegExp = /^[0-9a-f]{64}$/;
/** The extensions of configuration, keys and code. Other extensions may be a directory's, as in `example.com`. */
const FILE_EXTENSIONS: ReadonlySet<string> = new Set(
  [
    'acl alloy cf cfg cnf conf config d env hcl ini json jsonc options properties rules toml types vcl xml yaml yml',
    'cer cert crt jks key keytab p12 pem pfx pub secret',
    'bash cjs exs jar js lock lua mjs php py rb sh sql ts war',
    'css csv gz html ico j2 jpg ldif log md png svg template tmpl tpl txt',
    'dist example sample',
  ].flatMap((group) => group.split(' ')),
);
/** Matches files that are known by their name, such as Caddyfile, .env.production and .npmrc. */
const FILE_NAME: RegExp = /^([A-Z][a-z]+file|\.env)(\.|$)|^\.(ht[a-z]+|[a-z]+rc)$|entrypoint$/;
/** Matches sockets, and the directories where containers keep them. */
const SOCKET_PATH: RegExp = /^(\/var)?\/run(\/|$)|[/.](sock|sockets?)$/;

/** What a mount holds if a container writes to it. */
export function classifyMount(mount: MountFacts): MountClass {
  return mount.type === 'volume' ? classifyVolume(mount) : classifyPath(mount);
}

function classifyVolume({ target, driver = 'local', options = {} }: MountFacts): MountClass {
  const fileSystem = options['type'] ?? '';
  if (NETWORK_FILE_SYSTEM.test(fileSystem)) return 'shared';
  if (fileSystem === 'tmpfs' || SOCKET_PATH.test(target)) return 'transient';
  return driver === 'local' ? 'data' : 'unknown';
}

function classifyPath({ source, target, projectDirectory, content }: MountFacts): MountClass {
  if (isSystemPath(source) || CONFIGURATION_TARGETS.some((pattern) => pattern.test(target)))
    return 'configuration';
  if (content === 'text-file' || content === 'special') return 'configuration';
  if (SOCKET_PATH.test(target) || SOCKET_PATH.test(`./${basename(source)}`)) return 'transient';
  // Only a directory below the project's directory counts as data. A path outside it may be on a file server, and
  // services mount the project's directory itself for their code.
  const isInProject = Boolean(projectDirectory) && source.startsWith(`${projectDirectory}/`);
  return isInProject && !isNamedLikeFile(source) && !isNamedLikeFile(target) ? 'data' : 'unknown';
}

export function isSystemPath(path: string): boolean {
  return SYSTEM_PATHS.some((pattern) => pattern.test(path));
}

export function isAnonymousVolume({ source }: Pick<MountFacts, 'source'>): boolean {
  return ANONYMOUS_VOLUME.test(source);
}

/**
 * Parses an entry of `Mounts`. For data, returns the name of the volume, or the directory as `./data`, which is the same on a
 * host that has the project elsewhere. Returns null for any other mount, and for an anonymous volume. Throws DecodeError.
 */
export function parseDataMount(value: unknown, projectDirectory: string | undefined): string | null {
  const mount = parseWritableMount(value);
  if (mount === null || isAnonymousVolume(mount) || classifyMount({ ...mount, projectDirectory }) !== 'data')
    return null;
  return word(mount.type === 'volume' ? mount.source : `.${mount.source.slice(projectDirectory?.length)}`);
}

/** Parses /containers/ID/json. Throws DecodeError. */
export function parseWritableMounts(value: unknown): readonly MountFacts[] {
  const mounts = optionalField(new Fields(value), 'Mounts', array(parseWritableMount)) ?? [];
  return mounts.filter((mount) => mount !== null);
}

/** Parses /volumes/NAME. Of the options it keeps only the file system, because the others may hold a password. */
export function parseVolumeMount(value: unknown): MountFacts {
  const fields = new Fields(value);
  const options = { type: optionalField(fields, 'Options', stringMap)?.['type'] ?? '' };
  return {
    type: 'volume',
    source: fields.get('Name', word),
    target: '',
    driver: fields.get('Driver', word),
    options,
  };
}

function parseWritableMount(value: unknown): MountFacts | null {
  const { Type, Name, Driver, Source, Destination, RW } = plainObject(value);
  if (RW !== true) return null;
  const target = typeof Destination === 'string' ? Destination : '';
  if (Type === 'bind') return typeof Source === 'string' ? { type: 'bind', source: Source, target } : null;
  if (typeof Name !== 'string' || typeof Driver !== 'string') return null;
  return { type: 'volume', source: Name, target, driver: Driver };
}

/** Whether a path's name suggests a file rather than a directory. Docker does not report a mount's file type. */
function isNamedLikeFile(path: string): boolean {
  return FILE_NAME.test(basename(path)) || FILE_EXTENSIONS.has(extname(path).slice(1));
}
