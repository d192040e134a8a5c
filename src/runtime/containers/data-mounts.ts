/** Finds the mounts through which a container can write its application's data to this host. Pure. */
import { plainObject, word } from '../engine/engine-fields.ts';

const ANONYMOUS_VOLUME: RegExp = /^[0-9a-f]{64}$/;
/**
 * Matches the paths of files and sockets, such as nginx.conf, Caddyfile and .env. Docker does not tell a mount's file type,
 * and a look at the path could hang on a network file system.
 */
const FILE_PATH: RegExp = /[^/]\.[a-z][a-z0-9]*$|\/([A-Z][a-z]+file|\.env|\.ht[a-z]+|sock|sockets?)$/;
/** Where containers keep sockets. */
const RUNTIME_PATH: RegExp = /^(\/var)?\/run(\/|$)/;

/**
 * Parses an entry of `Mounts`. Returns the name of a local volume, or a directory of the Compose project as `./data`,
 * which is the same on a host that has the project elsewhere. Returns null for any other mount. Throws DecodeError.
 */
export function parseDataMount(value: unknown, projectDirectory: string | undefined): string | null {
  const { Type, Name, Driver, Source, Destination, RW } = plainObject(value);
  if (RW !== true) return null;
  if (Driver === 'local' && typeof Name === 'string') return ANONYMOUS_VOLUME.test(Name) ? null : word(Name);

  if (Type !== 'bind' || typeof Source !== 'string' || typeof Destination !== 'string') return null;
  if (!projectDirectory || !`${Source}/`.startsWith(`${projectDirectory}/`)) return null;
  const path = word(`.${Source.slice(projectDirectory.length)}`);
  const isFileOrSocket =
    FILE_PATH.test(path) || FILE_PATH.test(Destination) || RUNTIME_PATH.test(Destination);
  return isFileOrSocket ? null : path;
}
