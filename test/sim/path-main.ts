/**
 * `node dist/test/sim/path-main.js <first seed> <seeds> [fleet|<mistake>]` simulates the paths of a host to a handful of
 * peers, or to a fleet of 500. It prints a line for each seed that breaks a rule, and at the end a line of JSON with sums.
 * A mistake is planted in a copy of the compiled modules, and the run ends with the first seed that finds it.
 */
import { cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath, pathToFileURL } from 'node:url';
import { PathTable } from '../../src/dataplane/paths/path-table.ts';
import { PATH_MISTAKES, type PathMistake } from './path-mistakes.ts';
import { PathWorld } from './path-world.ts';

export interface PathSums {
  readonly seeds: number;
  readonly violations: number;
  readonly leaves: number;
  readonly returns: number;
  readonly falseLeaves: number;
  readonly probes: number;
}

const SECONDS = 120;
const PATHS = fileURLToPath(new URL('../../src/dataplane/paths', import.meta.url));

async function mistaken({ name, file, find, replace }: PathMistake): Promise<typeof PathTable> {
  // Beside the original, the copy finds every module that it imports.
  const directory = mkdtempSync(`${PATHS}-mistake-`);
  try {
    cpSync(PATHS, directory, { recursive: true, filter: (path) => !/\.(d\.ts|map)$/.test(path) });
    const path = join(directory, file);
    const text = readFileSync(path, 'utf8');
    if (text.split(find).length !== 2) throw new Error(`${file} has not one place for "${name}"`);
    writeFileSync(
      path,
      text.replace(find, () => replace),
    );
    const { PathTable: table } = await import(pathToFileURL(join(directory, 'path-table.js')).href);
    return table;
  } finally {
    rmSync(directory, { recursive: true });
  }
}

async function main(): Promise<void> {
  const [first = 1, count = 100] = process.argv.slice(2, 4).map(Number);
  const mistake = PATH_MISTAKES.find(({ name }) => name === process.argv[4]);
  const fleet = process.argv[4] === 'fleet' || mistake?.needsFleet === true;
  const Table = mistake === undefined ? PathTable : await mistaken(mistake);
  const sums = { seeds: 0, violations: 0, leaves: 0, returns: 0, falseLeaves: 0, probes: 0 };
  for (let seed = first; seed < first + count; seed++) {
    const run = new PathWorld((random, nowMs) => new Table(random, nowMs), seed, fleet).run(SECONDS);
    sums.seeds++;
    for (const key of ['leaves', 'returns', 'falseLeaves', 'probes'] as const) sums[key] += run[key];
    if (run.violation === null) continue;
    sums.violations++;
    process.stdout.write(`${run.violation}\n`);
    if (mistake !== undefined) break;
  }
  process.stdout.write(`${JSON.stringify(sums)}\n`);
}

await main();
