/** What a piece of the long run is, and which test files belong to it. */
import { covers, isLongOnly, type TestName } from '../support/vitest/test-files.ts';

export interface Piece {
  readonly name: string;
  readonly description: string;
  /** Its files and folders. A folder leaves out what another piece names. */
  readonly files?: readonly TestName[];
  /** Its `*.long.test.ts` files, each with the regular tests that stand for it. */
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

/** The files that a piece runs. */
export function filesOf(piece: Piece, pieces: readonly Piece[], files: readonly string[]): readonly string[] {
  return files.filter(
    (file) => ownersOf(file, pieces).includes(piece) || piece.repeats?.some((name) => covers(name, file)),
  );
}

/** A file belongs to the pieces that name it, or else to those that name its nearest folder. */
export function ownersOf(file: string, pieces: readonly Piece[]): readonly Piece[] {
  const longest = Math.max(...pieces.map((piece) => matchLength(piece, file)));
  return longest === 0 ? [] : pieces.filter((piece) => matchLength(piece, file) === longest);
}

/** Says what a long-only file needs, and how to get it. */
export function describeNeeds(file: string, pieces: readonly Piece[]): string {
  const [piece] = ownersOf(file, pieces);
  if (piece === undefined) return `${file} is in no piece of the long run. Add it to test/long/pieces.ts.\n`;
  const lines = [`${file} is in the piece "${piece.name}" of the long run.`];
  if (piece.wrapper !== undefined) lines.push(`  It runs only inside ${piece.wrapper}.`);
  if (piece.needs !== undefined)
    lines.push(`  It needs root, and these steps of deploy/prepare/prepare.sh: ${piece.needs.join(', ')}.`);
  lines.push(`  To build, install what is missing and run it: test/long.sh ${file}`);
  return `${lines.join('\n')}\n`;
}

/** The length of the longest name in a piece that covers the file, or 0. */
function matchLength({ files = [], longOnly = {} }: Piece, file: string): number {
  const names = isLongOnly(file) ? [...files, ...Object.keys(longOnly)] : files;
  return Math.max(0, ...names.filter((name) => covers(name, file)).map((name) => name.length));
}
