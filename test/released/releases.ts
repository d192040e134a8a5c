/** The releases that this build must stay compatible with. Each has a folder in `releases/`, named after its commit. */
import { fileURLToPath } from 'node:url';

const DIRECTORY = fileURLToPath(new URL('releases/', import.meta.url));

/** The only release of feature level 5: it has neither container names nor encryption. */
export const FIRST_RELEASE = '08b84b3';
/** 0.1.0, the only release of feature level 6. */
export const LEVEL_6_RELEASE = '7afa099';
/** 0.2.0, the first release of feature level 7: it has named networks. */
export const LEVEL_7_RELEASE = '6bb5e76';
/** 0.3.0, the only release of feature level 8: it has services. */
export const LEVEL_8_RELEASE = '77e1247';
/** 0.4.0, the only release of feature level 9: it has restricted networks and drains. */
export const LEVEL_9_RELEASE = 'f979119';
/** 0.5.0, the first release of feature level 10: it has forwarded ports and confined projects. */
export const LEVEL_10_RELEASE = 'b645ce8';

/** Oldest first. */
export const RELEASES: readonly string[] = [
  FIRST_RELEASE,
  LEVEL_6_RELEASE,
  LEVEL_7_RELEASE,
  LEVEL_8_RELEASE,
  LEVEL_9_RELEASE,
  LEVEL_10_RELEASE,
];

export function releasePath(release: string, file: string): string {
  return `${DIRECTORY}${release}/${file}`;
}

/** The release that a test of `test/upgrade` starts from. vitest.config.ts has one project for each. */
export function releaseUnderTest(): string {
  const release = process.env['TSFLANNEL_TEST_RELEASE'];
  if (release === undefined) throw new Error('TSFLANNEL_TEST_RELEASE is not set: see vitest.config.ts');
  return release;
}
