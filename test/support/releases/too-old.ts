/** A program that other agents take for one from before 1.3.0, of which no build is kept. */
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect } from 'vitest';
import { type ReleasedBuild, unpackReleasedBuild } from './build.ts';

/** 1.3.0, changed to call itself 1.2.0 and to know no feature level above `featureLevel`. */
export async function unpackTooOldBuild(featureLevel = 11): Promise<ReleasedBuild> {
  const build = await unpackReleasedBuild('1.3.0');
  const replace = (file: string, from: string, to: string): void => {
    const path = join(build.executable, file);
    const text = readFileSync(path, 'utf8');
    expect(text.includes(from)).toBe(true);
    writeFileSync(path, text.replace(from, to));
  };
  replace('../../../package.json', '"version": "1.3.0"', '"version": "1.2.0"');
  replace('../program.cjs', ';FEATURE_LEVEL=11;', `;FEATURE_LEVEL=${featureLevel};`);
  return build;
}
