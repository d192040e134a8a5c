/** Chooses the release from which the regular suite upgrades. */
import { execFileSync } from 'node:child_process';
import { OLDEST_SUPPORTED, RELEASES, releasePath } from './releases.ts';

export const PROGRAM = 'dist/src/program.cjs';
const FILE_BYTES_MAX = 64 << 20;

/** A file of a release's package. */
export function releasedFile(release: string, path: string): string {
  const words = ['-xzOf', releasePath(release, 'build.tgz'), `package/${path}`];
  return execFileSync('tar', words, { encoding: 'utf8', maxBuffer: FILE_BYTES_MAX });
}

/** The newest release whose program is not this one, if any. Right after a release, an upgrade from it would prove nothing. */
export function previousRelease(program: string): string {
  return RELEASES.findLast((each) => releasedFile(each, PROGRAM) !== program) ?? OLDEST_SUPPORTED;
}
