// The configuration of VitePress.
import { groups } from './contents.mjs';
import { BASE, OUTPUT, pageOf } from './layout.mjs';
import { markdown } from './markdown.mjs';
import { search } from './search.mjs';

const OPEN_GROUPS = 2;

export const config = {
  title: 'tsflannel',
  description: 'A network for Docker containers on several hosts',
  base: BASE,
  outDir: OUTPUT,
  rewrites: pageOf,
  markdown,
  // The search index is one large file, which the browser loads only for a search.
  vite: { build: { chunkSizeWarningLimit: 2_000 } },
  themeConfig: {
    nav: [
      { text: 'Manual', link: '/docs/' },
      { text: 'Changelog', link: '/CHANGELOG' },
    ],
    sidebar: groups.map(({ title, pages }, position) => ({
      text: title,
      collapsed: position >= OPEN_GROUPS,
      items: pages.map(({ title, path }) => ({ text: title, link: path })),
    })),
    search,
  },
};
