import { expect, test } from 'vitest';
import { examine } from '../../../../src/diagnose/doctor/checks.ts';
import { CONTACTS_MAX } from '../../../../src/diagnose/doctor/host-record.ts';
import { healthy, running } from '../../../support/samples/doctor.ts';

function repeated<T>(sample: readonly T[] | null, count: number): readonly T[] {
  return Array.from({ length: count }).flatMap(() => sample?.slice(0, 1) ?? []);
}

test.each([
  [CONTACTS_MAX + 1, []],
  [100, ['only 64 of the 99 other hosts were probed']],
])('with %i hosts, the checks of ports and clocks have the notes %j', (hosts, notes) => {
  const agent = { ...running, members: repeated(running.members, hosts) };
  const results = examine({ ...healthy, agent, contacts: repeated(healthy.contacts, CONTACTS_MAX) });

  const probing = results.filter(({ code }) => code === 'D11' || code === 'D12');
  expect(probing.map((result) => result.notes ?? [])).toEqual([notes, notes]);
});
