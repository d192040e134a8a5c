import { expect, test } from 'vitest';
import { examplesOf, PROBLEM_CODES } from '../../../src/api/problems/catalogue.ts';
import { adviceText } from '../../../src/cli/text/advice-text.ts';

test.each([
  [
    'Run "tsflannel rejoin" on db-1.lan. It keeps its name.',
    'Run on db-1.lan:\n  tsflannel rejoin\nIt keeps its name.',
  ],
  ['Run "ufw allow 1", "ufw allow 2" and "ufw reload".', 'Run:\n  ufw allow 1\n  ufw allow 2\n  ufw reload'],
  ['Restart Docker: "systemctl restart docker".', 'Restart Docker:\n  systemctl restart docker'],
])('puts the commands of %s on lines of their own', (advice, expected) => {
  expect(adviceText(advice)).toBe(expected);
});

test.each([
  'If it is lost, run "tsflannel recover --force-new-cluster" on db-1.',
  'Run "tsflannel down --purge", then run "tsflannel init".',
  'Run the "tsflannel join" line.',
  'Restart it with "--iface eth1".',
])('sets off no command that discards data, follows one, or is incomplete: %s', (advice) => {
  expect(adviceText(advice)).toBe(advice);
});

test('everything that a problem quotes stays whole on one line', () => {
  for (const { fix } of PROBLEM_CODES.flatMap((code) => examplesOf(code)))
    for (const [, quoted = ''] of fix.matchAll(/"([^"]+)"/g)) expect(adviceText(fix, 2)).toContain(quoted);
});
