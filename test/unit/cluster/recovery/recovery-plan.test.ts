/** The recovery plan for generated clusters: every host names the same command, and that command can work. */
import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { type Step, stepText, stepTraits } from '../../../../src/api/problems/recovery-steps.ts';
import { makeCa, succeedCa } from '../../../../src/cluster/certificates/certificate-authority.ts';
import { compareEpochs, epochOf, mayJoin } from '../../../../src/cluster/recovery/epoch-order.ts';
import { type Report, recoveryPlan, type Side } from '../../../../src/cluster/recovery/recovery-plan.ts';

const EPOCH = { number: 1, cas: [] };

const host = fc.record({
  condition: fc.constantFrom('intact', 'rolled-back', 'off'),
  lastTerm: fc.integer({ min: 1, max: 3 }),
  lastIndex: fc.integer({ min: 1, max: 3 }),
  isBound: fc.boolean(),
});

/** A cluster with at least one rolled-back host, whose mark the running hosts have heard of. */
const site = fc
  .record({ voterCount: fc.constantFrom(1, 3, 5), drawn: fc.array(host, { minLength: 7, maxLength: 7 }) })
  .map(({ voterCount, drawn }) => {
    const hosts = drawn.slice(0, voterCount + 2).map((facts, place) => {
      const learner = facts.isBound ? 'bound-learner' : 'learner';
      return {
        ...facts,
        id: `id-${place}`,
        name: `h${place}`,
        role: place < voterCount ? 'voter' : learner,
      } as const;
    });
    const voters = hosts.slice(0, voterCount);
    const intact = hosts.filter(({ condition }) => condition === 'intact');
    const marked = hosts.filter(({ condition }) => condition === 'rolled-back');
    const hasQuorum = 2 * intact.filter(({ role }) => role === 'voter').length > voterCount;
    const rolledBackOrDamaged = marked.map(({ id }) => id);
    const reports = intact.map(
      (one): Report => ({ ...one, epoch: EPOCH, hasQuorum, sender: 'member', voters, rolledBackOrDamaged }),
    );
    return { voters, intact, marked, hasQuorum, rolledBackOrDamaged, reports };
  })
  .filter(({ marked }) => marked.length > 0);
type Site = typeof site extends fc.Arbitrary<infer T> ? T : never;

function stepsOf(
  { marked, voters, reports, rolledBackOrDamaged }: Site,
  change: Partial<Report> = {},
): readonly Step[] {
  const changed = reports.map((report) => ({ ...report, ...change }));
  const known = { kind: 'outside', voters, detectors: [] } as const;
  return marked.flatMap(({ id, name, role }) => {
    const subject = { ...known, host: { id, name, epoch: EPOCH } };
    const self = { host: name, isLearner: role !== 'voter' };
    // The responses arrive in any order, and a running host has its own first.
    const ofRunning = changed.map((own) =>
      recoveryPlan({
        ...subject,
        self: null,
        rolledBackOrDamaged,
        reports: [own, ...changed.filter((other) => other !== own)],
      }),
    );
    return [
      recoveryPlan({ ...subject, self, rolledBackOrDamaged: [], reports: changed.toReversed() }),
      ...ofRunning,
    ];
  });
}

describe('after a rollback', () => {
  test('a voter that the host could not ask is not said to need a start', () => {
    const [a, b] = [
      { id: 'id-a', name: 'a' },
      { id: 'id-b', name: 'b' },
    ];
    const detector: Report = {
      ...{ id: 'id-d', name: 'd', role: 'learner', epoch: EPOCH, lastTerm: 2, lastIndex: 9 },
      ...{ hasQuorum: false, sender: 'member', voters: [a, b], rolledBackOrDamaged: [] },
    };
    const host = { ...a, epoch: EPOCH };
    const known = {
      host,
      self: null,
      voters: [a],
      detectors: [],
      rolledBackOrDamaged: [],
      reports: [detector],
    };
    const stepAfter = (asked: readonly string[]) =>
      stepText(recoveryPlan({ kind: 'outside', ...known, asked }));

    expect(stepAfter(['id-b'])).toMatch(/^Run "systemctl start tsflannel" on b /);
    expect(stepAfter([])).toMatch(/^Run "tsflannel status" on b, which cannot be asked from here\./);
  });

  test('rejoin is advised exactly if the others have a quorum', async () => {
    await fc.assert(
      fc.property(site, (drawn) => {
        for (const { kind } of stepsOf(drawn)) expect(kind === 'rejoin').toBe(drawn.hasQuorum);
      }),
    );
  });

  test('without a quorum, recover waits for every voter, and all hosts name the most recent intact voter', async () => {
    await fc.assert(
      fc.property(site, (drawn) => {
        const candidates = drawn.intact.filter(({ role }) => role === 'voter');
        fc.pre(!drawn.hasQuorum && candidates.length > 0);
        const [step, ...others] = stepsOf(drawn);
        for (const other of others) expect(other).toEqual(step);
        const off = drawn.voters.find(({ condition }) => condition === 'off');
        expect(step).toMatchObject(
          off === undefined ? { kind: 'recover' } : { kind: 'start', host: off.name },
        );
        const survivor = step?.kind === 'start' ? step.ifLost : step?.kind === 'recover' ? step : null;
        const progress = ({ lastTerm, lastIndex }: (typeof candidates)[number]): number =>
          10 * lastTerm + lastIndex;
        const chosen = candidates.find(({ name }) => name === survivor?.host) ?? expect.unreachable();
        expect(progress(chosen)).toBe(Math.max(...candidates.map(progress)));
      }),
    );
  });

  test('a bound learner is the last choice, and no learner is named without the warning', async () => {
    await fc.assert(
      fc.property(site, (drawn) => {
        for (const step of stepsOf(drawn)) {
          const text = stepText(step);
          const chosen = drawn.intact.find(({ name }) => name === stepTraits(step).recoverOn?.host);
          if (chosen === undefined) continue;
          expect(text.includes('hands it the cluster')).toBe(chosen.role !== 'voter');
          if (chosen.role === 'bound-learner')
            expect(drawn.intact.every(({ role }) => role === chosen.role)).toBe(true);
        }
      }),
    );
  });

  test("a learner's unverifiable leader puts a join first, but does not hide the recovery", () => {
    const host = { id: 'id-db', name: 'db', epoch: EPOCH };
    const self = { host: 'db', isLearner: false };
    const stopped = {
      kind: 'outside',
      host,
      self,
      voters: [host],
      detectors: [],
      rolledBackOrDamaged: [],
    } as const;
    const log = { epoch: EPOCH, lastTerm: 1, lastIndex: 1, voters: [], rolledBackOrDamaged: [] };
    const learner: Report = {
      id: 'id-web',
      name: 'web',
      role: 'bound-learner',
      hasQuorum: false,
      sender: 'member',
      ...log,
    };
    expect(recoveryPlan({ ...stopped, reports: [learner] })).toMatchObject({ kind: 'recover', host: 'web' });

    const text = stepText(
      recoveryPlan({ ...stopped, reports: [{ ...learner, hasUnverifiableLeader: true }] }),
    );
    expect(text).toMatch(/^Run the "tsflannel join" line on db /);
    expect(text).toContain('If no intact voter is left, run "tsflannel recover --force-new-cluster" on web');
    expect(text).toContain('hands it the cluster');
  });

  test('a newer epoch with a quorum is joined, and a clone starts over', async () => {
    await fc.assert(
      fc.property(site, (drawn) => {
        fc.pre(drawn.reports.length > 0);
        for (const { kind } of stepsOf(drawn, {
          epoch: { number: 2, cas: [] },
          hasQuorum: true,
          sender: 'unknown',
        }))
          expect(kind).toBe('join');
        for (const number of [1, 2])
          for (const { kind } of stepsOf(drawn, { sender: 'running', epoch: { number, cas: [] } }))
            expect(kind).toBe('start-over');
      }),
    );
  });
});

describe('after a divergence', () => {
  const side = (name: string): fc.Arbitrary<Side> =>
    fc.record({
      name: fc.constant(name),
      address: fc.constant('192.0.2.7'),
      isLearner: fc.boolean(),
      isOnlyVoter: fc.boolean(),
      isTrusted: fc.constant(true),
      leads: fc.boolean(),
      listsOther: fc.boolean(),
      hasOwnChanges: fc.boolean(),
      revoked: fc.subarray(['0123456789']),
    });
  const stepOf = (a: Side, b: Side): Step => recoveryPlan({ kind: 'diverged', sides: [a, b] });

  test('both hosts name the same step, which can work and loses nothing if one choice does not', async () => {
    await fc.assert(
      fc.property(side('a'), side('b'), (a, b) => {
        const step = stepOf(a, b);
        expect(stepOf(b, a)).toEqual(step);
        const name = step.kind === 'revoke' ? step.next : 'host' in step && step.host;
        const named = name === 'a' ? a : b;
        const other = named === a ? b : a;
        const [kept, discarded] = step.kind === 'recover' ? [named, other] : [other, named];
        if (step.kind !== 'recover') expect(kept).toMatchObject({ leads: true, listsOther: true });
        if (!kept.hasOwnChanges) expect(discarded.hasOwnChanges).toBe(false);
        if (step.kind === 'revoke' || step.kind === 'rejoin')
          expect(step.contact ?? null).toBe(discarded.listsOther ? null : kept.address);
        if (step.kind === 'rejoin') expect(discarded.revoked).toEqual([]);
      }),
    );
  });

  test('no first step keeps the state of a learner that is not obeyed', async () => {
    await fc.assert(
      fc.property(side('a'), side('b'), (a, b) => {
        expect(stepOf(a, { ...b, isLearner: true, isTrusted: false })).not.toMatchObject({
          kind: 'recover',
          host: 'b',
        });
      }),
    );
  });
});

describe('epochs', () => {
  const DAY_MS = 86_400_000;
  const begin = (number: number, day: number) => makeCa('c1', number, Date.UTC(2026, 0, 1) + day * DAY_MS);

  test('with one number are ordered by their beginnings, whatever CAs have followed', () => {
    const [earlier, later] = [begin(2, 0), begin(2, 1)];
    const rotated = epochOf(2, succeedCa(earlier.caCert, [earlier.caKey], Date.UTC(2026, 5, 1)).caCert);
    expect(compareEpochs(rotated, epochOf(2, earlier.caCert))).toBe(0);
    expect(compareEpochs(rotated, epochOf(2, later.caCert))).toBeLessThan(0);
  });

  test('with a lower number may be joined only if they began later', () => {
    const own = epochOf(3, begin(3, 5).caCert);
    expect(mayJoin(own, epochOf(2, begin(2, 6).caCert))).toBe(true);
    expect(mayJoin(own, epochOf(2, begin(2, 4).caCert))).toBe(false);
    expect(mayJoin(own, epochOf(4, begin(4, 0).caCert))).toBe(true);
  });
});
