/**
 * Two applications share a network and a port on three hosts with systemd and Docker, and clients never pause.
 * Whatever fails meanwhile, no request from another host may reach the wrong application, nor one from the same host that
 * starts three seconds after an address has changed hands. On a second, enforced network, no connection may ever cross into another project.
 * docs/internals/testing.md describes the variables and the table.
 */
import { afterAll, describe, expect, test } from 'vitest';
import { Random } from '../../../raft/sim/random.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { SEED } from '../../support/seed.ts';
import { FAULTS, Fault } from './faults.ts';
import { nowMs } from './records.ts';
import { HEADING, type Outcome, row, table, timeline } from './report.ts';
import { createSite, recovered, type Site } from './site.ts';
import { handoversOf, isLeak, stalenessMs, verdictOf } from './verdict.ts';

/** For each of the two clusters. */
const COUNT = Number(process.env['TSFLANNEL_TEST_FAULTS'] ?? 55);
const KINDS = process.env['TSFLANNEL_TEST_FAULT_KINDS']?.split(',') ?? Object.keys(FAULTS);
const RELEASE = process.env['TSFLANNEL_TEST_RELEASE'];
const FAULT_TIMEOUT_MS = 300_000;

function print(text: string): void {
  process.stdout.write(`${text}\n`);
}

/** Rounds of all kinds, each in a random order. */
function schedule(random: Random): readonly string[] {
  const kinds: string[] = [];
  while (kinds.length < COUNT) kinds.push(...random.sample(KINDS, KINDS.length));
  return kinds.slice(0, COUNT);
}

/** Evaluates the requests that have ended since those of the `earlier` outcomes. */
function evaluate({ history }: Site, kind: string, startMs: number, earlier: readonly Outcome[]): Outcome {
  const skipped = (records: 'requests' | 'attempts'): number =>
    earlier.reduce((sum, outcome) => sum + outcome[records].length, 0);
  const recorded = history.requests().slice(skipped('requests'));
  const handovers = handoversOf(history.instances());
  const requests = recorded.map((request) => ({
    ...request,
    verdict: verdictOf(request, handovers),
  }));
  const misled = requests.filter(({ verdict }) => verdict === 'early' || verdict === 'wrong');
  return {
    kind,
    startMs,
    endMs: nowMs(),
    handovers: handovers.filter((handover) => handover.startMs >= startMs).length,
    requests,
    attempts: history.attempts().slice(skipped('attempts')),
    stalenessMs: Math.max(0, ...misled.map((request) => stalenessMs(request, handovers))),
  };
}

async function printTimeline({ servers, history }: Site, outcome: Outcome): Promise<void> {
  // A host that has failed to boot has no journal to read.
  const logs = await Promise.all(servers.map((server) => server.log(outcome.startMs).catch(() => [])));
  print(timeline(outcome, history.instances(), [...history.steps, ...logs.flat()]));
}

function hasWrongResponse({ requests, attempts }: Outcome): boolean {
  return requests.some(({ verdict }) => verdict === 'wrong') || attempts.some(isLeak);
}

describe.each([
  ['one voter', 1],
  ['three voters', 3],
])(`%s, TSFLANNEL_TEST_SEED=${SEED}`, (title, voters) => {
  const outcomes: Outcome[] = [];
  let site: Site;
  let setup: Outcome;

  useLab(async (lab) => {
    expect(Object.keys(FAULTS)).toEqual(expect.arrayContaining(KINDS));
    site = await createSite(lab, voters, RELEASE);
    setup = evaluate(site, 'setup', 0, []);
    expect(hasWrongResponse(setup)).toBe(false);
  });

  afterAll(() => print(`\n${table(outcomes)}`));

  async function runFault(kind: string, random: Random): Promise<void> {
    const startMs = nowMs();
    let hasRecovered = false;
    try {
      await FAULTS[kind]?.(new Fault(site, random));
      await recovered(site, nowMs());
      hasRecovered = true;
    } finally {
      const outcome = evaluate(site, kind, startMs, [setup, ...outcomes]);
      outcomes.push(outcome);
      print(row(`${outcomes.length} ${kind}`, [outcome]));
      if (!hasRecovered || hasWrongResponse(outcome)) await printTimeline(site, outcome);
    }
  }

  test('no request reaches the wrong application', { timeout: COUNT * FAULT_TIMEOUT_MS }, async () => {
    const random = new Random(SEED + voters);
    print(`${title}, TSFLANNEL_TEST_SEED=${SEED}\n${HEADING}`);
    for (const kind of schedule(random.fork())) await runFault(kind, random.fork());
    expect(outcomes.filter(hasWrongResponse).map(({ kind }) => kind)).toEqual([]);
    expect(handoversOf(site.history.instances()).length).toBeGreaterThanOrEqual(COUNT);
  });
});
