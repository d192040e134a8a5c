/** Finds the command of an installation that `install.sh --prefix` has put outside systemd's PATH. */
import { existsSync, realpathSync } from 'node:fs';

const DEFAULT_RELEASES = '/usr/local/lib/tsflannel';
/** The Node of a release, as deploy/install.sh lays it out. A prefix has only these characters. */
const RELEASE_NODE = /^(([\w./-]+)\/lib\/tsflannel)\/\d[^/]*\/bin\/node$/;

/** The directory of the command `tsflannel`; undefined for any other kind of installation. */
export function commandDirectory(): string | undefined {
  const [, releases, prefix] = RELEASE_NODE.exec(process.execPath) ?? [];
  // On Fedora CoreOS, /usr/local is a symbolic link.
  const isDefault = existsSync(DEFAULT_RELEASES) && realpathSync(DEFAULT_RELEASES) === releases;
  return prefix === undefined || isDefault ? undefined : `${prefix}/bin`;
}
