/** Prints the table of pieces for test/long.sh, which runs this in the repository's root. */
import { testFiles } from '../support/vitest/test-files.ts';
import { filesOf, ownersOf, type Piece } from './piece.ts';
import { PIECES } from './pieces.ts';

const VITEST = ['node_modules/.bin/vitest', 'run'];
/** The summary reporter fails a run with a skipped test. */
const REPORTERS = ['--reporter=default', '--reporter=./test/support/vitest/summary-reporter.ts'];

function describe({
  name,
  description,
  needs = [],
  longOnly = {},
  longSteps = {},
}: Piece): readonly string[] {
  const lines = [`${name}: ${description}`];
  if (needs.length > 0) lines.push(`  needs: ${needs.join(', ')}`);
  for (const [file, regular] of Object.entries(longOnly)) {
    const instead = regular.length > 0 ? ` (regular suite: ${regular.join(', ')})` : '';
    lines.push(`  long run only: ${file}${instead}`);
  }
  for (const [file, { steps, regular }] of Object.entries(longSteps))
    lines.push(`  long run only, in ${file}: ${steps} (regular suite: ${regular})`);
  return lines;
}

/** Vitest matches its arguments as substrings, so the command has the whole path of each file. */
function command(piece: Piece, files: readonly string[]): readonly string[] {
  const env = { TSFLANNEL_TEST_LONG: '1', ...piece.env };
  const assignments = Object.entries(env).map(([name, value]) => `${name}=${value}`);
  const wrapper = piece.wrapper === undefined ? [] : [piece.wrapper];
  return ['env', ...assignments, ...wrapper, ...VITEST, ...REPORTERS, ...files];
}

/** `name` is that of a piece, or the path of a single test file. */
function linesFor(query: string | undefined, name = ''): readonly string[] {
  if (query === 'names') return PIECES.map((piece) => piece.name);
  const files = testFiles('.');
  const isFile = files.includes(name);
  const piece = isFile ? ownersOf(name, PIECES)[0] : PIECES.find((each) => each.name === name);
  if (piece === undefined)
    throw new Error(`There is no piece "${name}". List them with: test/long.sh --list`);
  if (query === 'describe') return describe(piece);
  if (query === 'needs') return piece.needs ?? [];
  if (query === 'command') return command(piece, isFile ? [name] : filesOf(piece, PIECES, files));
  throw new Error(`Unknown query "${query}". Use names, describe, needs or command.`);
}

for (const line of linesFor(process.argv[2], process.argv[3])) process.stdout.write(`${line}\n`);
