// Finds the dead links in the built site. VitePress's own check covers neither headings nor the sidebar.
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';

const ORIGIN = 'https://site.invalid';

/** The links in `directory`, which is served below `base`, that lead to no file or to no heading. */
export function deadLinks(directory, base) {
  const pages = readdirSync(directory, { recursive: true }).filter((name) => name.endsWith('.html'));
  const htmlOf = new Map(pages.map((page) => [page, readFileSync(join(directory, page), 'utf8')]));

  const isDead = (page, link) => {
    const { origin, pathname, hash } = new URL(link, `${ORIGIN}${base}${page}`);
    if (origin !== ORIGIN) return false;
    if (!pathname.startsWith(base)) return true;
    const file = decodeURIComponent(pathname.replace(/\/$/, '/index.html').slice(base.length));
    if (hash === '') return !existsSync(join(directory, file));
    return !htmlOf.get(file)?.includes(` id="${decodeURIComponent(hash.slice(1))}"`);
  };

  return [...htmlOf].flatMap(([page, html]) =>
    [...new Set(html.match(/(?<=<a [^>]*href=")[^"]*/g))]
      .filter((link) => isDead(page, link))
      .map((link) => ({ page, link })),
  );
}
