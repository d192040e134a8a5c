/** Reads the current context of a kubeconfig. Tokens and client certificates work; no credential plugin is run. */
import { dirname, resolve } from 'node:path';
import {
  anyObject,
  array,
  boolean,
  DecodeError,
  nullable,
  openObject,
  optional,
  type Parsed,
  type Parser,
  string,
} from '../../../lib/text/strict-json.ts';
import { type ApiAccess, configError, parseServer, readRequiredFile } from './access.ts';
import { parseFirstDocument } from './yaml-document.ts';

const FIX =
  'Give --kubeconfig-file a file whose current context has a server, and a token or a client certificate.';

/** Makes a field optional and nullable, because kubectl writes null for an empty list or object. */
function maybe<T>(parse: Parser<T>): Parser<T | null | undefined> {
  return optional(nullable(parse));
}

const clusterFields = openObject({
  server: maybe(string),
  'certificate-authority': maybe(string),
  'certificate-authority-data': maybe(string),
  'insecure-skip-tls-verify': maybe(boolean),
  'tls-server-name': maybe(string),
  'proxy-url': maybe(string),
});
const userFields = openObject({
  token: maybe(string),
  tokenFile: maybe(string),
  'client-certificate': maybe(string),
  'client-certificate-data': maybe(string),
  'client-key': maybe(string),
  'client-key-data': maybe(string),
  exec: maybe(anyObject),
  'auth-provider': maybe(anyObject),
  username: maybe(string),
  as: maybe(string),
});
const contextFields = openObject({ cluster: string, user: maybe(string) });
const kubeconfig = openObject({
  'current-context': maybe(string),
  contexts: maybe(array(openObject({ name: string, context: contextFields }))),
  clusters: maybe(array(openObject({ name: string, cluster: clusterFields }))),
  users: maybe(array(openObject({ name: string, user: maybe(userFields) }))),
});

const UNSUPPORTED = ['exec', 'auth-provider', 'username', 'as', 'proxy-url'] as const;

type Settings = Parsed<typeof clusterFields> & Parsed<typeof userFields>;

/** Reads the server and credentials from a kubeconfig. `apiUrl` replaces the file's server. Throws TsflannelError (exit 2). */
export async function readKubeconfig(path: string, apiUrl: string | null): Promise<ApiAccess> {
  const settings = await readSettings(path);
  const readFile = (name: string): Promise<string> => readRequiredFile(resolve(dirname(path), name), FIX);
  const readPem = async (
    key: 'certificate-authority' | 'client-certificate' | 'client-key',
  ): Promise<string | undefined> => {
    const base64 = settings[`${key}-data`];
    if (base64) return Buffer.from(base64, 'base64').toString();
    return settings[key] ? await readFile(settings[key]) : undefined;
  };
  return {
    server: parseServer(apiUrl ?? settings.server ?? ''),
    token: settings.tokenFile ? await readFile(settings.tokenFile) : settings.token || undefined,
    tls: {
      ca: await readPem('certificate-authority'),
      cert: await readPem('client-certificate'),
      key: await readPem('client-key'),
      servername: settings['tls-server-name'] || undefined,
      rejectUnauthorized: settings['insecure-skip-tls-verify'] !== true,
    },
  };
}

async function readSettings(path: string): Promise<Settings> {
  const text = await readRequiredFile(path, FIX);
  try {
    return currentSettings(kubeconfig(await parseFirstDocument(text)));
  } catch (error) {
    if (!(error instanceof DecodeError)) throw error;
    throw configError(`Cannot use the kubeconfig ${path}: ${error.message}.`, FIX);
  }
}

function currentSettings(file: Parsed<typeof kubeconfig>): Settings {
  const current = file['current-context'];
  if (!current) throw new DecodeError('it has no current-context');
  const { context } = findEntry('context', file.contexts, current);
  const { cluster } = findEntry('cluster', file.clusters, context.cluster);
  const user = context.user ? findEntry('user', file.users, context.user).user : null;
  const settings: Settings = { ...cluster, ...user };
  const unsupported = UNSUPPORTED.find((key) => settings[key]);
  if (unsupported !== undefined) throw new DecodeError(`the setting "${unsupported}" is not supported`);
  return settings;
}

function findEntry<T extends { readonly name: string }>(
  kind: string,
  entries: readonly T[] | null | undefined,
  name: string,
): T {
  const entry = entries?.find((each) => each.name === name);
  if (entry === undefined) throw new DecodeError(`it has no ${kind} named ${JSON.stringify(name)}`);
  return entry;
}
