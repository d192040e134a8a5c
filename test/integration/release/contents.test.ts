/** What the packages contain beside the program: the manual and the bill of materials. Needs the build. */
import { execFileSync } from 'node:child_process';
import { cpSync, existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, normalize } from 'node:path';
import { buildSync } from 'esbuild';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { brokenLinks } from '../../support/manual/links.ts';
import { repository } from '../../support/repository.ts';

const scratch = mkdtempSync(join(tmpdir(), 'tsflannel-contents-'));
afterAll(() => rmSync(scratch, { recursive: true }));

const read = (path: string): string => readFileSync(join(repository, path), 'utf8');

const OPTIONS = {
  encoding: 'utf8',
  env: { ...process.env, npm_config_cache: join(scratch, 'cache'), npm_config_update_notifier: 'false' },
} as const;

function runScript(name: string, ...words: readonly string[]): string {
  return execFileSync(process.execPath, [join(repository, 'deploy/release', name), ...words], OPTIONS);
}

test('npm packs no file of deploy/ that package.json does not list', () => {
  const clone = join(scratch, 'listed');
  const { files }: { readonly files: readonly string[] } = JSON.parse(read('package.json'));
  cpSync(join(repository, 'deploy'), join(clone, 'deploy'), { recursive: true });
  cpSync(join(repository, 'README.md'), join(clone, 'README.md'));
  writeFileSync(join(clone, 'package.json'), JSON.stringify({ name: 'listed', version: '1.0.0', files }));

  const output = execFileSync('npm', ['pack', '--dry-run', '--json'], { ...OPTIONS, cwd: clone });
  const packed: readonly { readonly path: string }[] = JSON.parse(output)[0].files;
  const unlisted = packed
    .map(({ path }) => path)
    .filter((path) => !files.some((entry) => `${path}/`.startsWith(`${normalize(entry)}/`)));
  // npm matches a bare name, such as README.md, in subfolders too. So package.json has "./" before that one.
  expect(unlisted).toEqual(['package.json']);
});

describe('the installed manual', () => {
  test('links only to files that the package contains', () => {
    const unpacked = join(scratch, 'package');
    for (const path of ['package.json', ...JSON.parse(read('package.json')).files])
      if (existsSync(join(repository, path)))
        cpSync(join(repository, path), join(unpacked, path), { recursive: true });
    expect(brokenLinks(unpacked)).not.toEqual([]);

    runScript('manual-links.mjs', unpacked);
    expect(brokenLinks(unpacked)).toEqual([]);
  });

  test('gives the path of an omitted file, and keeps every other link', () => {
    const clone = join(scratch, 'clone');
    for (const folder of ['docs', 'src']) mkdirSync(join(clone, folder), { recursive: true });
    writeFileSync(join(clone, 'package.json'), '{ "files": ["docs"] }');
    writeFileSync(join(clone, 'src/a.ts'), '');
    const kept = '[page](page.md#top) [heading](#top) [site](https://example.com/a.ts)';
    writeFileSync(join(clone, 'docs/page.md'), `${kept} [\`a.ts\`](../src/a.ts) [the rule](../src/a.ts#L1)`);

    runScript('manual-links.mjs', clone);
    runScript('manual-links.mjs', clone);
    expect(readFileSync(join(clone, 'docs/page.md'), 'utf8')).toBe(
      `${kept} \`src/a.ts\` the rule (\`src/a.ts\`)`,
    );
  });
});

describe('the bill of materials', () => {
  interface Bill {
    readonly metadata: { readonly component: { readonly 'bom-ref': string } };
    readonly components: readonly { readonly 'bom-ref': string; readonly name: string }[];
    readonly dependencies: readonly { readonly ref: string; readonly dependsOn: readonly string[] }[];
  }
  let bill: Bill;
  let names: readonly string[];
  beforeAll(() => {
    bill = JSON.parse(runScript('sbom.mjs', repository, '24.1.0'));
    names = bill.components.map(({ name }) => name);
  });

  const packagesIn = (paths: readonly string[]): readonly string[] =>
    paths.flatMap((path) => /.*node_modules\/((?:@[^/]+\/)?[^/]+)/.exec(path)?.[1] ?? []);

  test('lists every package that is installed on a host', () => {
    const installed = Object.entries<{ dev?: true }>(JSON.parse(read('package-lock.json')).packages)
      .filter(([path, { dev }]) => !dev && existsSync(join(repository, path)))
      .map(([path]) => path);
    expect(names).toEqual(expect.arrayContaining(['yaml', ...packagesIn(installed)]));
  });

  test('lists every package that is bundled into the program or the web UI', () => {
    const { sources } = JSON.parse(read('dist/src/program.cjs.map'));
    const { metafile } = buildSync({
      entryPoints: [join(repository, 'src/ui/page/page.ts')],
      bundle: true,
      format: 'esm',
      write: false,
      metafile: true,
    });
    const bundled = packagesIn([...sources, ...Object.keys(metafile.inputs)]);
    expect(bundled).toEqual(expect.arrayContaining(['pino', '@dagrejs/dagre']));
    expect(names).toEqual(expect.arrayContaining([...bundled]));
  });

  test("lists Node and the libraries in LevelDB's binary, but no development tool or other platform", () => {
    expect(names).toEqual(expect.arrayContaining(['node', 'leveldb', 'snappy']));
    expect(names.filter((name) => /vitest|esbuild|win32/.test(name))).toEqual([]);
  });

  test('has a path from tsflannel to each component, and to nothing else', () => {
    const root = bill.metadata.component['bom-ref'];
    const reached = new Set([root]);
    for (const from of reached)
      for (const to of bill.dependencies.find(({ ref }) => ref === from)?.dependsOn ?? []) reached.add(to);
    expect(reached).toEqual(new Set([root, ...bill.components.map((each) => each['bom-ref'])]));
  });
});
