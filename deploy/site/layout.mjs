// Which files the site is built from, and where it goes.
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';

export const REPOSITORY = fileURLToPath(new URL('../../', import.meta.url));
export const WORK = join(REPOSITORY, 'out/site-build');
export const OUTPUT = join(REPOSITORY, 'out/site');

/** The files and folders of the repository that the site includes. */
export const SOURCES = ['README.md', 'CHANGELOG.md', 'docs', 'raft/README.md', 'deploy/README.md', 'deploy/host/README.md'];

/** The path below which the site is served, such as `/tsflannel/`. */
export const BASE = process.env.SITE_URL ? new URL(process.env.SITE_URL).pathname.replace(/\/?$/, '/') : '/';

/** The URL below which the repository's other files can be read; null if the repository is not published. */
export const SOURCE_URL = process.env.SITE_SOURCE_URL || null;

/** The page that a Markdown file becomes. As on GitHub, a README is its folder's index. */
export function pageOf(path) {
  return path.replace(/(?<=^|\/)README\.md$/, 'index.md');
}
