// Makes VitePress render the repository's Markdown as GitHub does.
import { existsSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { pageOf, REPOSITORY, SOURCE_URL, SOURCES } from './layout.mjs';

export const markdown = {
  // Angle brackets and braces in the text are placeholders, not markup.
  html: false,
  attrs: { disable: true },
  linkify: false,
  languageAlias: { nft: 'sh' },
  anchor: { slugify: githubAnchor },
  config(md) {
    md.core.ruler.before('block', 'comments', dropComments);
    md.core.ruler.push('repository-links', rewriteLinks);
    // Vue would evaluate the `{{ }}` of Docker's templates.
    const { code_inline: code } = md.renderer.rules;
    md.renderer.rules.code_inline = (...token) => code(...token).replace('<code', '<code v-pre');
  },
};

function githubAnchor(heading) {
  return heading
    .toLowerCase()
    .replaceAll(/[^\w -]/g, '')
    .replaceAll(' ', '-');
}

/** Generated pages have a comment that says so. */
function dropComments(state) {
  state.src = state.src.replaceAll(/^<!--.*-->$/gm, '');
}

function rewriteLinks({ tokens, env }) {
  for (const inline of tokens.map(({ children }) => children ?? []))
    for (const [index, { type }] of inline.entries())
      if (type === 'link_open') rewriteLink(inline.slice(index), env.relativePath);
}

/**
 * A link to a file that the site omits, such as a source file, leads into the published repository. Without one, it
 * becomes plain text with the file's path. A link to a missing file stays, so that the build fails on it.
 */
function rewriteLink([open, ...rest], page) {
  const [, path, hash = ''] = /^([^#:]+)(#.*)?$/.exec(open.attrGet('href')) ?? [];
  if (path === undefined) return;

  const target = join(dirname(page), path);
  if (isIncluded(target) || !existsSync(join(REPOSITORY, target))) open.attrSet('href', pageOf(path) + hash);
  else if (SOURCE_URL !== null) open.attrSet('href', `${SOURCE_URL}/${target}${hash}`);
  else toPlainText(open, rest, target);
}

function isIncluded(path) {
  return SOURCES.some((source) => `${path}/`.startsWith(`${source}/`));
}

function toPlainText(open, rest, target) {
  const [label] = rest;
  const close = rest.find(({ type }) => type === 'link_close');
  const isFileName = label.type === 'code_inline' && label.content.endsWith(basename(target));
  if (isFileName) label.content = target;
  Object.assign(open, { type: 'text', content: '' });
  Object.assign(close, { type: 'text', content: isFileName ? '' : ` (${target})` });
}
