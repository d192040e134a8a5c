/** Finds the mounts through which a container can write its application's data to this host. Pure. */
import { basename, extname } from 'node:path';
import { plainObject, word } from '../engine/engine-fields.ts';

const ANONYMOUS_VOLUME: RegExp = /^[0-9a-f]{64}$/;
/** The extensions of configuration, keys and code. Other extensions may be a directory's, as in `example.com`. */
const FILE_EXTENSIONS: ReadonlySet<string> = new Set(
  [
    'acl alloy cf cfg cnf conf config d env hcl ini json jsonc options properties rules toml vcl xml yaml yml',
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

/**
 * Parses an entry of `Mounts`. Returns the name of a local volume, or a directory of the Compose project as `./data`,
 * which is the same on a host that has the project elsewhere. Returns null for any other mount. Throws DecodeError.
 */
export function parseDataMount(value: unknown, projectDirectory: string | undefined): string | null {
  const { Type, Name, Driver, Source, Destination, RW } = plainObject(value);
  if (RW !== true) return null;
  if (typeof Destination === 'string' && SOCKET_PATH.test(Destination)) return null;
  if (Driver === 'local' && typeof Name === 'string') return ANONYMOUS_VOLUME.test(Name) ? null : word(Name);

  if (Type !== 'bind' || typeof Source !== 'string' || typeof Destination !== 'string') return null;
  // The project's directory itself does not count, because services mount it for their code.
  if (!projectDirectory || !Source.startsWith(`${projectDirectory}/`)) return null;
  const path = word(`.${Source.slice(projectDirectory.length)}`);
  const isFileOrSocket = isNamedLikeFile(path) || isNamedLikeFile(Destination) || SOCKET_PATH.test(path);
  return isFileOrSocket ? null : path;
}

/** Docker does not tell a mount's file type, and a look at the path could hang on a network file system. */
function isNamedLikeFile(path: string): boolean {
  return FILE_NAME.test(basename(path)) || FILE_EXTENSIONS.has(extname(path).slice(1));
}
