/** Checks the links of an installed manual. */
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { expect } from 'vitest';

/** The relative links below `directory` whose targets do not exist, as `PAGE: PATH`. */
export function brokenLinks(directory: string): readonly string[] {
  const pages = readdirSync(directory, { recursive: true, encoding: 'utf8' }).filter(
    (path) => path.endsWith('.md') && !path.includes('node_modules/'),
  );
  expect(pages).toContainEqual(expect.stringContaining('docs/README.md'));

  return pages.flatMap((page) =>
    [...readFileSync(join(directory, page), 'utf8').matchAll(/\]\(([^)#:]+)[)#]/g)]
      .filter(([, path = '']) => !existsSync(join(directory, dirname(page), path)))
      .map(([, path]) => `${page}: ${path}`),
  );
}
