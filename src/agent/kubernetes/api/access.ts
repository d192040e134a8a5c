/** The address of the API server and the credentials for it, and the helpers that read them. */

import { EXIT, systemReason, TsflannelError } from '../../../lib/errors.ts';
import { readFileBounded } from '../../../lib/files/atomic-file.ts';

const FILE_BYTES_MAX = 1 << 20;

export interface ApiAccess {
  /** The URL without a trailing slash. Behind a proxy such as Rancher it has a path. */
  readonly server: string;
  readonly token?: string | undefined;
  /** The options of `tls.connect`. */
  readonly tls?: {
    readonly ca?: string | undefined;
    readonly cert?: string | undefined;
    readonly key?: string | undefined;
    readonly servername?: string | undefined;
    readonly rejectUnauthorized?: boolean;
  };
}

/** Normalises the API server's URL; the default scheme is HTTPS. Throws TsflannelError (exit 2) unless it is HTTP or HTTPS. */
export function parseServer(text: string): string {
  const withScheme = text.includes('://') ? text : `https://${text}`;
  if (!/^https?:/.test(withScheme) || !URL.canParse(withScheme))
    throw configError(
      `The address of the Kubernetes API server, ${JSON.stringify(text.slice(0, 128))}, is not an HTTP or HTTPS URL.`,
      'Write it as https://HOST:PORT.',
    );
  const { origin, pathname } = new URL(withScheme);
  return origin + pathname.replace(/\/$/, '');
}

/** Reads a text file. Throws TsflannelError (exit 2), with `fix` as its advice, if it has no usable content. */
export async function readRequiredFile(path: string, fix: string): Promise<string> {
  const bytes = await readFileBounded(path, FILE_BYTES_MAX).catch((error: unknown) => {
    throw configError(`Cannot read ${path}: ${systemReason(error)}.`, fix);
  });
  if (bytes === undefined) throw configError(`${path} does not exist.`, fix);
  if (bytes.length === 0) throw configError(`${path} is empty, larger than 1 MiB, or not a file.`, fix);
  return new TextDecoder().decode(bytes);
}

export function configError(text: string, fix: string): TsflannelError {
  return TsflannelError.of('kube-config-unusable', EXIT.usage, text, fix);
}
