// Prepares the manual in an unpacked package: node deploy/release/manual-links.mjs DIR. A link to a file that packages omit,
// such as a source file, becomes plain text with that file's path in the repository. A second run changes nothing.
import { existsSync, readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { basename, dirname, join, normalize } from 'node:path';

/** `[text](path#heading)` with a relative path. */
const LINK = /\[([^[\]]*)\]\(([^)#:]+)(?:#[^)]*)?\)/g;

process.chdir(process.argv[2]);
const files = JSON.parse(readFileSync('package.json', 'utf8')).files.map(normalize);

for (const page of files.filter(existsSync).flatMap(pagesIn)) {
  const text = readFileSync(page, 'utf8').replaceAll(LINK, (link, label, path) => {
    const target = join(dirname(page), path);
    return isShipped(target) ? link : plainText(label, target);
  });
  writeFileSync(page, text);
}

function pagesIn(path) {
  if (statSync(path).isDirectory()) return readdirSync(path).flatMap((name) => pagesIn(join(path, name)));
  return path.endsWith('.md') ? [path] : [];
}

function isShipped(path) {
  return existsSync(path) && files.some((entry) => `${path}/`.startsWith(`${entry}/`));
}

function plainText(label, target) {
  // dist/ mirrors the repository, and has a copy of the Raft library's README.
  const path = target.replace(/^dist\//, '');
  const isFileName = label.startsWith('`') && label.endsWith(`${basename(path)}\``);
  return isFileName ? `\`${path}\`` : `${label} (\`${path}\`)`;
}
