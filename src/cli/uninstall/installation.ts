/**
 * Tells from the program's directory how it was installed, and how to remove it if deploy/install.sh did not install
 * it. Pure.
 */
import { dirname } from 'node:path';
import { shellWord } from '../../lib/text/shell-word.ts';

export type Installation = { readonly directory: string } & (
  | { readonly kind: 'archive'; readonly prefix: string }
  /** `prefix` is null if it is the one that npm takes by default. */
  | { readonly kind: 'npm'; readonly prefix: string | null }
  /** `other` is a clone, or an archive that was unpacked by hand. */
  | { readonly kind: 'debian' | 'image' | 'other' }
);

export interface ProgramPlace {
  /** The directory with package.json. */
  readonly directory: string;
  readonly node: string;
  /** Whether the directory has the files RELEASE and install.sh. */
  readonly isRelease: boolean;
  readonly hasPackagedUnit: boolean;
}

const PACKAGE_DIRECTORY = '/usr/lib/tsflannel';
/**
 * Matches a release's directory, as deploy/install.sh lays it out, and captures the installation prefix, which can have
 * only these characters.
 */
const RELEASE_DIRECTORY = /^([\w./-]+)\/lib\/tsflannel\/\d[^/]*$/;
const NPM_DIRECTORY = /^(.+)\/lib(?:64)?\/node_modules\/tsflannel$/;

export function installationAt({ directory, node, isRelease, hasPackagedUnit }: ProgramPlace): Installation {
  // The container image has the Debian package's program but not its systemd unit, so the unit tells them apart. A
  // check for running in a container would also match a host in LXC.
  if (directory === PACKAGE_DIRECTORY) return { kind: hasPackagedUnit ? 'debian' : 'image', directory };

  const [, prefix] = RELEASE_DIRECTORY.exec(directory) ?? [];
  if (prefix !== undefined && isRelease) return { kind: 'archive', directory, prefix };

  const [, npmPrefix] = NPM_DIRECTORY.exec(directory) ?? [];
  if (npmPrefix === undefined) return { kind: 'other', directory };
  return { kind: 'npm', directory, prefix: npmPrefix === dirname(dirname(node)) ? null : npmPrefix };
}

/** Tells the user how to remove the program; empty if install.sh installed it, because `uninstall` then removes it. */
export function programStays(installation: Installation): readonly string[] {
  switch (installation.kind) {
    case 'archive':
      return [];
    case 'debian':
      return [
        'The Debian package stays. To remove it, run "apt purge tsflannel", which also deletes its files in /etc that you have edited, and all of /var/lib/tsflannel, including any files that were kept there.',
      ];
    case 'npm': {
      const option = installation.prefix === null ? '' : ` --prefix ${shellWord(installation.prefix)}`;
      return [`The npm package stays. To remove it, run "npm uninstall -g tsflannel${option}".`];
    }
    default:
      return [
        `The program in ${installation.directory} stays, because no installer has put it there. Delete it yourself.`,
      ];
  }
}
