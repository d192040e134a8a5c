import { expect, it } from 'vitest';
import { JoinAttempts, type JoinSource } from '../../../../src/cluster/admission/join-attempts.ts';
import { userError } from '../../../../src/lib/errors.ts';

const wrong = userError('wrong-secret', 6, 'The secret of token 1 is wrong.', 'Copy the whole token.');

const from = (address: string, subject: string | null = null): JoinSource => ({ address, subject });

function attempts(): { readonly joins: JoinAttempts; readonly logged: object[] } {
  const logged: object[] = [];
  const warn = (event: string, _text: string, fields: object = {}): void =>
    void logged.push({ event, ...fields });
  return { joins: new JoinAttempts({ warn }), logged };
}

it('an address with ten failed joins is rate-limited and told the wait time, and others are not', () => {
  const { joins } = attempts();
  for (let n = 0; n < 10; n++) {
    expect(joins.refusal(from('10.0.0.9'), 0)).toBeNull();
    joins.noteRefused(from('10.0.0.9'), wrong, 0);
  }
  expect(joins.refusal(from('10.0.0.9'), 0)).toMatchObject({
    code: 'too-many-attempts',
    exitCode: 6,
    fix: expect.stringContaining('Wait 3 s'),
  });
  expect(joins.refusal(from('10.0.0.8'), 0)).toBeNull();
  expect(joins.refusal(from('10.0.0.9'), 3_000)).toBeNull();
});

it('a distributed flood of failed joins is logged at a limited rate, with a count of omitted lines', () => {
  const { joins, logged } = attempts();
  for (let n = 0; n < 100_000; n++)
    joins.noteRefused(from(`10.${n >> 16}.${(n >> 8) & 255}.${n & 255}`), wrong, n / 1_000);
  expect(logged).toHaveLength(10);
  joins.noteRefused(from('10.0.0.9'), wrong, 20_000);
  expect(logged.at(-1)).toEqual({
    event: 'join-refused',
    code: 'wrong-secret',
    from: '10.0.0.9',
    untold: 99_990,
  });
});

it('a stranger behind the same NAT cannot use up the attempts of a host with a real token', () => {
  const { joins } = attempts();
  for (let n = 0; n < 20; n++) joins.noteRefused(from('192.0.2.10'), wrong, 0);
  expect(joins.refusal(from('192.0.2.10'), 0)).not.toBeNull();
  expect(joins.refusal(from('192.0.2.10', 't1'), 0)).toBeNull();
});
