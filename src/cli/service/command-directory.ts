/** Finds the command of an installation that `install.sh --prefix` has put outside systemd's PATH. */
import { existsSync, realpathSync } from 'node:fs';

const DEFAULT_RELEASES = '/usr/local/lib/tsflannel';
/**
 * Matches the path of a release's Node binary, as deploy/install.sh lays it out. The script allows only these
 * characters in a prefix.
 */
const RELEASE_NODE = /^(([\w./-]+)\/lib\/tsflannel)\/\d[^/]*\/bin\/node$/;

/**
 * The directory of the command `tsflannel` if install.sh has installed it with a non-default prefix; else undefined.
 */
export function commandDirectory(): string | undefined {
  const [, releases, prefix] = RELEASE_NODE.exec(process.execPath) ?? [];
  // On Fedora CoreOS, /usr/local is a symbolic link.
  const isDefault = existsSync(DEFAULT_RELEASES) && realpathSync(DEFAULT_RELEASES) === releases;
  return prefix === undefined || isDefault ? undefined : `${prefix}/bin`;
}
