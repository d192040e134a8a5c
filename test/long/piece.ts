/** What a piece of the long run is, and which test files belong to it. */
import { readdirSync } from 'node:fs';
import { join } from 'node:path';

/** A test file without `test/` and `.test.ts`, such as `docker/why`, or a folder, such as `docker/`. */
export type TestName = string;

export interface Piece {
  readonly name: string;
  readonly description: string;
  /** Files that the regular suite runs too, with fewer cases. A folder leaves out what another piece names. */
  readonly files?: readonly TestName[];
  /** Files that only the long run has, each with the regular tests that stand for it. */
  readonly longOnly?: Readonly<Record<TestName, readonly TestName[]>>;
  /** Files of other pieces, which this one runs again in its own environment. */
  readonly repeats?: readonly TestName[];
  /** Steps of its regular files that only the long run has, and what stands for them. */
  readonly longSteps?: Readonly<Record<TestName, { readonly steps: string; readonly regular: string }>>;
  /** The functions of deploy/prepare/prepare.sh that install what it needs, in order. */
  readonly needs?: readonly string[];
  readonly env?: Readonly<Record<string, string>>;
  /** A program that is given Vitest's command line. */
  readonly wrapper?: string;
}

const isFolder = (name: TestName): boolean => name.endsWith('/');

/** The path from the repository's root. That of a folder is a prefix of its files' paths. */
export function pathOf(name: TestName): string {
  return isFolder(name) ? `test/${name}` : `test/${name}.test.ts`;
}

/** The paths of all test files of a repository. */
export function testFiles(root: string): readonly string[] {
  return readdirSync(join(root, 'test'), { recursive: true, encoding: 'utf8' })
    .filter((path) => path.endsWith('.test.ts'))
    .map((path) => `test/${path}`)
    .sort();
}

/** The patterns of the files that the regular suite leaves out. */
export function longOnlyPatterns(pieces: readonly Piece[]): readonly string[] {
  return pieces
    .flatMap((piece) => Object.keys(piece.longOnly ?? {}))
    .map((name) => (isFolder(name) ? `${pathOf(name)}**` : pathOf(name)));
}

/** Chooses the files of a piece. Each file belongs to the pieces that name it, or else its nearest folder. */
export function filesOf(piece: Piece, pieces: readonly Piece[], files: readonly string[]): readonly string[] {
  const repeated = (piece.repeats ?? []).map(pathOf);
  return files.filter((file) => {
    const own = matchLength(piece, file);
    const isOwner = own > 0 && pieces.every((other) => matchLength(other, file) <= own);
    return isOwner || repeated.includes(file);
  });
}

/** The length of the longest path in a piece that covers the file, or 0. */
function matchLength(piece: Piece, file: string): number {
  const paths = [...(piece.files ?? []), ...Object.keys(piece.longOnly ?? {})].map(pathOf);
  const matching = paths.filter((path) => file.startsWith(path));
  return Math.max(0, ...matching.map((path) => path.length));
}
