// The site's search. VitePress sends these functions to the browser as text, so those that run there use no other names.
import { groups } from './contents.mjs';

export const search = {
  provider: 'local',
  options: {
    detailedView: true,
    miniSearch: {
      options: { fields: ['title', 'titles', 'text', 'entry'], extractField, tokenize },
      searchOptions: { boost: { title: 4, entry: 4, text: 2, titles: 1 }, boostDocument, fuzzy },
    },
  },
};

/** The top of a page is also found by its entry in the table of contents. This runs only during the build. */
function extractField(section, field) {
  if (field !== 'entry') return section[field];
  if (section.titles.length > 0) return '';
  const pages = groups.flatMap((group) => group.pages);
  const page = pages.find(({ path }) => section.id.includes(path.replace(/md$/, 'html')));
  return page === undefined ? '' : `${page.title} ${page.purpose}`;
}

/** Splits pages and queries alike, and gives the words that mean the same one spelling. */
function tokenize(text) {
  return text
    .toLowerCase()
    .replaceAll(/\bback(ing)? up\b/g, 'backup')
    .replaceAll(/\bcan['’]t\b/g, 'cannot')
    .replaceAll(/\b(wo|does)n['’]t\b/g, 'does not')
    .replaceAll(/\bnode(s?)\b/g, 'host$1')
    .split(/[^\p{L}\p{N}]+/u)
    .filter((word) => !['', 'a', 'an', 'the', 'to', 'how', 'is'].includes(word));
}

/** Most searches are for a task, so guides come before the reference, and the top of a page before its sections. */
function boostDocument(id, _term, section) {
  const isGuide = /\/docs\/(guides\/|getting-started|concepts)/.test(id);
  const weight = isGuide ? 3 : id.includes('/docs/reference/') ? 1 : 0.5;
  return section.titles.length === 0 ? weight * 2 : weight;
}

/** Allows typos only in longer words, or "add" would find "and". */
function fuzzy(word) {
  return word.length > 4 ? 0.2 : false;
}
