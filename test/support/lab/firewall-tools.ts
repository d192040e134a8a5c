/**
 * Gives a host of the lab the nft and iptables of a distribution. Those of Debian's releases are real; deploy/prepare/prepare.sh
 * unpacks them. The others are a real tool behind a shell script that imitates the known differences (docs/reference/distributions.md).
 */
import { existsSync, mkdirSync, readdirSync, renameSync, symlinkSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';

export type DebianRelease = 'bookworm' | 'trixie' | 'sid';

export interface Distribution {
  /** Whose tools run underneath; by default those of this machine. */
  readonly release?: DebianRelease;
  /** The path of another nft to run instead. */
  readonly nftPath?: string;
  /** Shell code that runs before nft. It may call the real tool as `real`. */
  readonly nft?: readonly string[];
  /** The same for iptables and iptables-restore, in both families. */
  readonly iptables?: readonly string[];
  readonly lacksIptables?: boolean;
  readonly lacksLegacy?: boolean;
}

const UNPACKED = '/var/cache/tsflannel-firewalls';

/** All releases whose tools are unpacked, oldest first. */
export const DEBIAN_RELEASES: readonly DebianRelease[] = ['bookworm', 'trixie', 'sid'];

/** Every available nft with its name: Debian's, and the builds in TSFLANNEL_TEST_NFT, separated by colons. */
export const NFT_BUILDS: readonly (readonly [string, Distribution])[] = [
  ...DEBIAN_RELEASES.map((release) => [`Debian ${release}`, { release }] as const),
  ...(process.env['TSFLANNEL_TEST_NFT']?.split(':') ?? []).map((nftPath) => [nftPath, { nftPath }] as const),
];

/** nft 1.0.9 reads its input only from a file, a pipe or a terminal. */
export const REFUSES_SOCKET = `case " $* " in *" -f - "*)
  if [ -S /dev/stdin ]; then echo 'Error: Not a regular file: "/dev/stdin"' >&2; exit 1; fi;; esac`;

/** An nft that was built with GNU readline prints prompts and echoes its input into a pipe. */
export const PRINTS_PROMPTS = `case " $* " in *" --interactive "*) printf 'nft> '; exec sed -u 's/$/\\nnft> /';; esac`;

/** iptables on a kernel without nft_compat. test/guest/vm/lean-kernel has the real thing. */
export const WITHOUT_MODULES: readonly string[] = [
  `case "\${0##*/} $*" in
  ip6*' -m conntrack '*) echo "ip6tables v1.8.11 (nf_tables): Couldn't load match conntrack" >&2; exit 2;;
  *' -m conntrack --help') echo 'Warning: Extension conntrack revision 0 not supported' >&2;;
  esac`,
  refuses(
    ' -m (conntrack|comment|mark) | -j MASQUERADE',
    'Warning: Extension conntrack revision 0 not supported',
  ),
];

/** Refuses every input in which grep finds `pattern`. There is no interactive mode then, which would bypass the check. */
export function refuses(pattern: string, message: string): string {
  return `case " $* " in *" --interactive "*) exit 1;; *" -f - "*|*" --noflush "*)
  input=$(cat)
  if printf '%s\\n' "$input" | grep -qE -e '${pattern}'; then echo '${message}' >&2; exit 1; fi
  printf '%s\\n' "$input" | real "$@"; exit;; esac`;
}

/** The words that run a program of each release with that release's libraries. */
const loaders = new Map<DebianRelease, readonly string[]>();

function loaderOf(release: DebianRelease): readonly string[] {
  const root = join(UNPACKED, release);
  if (!existsSync(root)) throw new Error(`${root} is missing; run deploy/verify.sh, which fetches it`);
  const files = readdirSync(root, { recursive: true, encoding: 'utf8' }).map((path) => join(root, path));
  const loader = files.find((path) => /-linux-gnu\/ld-linux[^/]*$/.test(path)) ?? '';
  const extensions = files.find((path) => path.endsWith('/xtables')) ?? '';
  return [
    `XTABLES_LIBDIR=${extensions}`,
    loader,
    '--library-path',
    `${dirname(loader)}:${dirname(extensions)}`,
  ];
}

/** The command that runs a tool of a Debian release, such as `nft`. */
export function debianTool(release: DebianRelease, tool: string): readonly string[] {
  const loader = loaders.get(release) ?? loaderOf(release);
  loaders.set(release, loader);
  return ['env', ...loader, join(UNPACKED, release, 'usr/sbin', tool)];
}

/** Fills `directory` with nft and all variants of iptables. Programs that are running use them from their next call on. */
export function writeTools(directory: string, distribution: Distribution): void {
  if (directory === '/usr/sbin')
    throw new Error(
      "This would replace the machine's firewall tools. Give the host a directory with useTools first.",
    );
  const {
    release,
    nftPath,
    nft = [],
    iptables = [],
    lacksIptables = false,
    lacksLegacy = false,
  } = distribution;
  mkdirSync(directory, { recursive: true });
  const write = (name: string, tool: string, imitations: readonly string[], path?: string): void => {
    const isDebian = path === undefined && release !== undefined;
    const [, variable, ...words] = isDebian ? debianTool(release, tool) : [];
    const command = isDebian ? words.join(' ') : (path ?? `/usr/sbin/${tool}`);
    const lines = [
      '#!/bin/sh',
      ...(isDebian ? [`export ${variable}`] : []),
      `real() { ${command} "$@"; }`,
      ...imitations,
      `exec ${command} "$@"`,
    ];
    writeFileSync(join(directory, '.new'), `${lines.join('\n')}\n`, { mode: 0o755 });
    renameSync(join(directory, '.new'), join(directory, name));
  };
  write('nft', 'nft', nft, nftPath);
  for (const tool of lacksIptables ? [] : ['iptables', 'ip6tables'])
    for (const variant of ['', '-nft', ...(lacksLegacy ? [] : ['-legacy'])])
      for (const end of ['', '-save', '-restore'])
        write(
          `${tool}${variant}${end}`,
          `${tool}${variant || '-nft'}${end}`,
          end === '-save' ? [] : iptables,
        );
}

/** Fills `directory` with the tools, and returns the PATH on which a program finds these and no other firewall tools. */
export function installTools(directory: string, distribution: Distribution): string {
  writeTools(directory, distribution);
  for (const name of readdirSync('/usr/sbin').filter((one) => !/^(nft$|ip6?tables)/.test(one)))
    symlinkSync(join('/usr/sbin', name), join(directory, name));
  return `${directory}:/usr/bin:/bin`;
}
