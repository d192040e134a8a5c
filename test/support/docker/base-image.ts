/** Creates a base image for our Dockerfile from the files of this machine's Debian packages, as there is no registry. */
import { existsSync, lstatSync, realpathSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { run } from '../command.ts';

/** The Debian packages of the image; their dependencies come along. */
const WANTED = [
  'dash',
  'coreutils',
  'dpkg',
  'ncurses-base',
  'iptables',
  'nftables',
  'libstdc++6',
  'libatomic1',
];

const TABLES = ['iptables', 'ip6tables'].flatMap((name) => [name, `${name}-save`, `${name}-restore`]);
/** Paths that no package lists: the links of a merged /usr and of update-alternatives, and /tmp. */
const LINKS: readonly string[] = [
  ...['/bin', '/sbin', '/lib', '/lib64', '/tmp'],
  ...TABLES.flatMap((name) => [`/usr/sbin/${name}`, `/etc/alternatives/${name}`]),
];

/** Writes the image's root file system to a tar file. `further` has more Debian packages for it. */
export async function baseImage(tar: string, further: readonly string[] = []): Promise<void> {
  const table = await run([
    'dpkg-query',
    '--show',
    `--showformat=\${Package}\\t\${Pre-Depends}, \${Depends}\\n`,
  ]);
  const dependsOf = new Map(
    table
      .trim()
      .split('\n')
      .map((line) => {
        const [name = '', depends = ''] = line.split('\t');
        return [name, depends.split(/[,|]/).map((each) => each.trim().replace(/[ :].*/s, ''))] as const;
      }),
  );
  const found = new Set<string>();
  const visit = (name: string): void => {
    const depends = dependsOf.get(name);
    if (depends === undefined || found.has(name)) return; // virtual, or seen
    found.add(name);
    for (const each of depends) visit(each);
  };
  for (const name of [...WANTED, ...further]) visit(name);
  const listed = (await run(['dpkg-query', '--listfiles', ...found])).split('\n');
  const paths = listed.filter(
    (path) => path.startsWith('/') && !/^\/usr\/share\/(doc|man|locale)/.test(path),
  );
  const files = [...paths, ...LINKS].filter(
    (path) => existsSync(path) && (!lstatSync(path).isDirectory() || path === '/tmp'),
  );
  // The same file has two names where /bin is a link to /usr/bin.
  const names = files.map((path) => join(realpathSync(dirname(path)), basename(path)));
  // A library's link may lead to a newer version, which is in no package.
  const libraries = files.filter((path) => /\.so\.\d+$/.test(path)).map((path) => realpathSync(path));
  const real = new Set([...names, ...libraries]);
  await run(['tar', '--create', '--no-recursion', '--null', '--files-from=-', `--file=${tar}`], {
    input: [...real].join('\0'),
  });
}
