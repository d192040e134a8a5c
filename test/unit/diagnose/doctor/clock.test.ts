/** `doctor` does not blame this host's clock for the errors of other clocks. */
import { expect, test } from 'vitest';
import { evaluateClock } from '../../../../src/diagnose/doctor/checks/cluster.ts';
import { healthy } from '../../../support/samples/doctor.ts';

test('a certificate that is dated in the future is no evidence of a wrong clock', () => {
  const membership = { ...healthy.membership, certifiedFrom: '2040-01-01T00:00:00.000Z' };
  expect(evaluateClock({ ...healthy, membership })).toEqual([]);
  expect(evaluateClock({ ...healthy, membership, contacts: [] })).toHaveProperty('skipped');
});

test('peers whose clocks also differ from each other are reported one by one', () => {
  const contacts = [7_200_000, -7_200_000].flatMap((clockAheadMs) =>
    healthy.contacts.slice(0, 1).map((contact) => ({ ...contact, clockAheadMs })),
  );
  expect(evaluateClock({ ...healthy, contacts })).toMatchObject([
    { text: expect.stringContaining('host-2 is 2 h ahead') },
    { text: expect.stringContaining('host-2 is 2 h behind') },
  ]);
});
