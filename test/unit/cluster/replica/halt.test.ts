/** The texts by which hosts of different versions tell each other why a replica is halted. */
import { expect, test } from 'vitest';
import { type Halt, haltText, parseHalt } from '../../../../src/cluster/replica/halt.ts';
import { haltedVoterError } from '../../../../src/cluster/replica/replica-errors.ts';

/** A failure here means that the previous release would misread this host. */
const RELEASED: readonly (readonly [string, Halt])[] = [
  ["the cluster state differs from the leader's", { kind: 'diverged' }],
  ['writes to the disk hang', { kind: 'stalled' }],
  ['the disk is full', { kind: 'disk', reason: 'the disk is full' }],
];

test.for(RELEASED)('"%s" is sent and read as released', ([text, halt]) => {
  expect(haltText(halt)).toBe(text);
  expect(parseHalt(text)).toEqual(halt);
});

test('a session without a text belongs to a running replica', () => {
  expect(parseHalt(undefined)).toBeNull();
});

test('only a fault of the disk leads to advice about the disk', () => {
  const advice = RELEASED.map(([, halt]) => haltedVoterError('db-1', halt).fix.includes('repair that disk'));
  expect(advice).toEqual([false, true, true]);
});
