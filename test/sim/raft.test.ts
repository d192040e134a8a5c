/**
 * The core under every fault that the simulator knows. A seed that fails here is replayed, with a readable trace, by
 * `npm run sim -- --seed <seed> --ticks <ticks>`.
 */

import { randomInt } from 'node:crypto';
import { expect, it } from 'vitest';
import type { CommandEntry } from '../../raft/core/types.ts';
import type { StateMachine } from '../../raft/runtime/state-machine.ts';
import type { Report } from '../../raft/sim/command-line.ts';
import { Random } from '../../raft/sim/random.ts';
import { CALM_NETWORK, drawSwarm, FAULTS } from '../../raft/sim/swarm.ts';
import { compiled, runCompiled } from './compiled.ts';

const { simulate } = compiled<typeof import('../../raft/sim/index.ts')>('raft/sim/index.ts');

/** The long run runs this file ten times, each time with fresh seeds. A failure names its seed. */
const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const EVERYDAY = { seeds: 20, ticks: 800 };
const SEEDS = LONG ? 2_000 : EVERYDAY.seeds;
const TICKS = LONG ? 5_000 : EVERYDAY.ticks;
/** The least that a seed must do on average, or the run would prove little. FAULTS_MIN holds for each kind. */
const STEPS_MIN = LONG ? 10_000 : 4_000;
const COMMITTED_MIN = LONG ? 500 : 200;
const FAULTS_MIN = LONG ? 0.5 : 0.1;
const RANGE_TIMEOUT_MS = (LONG ? 180 : 15) * 60_000;

const CRASH_EFFECTS = ['write-lost', 'write-torn', 'write-unconfirmed'];

/** Runs a range of seeds on all cores, as `npm run sim` does. Also resolves if a rule was broken. */
async function runRange(seeds: number, ticks: number, first = 1): Promise<Report> {
  const words = ['--seed-base', first, '--seeds', seeds, '--ticks', ticks, '--json'];
  // The program exits with code 1 after a violation, and its report names the seed. A crash leaves no report.
  const { stdout } = await runCompiled('test/sim/main.ts', words).catch((error) =>
    error.stdout ? error : Promise.reject(error),
  );
  return JSON.parse(stdout);
}

let everyday: Promise<Report> | undefined;
/** The report on the fixed seeds, which two tests share. */
const everydayRange = (): Promise<Report> => (everyday ??= runRange(EVERYDAY.seeds, EVERYDAY.ticks));

it(
  `all Raft invariants hold over ${SEEDS} seeds of ${TICKS} ticks, and every kind of fault occurs`,
  async () => {
    const { seeds, steps, committed, violations, faults } = await (LONG
      ? runRange(SEEDS, TICKS, randomInt(2 ** 40))
      : everydayRange());
    expect(violations).toEqual([]);
    expect(seeds).toBe(SEEDS);
    expect(steps).toBeGreaterThan(STEPS_MIN * SEEDS);
    expect(committed).toBeGreaterThan(COMMITTED_MIN * SEEDS);
    for (const kind of [...FAULTS, ...CRASH_EFFECTS, 'dropped', 'duplicated', 'slow', 'cut']) {
      expect(faults[kind], kind).toBeGreaterThanOrEqual(FAULTS_MIN * SEEDS);
    }
  },
  RANGE_TIMEOUT_MS,
);

it(
  'all Raft invariants hold with 40 learners that get their heartbeats in turns',
  () => {
    const first = LONG ? randomInt(2 ** 40) : 1;
    for (let seed = first; seed < first + (LONG ? 50 : 1); seed++) {
      const drawn = drawSwarm(new Random(seed));
      const options = {
        ...drawn.cluster.options,
        manyLearnersHeartbeatMs: 12 * drawn.cluster.options.heartbeatMs,
      };
      const swarm = { ...drawn, cluster: { ...drawn.cluster, learners: 40, options } };
      expect(simulate({ seed, ticks: LONG ? 1_000 : 200, swarm }).violation, `seed ${seed}`).toBeNull();
    }
  },
  RANGE_TIMEOUT_MS,
);

/** Renew the hash with `vitest -u` after an intended change of the core, but never for another version of Node. */
it('the simulator produces the same traces on every Node version', async () => {
  const { traceHash } = await everydayRange();
  await expect(`${traceHash}\n`).toMatchFileSnapshot('trace-hash.txt');
});

it('the simulator never adds a removed replica id again', () => {
  for (let seed = 1; seed <= 3; seed++) {
    const drawn = drawSwarm(new Random(seed));
    const removed = new Set<string>();
    let members: readonly string[] = [];
    const trace = (line: string): void => {
      const ids: readonly string[] | undefined =
        /membership by \d+ (.*)/.exec(line)?.[1]?.match(/\d+/g) ?? undefined;
      if (ids === undefined) return;
      expect(
        ids.filter((id) => removed.has(id)),
        `seed ${seed}`,
      ).toEqual([]);
      for (const id of members) if (!ids.includes(id)) removed.add(id);
      members = ids;
    };
    const cluster = { ...drawn.cluster, network: CALM_NETWORK, snapshotEntries: 20 };
    const swarm = {
      ...drawn,
      cluster,
      faults: ['membership', 'disk-loss'] as const,
      faultEveryMsMax: 300,
      hasAutopilot: false,
      slowSyncMs: 0,
    };
    expect(simulate({ seed, ticks: 800, swarm, onTrace: trace }).violation).toBeNull();
    expect(removed.size).toBeGreaterThan(0);
  }
});

it('the simulator lists its options on request and after a usage error', async () => {
  expect((await runCompiled('test/sim/main.ts', ['--help'])).stdout).toContain('--seed-base N');
  await expect(runCompiled('test/sim/main.ts', ['--sead', 1])).rejects.toMatchObject({
    code: 2,
    stderr: expect.stringMatching(/^Unknown option '--sead'.*\nOptions:/),
  });
});

it('the simulator reproduces a run from its seed, and different seeds give different runs', () => {
  const hashes = Array.from({ length: LONG ? 4 : 2 }, (_, seed) => {
    const [first, again] = [simulate({ seed, ticks: 200 }), simulate({ seed, ticks: 200 })];
    expect(again).toEqual(first);
    return first.traceHash;
  });
  expect(new Set(hashes).size).toBe(hashes.length);
});

it('snapshots are consistent for a state machine that mutates in place and serializes lazily', () => {
  class Counters implements StateMachine<void> {
    #counters = new Uint8Array(8);

    apply({ payload }: CommandEntry): void {
      const at = (payload[0] ?? 0) % this.#counters.length;
      this.#counters[at] = (this.#counters[at] ?? 0) + 1;
    }

    *snapshot(): Generator<Uint8Array> {
      for (const counter of this.#counters) yield Uint8Array.of(counter);
    }

    restore(data: Uint8Array): void {
      this.#counters = data.slice();
    }
  }
  const command = (_: unknown, count: number): Uint8Array => Uint8Array.of(count % 251);
  for (let seed = 1; seed <= (LONG ? 8 : 3); seed++) {
    expect(
      simulate({ seed, ticks: 300, machine: () => new Counters(), command }).violation,
      `seed ${seed}`,
    ).toBeNull();
  }
});

if (LONG)
  it('the simulator allows enough time to transfer a large state in small chunks', () => {
    /** Counts commands, in a state of 1.2 MB. */
    class Long implements StateMachine<number> {
      #count = 0;

      apply(): number {
        return ++this.#count;
      }

      snapshot(): Iterable<Uint8Array> {
        return [Buffer.alloc(1_200_000), Buffer.from(String(this.#count).padStart(12))];
      }

      restore(data: Uint8Array): void {
        this.#count = Number(Buffer.from(data).subarray(-12).toString());
      }
    }
    const seed = 2;
    const { cluster } = drawSwarm(new Random(seed));
    const chunks = {
      snapshotChunkBytes: 40,
      maxSnapshotInflightBytes: 40,
      trailingEntries: 0,
      laggingEntries: 0,
    };
    const swarm = {
      cluster: {
        ...cluster,
        voters: 3,
        learners: 1,
        options: { ...cluster.options, ...chunks },
        snapshotEntries: 20,
        disk: { ...cluster.disk, hasDatabase: false },
      },
      faults: ['disk-loss', 'crash', 'partition-isolate', 'membership'] as const,
      hasAutopilot: false,
    };
    const result = simulate({ seed, ticks: 300, machine: () => new Long(), swarm });
    expect(result.violation).toBeNull();
    // More than the cluster gets to converge without snapshots, or this would prove nothing.
    expect(result.virtualMs).toBeGreaterThan(65_000);
  });
