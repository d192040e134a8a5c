/** The traits of a problem, by which programs decide. */
import { expect, test } from 'vitest';
import { examplesOf, type ProblemCode } from '../../../../src/api/problems/catalogue.ts';
import { stepTraits } from '../../../../src/api/problems/recovery-steps.ts';
import { traitsOf } from '../../../../src/api/problems/traits.ts';
import { parseProblem } from '../../../../src/api/status.ts';
import { reworded } from '../../../support/samples/reworded.ts';

test.each<ProblemCode>([
  'peer-down',
  'udp-blocked',
  'host-firewall-closed',
  'host-firewall-limits-peers',
  'names-not-shared',
  'voters-disconnected',
  'history-diverged',
  'peer-rolled-back',
  'database-damaged',
  'newer-epoch',
  'ca-outdated',
  'peer-ca-outdated',
  'peer-database-damaged',
  'peer-in-older-epoch',
])('%s carries its traits through JSON, so its text is never read', (code) => {
  for (const example of examplesOf(code)) {
    const received = parseProblem(JSON.parse(JSON.stringify(reworded(example))));
    expect(traitsOf(received)).toEqual(example.traits);
  }
});

test('a step names the host to recover on, also if that depends on the loss of another', () => {
  const survivor = { host: 'db-2', isLearner: true };
  const recovery = { recoverOn: survivor };

  expect(stepTraits({ kind: 'recover', ...survivor })).toEqual(recovery);
  expect(stepTraits({ kind: 'start', host: 'db-3', ifLost: survivor })).toEqual(recovery);
  expect(stepTraits({ kind: 'join-with-new-ca', host: 'db-3', voter: 'db-1', ifLost: survivor })).toEqual(
    recovery,
  );
  expect(stepTraits({ kind: 'ask', host: 'db-3', ifLost: null })).toEqual({});
  expect(stepTraits({ kind: 'rejoin', host: 'db-2' })).toEqual({});
});
