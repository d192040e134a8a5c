/**
 * Searches for the seeds that find mutants: `node dist/test/sim/mutants/hunt.js <first seed> <seeds> [<part> <parts> [<name>]]`.
 * Plants each mistake in a copy of the compiled library, runs its simulator until a seed breaks a rule, and prints a
 * Catch as a line of JSON. Standard input may give a seed for each mutant, which is tried first. The seed is also run
 * without the mistake, to show that nothing else broke the rule.
 */
import { cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { fileURLToPath, pathToFileURL } from 'node:url';
import { simulate as unchanged } from '../../../raft/sim/simulate.ts';
import { MUTANTS, type Mutant } from './mutants.ts';
import { swarmOf } from './swarms.ts';
import { WIRES } from './wires.ts';

export interface Catch {
  readonly name: string;
  /** The seed that found the mutant; null if no seed did. */
  readonly seed: number | null;
  /** The rule that was broken. */
  readonly rule: string;
  /** The rule that the same seed breaks without the mistake; null if none. */
  readonly control: string | null;
}

const TICKS = 600;
const library = fileURLToPath(new URL('../../../raft/', import.meta.url));

type Simulate = typeof unchanged;

/** Copies the library to `directory`, plants the mistake, and returns the copy's simulator. */
async function loadMutant(directory: string, { name, file, find, replace }: Mutant): Promise<Simulate> {
  cpSync(library, join(directory, 'raft'), {
    recursive: true,
    filter: (path) => !/\.(d\.ts|map)$/.test(path),
  });
  writeFileSync(join(directory, 'package.json'), '{"type":"module"}');
  const path = join(directory, 'raft', file);
  const parts = readFileSync(path, 'utf8').split(find);
  if (parts.length !== 2) throw new Error(`${file} has ${parts.length - 1} places for "${name}"`);
  writeFileSync(path, parts.join(replace));
  const { simulate } = await import(pathToFileURL(join(directory, 'raft/sim/simulate.js')).href);
  return simulate;
}

/** The rule that this seed breaks, or the error that it throws. Null for a clean run. */
function broken(simulate: Simulate, seed: number, mutant: Mutant): string | null {
  const swarm = mutant.swarm === undefined ? {} : swarmOf(mutant.swarm, seed);
  const tampering = mutant.wire === undefined ? {} : WIRES[mutant.wire]();
  try {
    const { violation } = simulate({ seed, ticks: TICKS, swarm, tampering });
    return violation === null ? null : (violation.message.split('\n')[0] ?? violation.rule);
  } catch (error) {
    return String(error);
  }
}

const controls = new Map<string, string | null>();

/** The rule that the unchanged library breaks in a mutant's run, or null. Mutants with equal runs share the result. */
function control(seed: number, mutant: Mutant): string | null {
  const key = JSON.stringify([seed, mutant.swarm, mutant.wire]);
  if (!controls.has(key)) controls.set(key, broken(unchanged, seed, mutant));
  return controls.get(key) ?? null;
}

async function hunt(mutant: Mutant, seeds: readonly number[]): Promise<Catch> {
  const directory = mkdtempSync(join(tmpdir(), 'raft-mutant-'));
  try {
    const simulate = await loadMutant(directory, mutant);
    const { name } = mutant;
    for (const seed of seeds) {
      const rule = broken(simulate, seed, mutant);
      if (rule !== null) return { name, seed, rule, control: control(seed, mutant) };
    }
    return { name, seed: null, rule: 'none', control: null };
  } finally {
    rmSync(directory, { recursive: true });
  }
}

const [first = 1, count = 500, part = 0, parts = 1] = process.argv.slice(2).map(Number);
const only = process.argv[6] ?? '';
const known: Readonly<Record<string, number>> = JSON.parse((await text(process.stdin)) || '{}');
const range = Array.from({ length: count }, (_, i) => first + i);
for (const mutant of MUTANTS.filter(({ name }, i) => i % parts === part && name.includes(only))) {
  const seeds = [known[mutant.name], ...range].filter((seed) => seed !== undefined);
  process.stdout.write(`${JSON.stringify(await hunt(mutant, seeds))}\n`);
}
