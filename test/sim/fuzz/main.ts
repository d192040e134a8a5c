/**
 * `npm run fuzz -- [--inputs N] [--seed S] [--target NAME]`: runs N inputs in all, shared by the targets. A failure
 * is printed with its seed; `--target NAME --seed S --inputs 1` runs that one input again.
 */
import { parseArgs } from 'node:util';
import { fuzz, TARGETS } from './fuzz.ts';

const { values } = parseArgs({
  options: {
    inputs: { type: 'string', default: '10000000' },
    seed: { type: 'string', default: '1' },
    target: { type: 'string' },
  },
});
const targets = values.target === undefined ? TARGETS.map(({ name }) => name) : [values.target];
const inputs = Math.ceil(Number(values.inputs) / targets.length);
const failures = await fuzz({ targets, seed: Number(values.seed), inputs }, (target) => {
  process.stderr.write(`fuzz: ${inputs} inputs: ${target}\n`);
});
for (const { target, seed, input, error } of failures)
  process.stdout.write(`${target}, seed ${seed}: ${error}\n  ${input}\n`);
process.exitCode = failures.length === 0 ? 0 : 1;
