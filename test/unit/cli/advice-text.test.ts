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
  ['Run "tsflannel why db-1" to find the cause.', 'To find the cause, run:\n  tsflannel why db-1'],
  ['Run "tsflannel rekey" on a voter.', 'Run on a voter:\n  tsflannel rekey'],
])('puts the commands of %s on lines of their own', (advice, expected) => {
  expect(adviceText(advice)).toBe(expected);
});

test.each([
  'If it is lost, run "tsflannel recover --force-new-cluster" on db-1.',
  'Run "tsflannel down --purge", then run "tsflannel init".',
  'Run the "tsflannel join" line.',
  'Restart it with "--iface eth1".',
  'Add a voter with "tsflannel member promote".',
])('sets off no command that discards data, follows one, or is incomplete: %s', (advice) => {
  expect(adviceText(advice)).toBe(advice);
});

test.each([
  'Run "ip link delete flannel-wg" if the interface remains.',
  'Run "systemctl start tsflannel" on db-3 (the newest voter).',
  'If it was set up with "tsflannel docker-opts --apply", repeat that.',
])('keeps a command in its sentence if the rest restricts it: %s', (advice) => {
  expect(adviceText(advice)).toBe(advice);
});

test('everything that a problem quotes stays whole on one line', () => {
  for (const { fix } of PROBLEM_CODES.flatMap((code) => examplesOf(code)))
    for (const [, quoted = ''] of fix.matchAll(/"([^"]+)"/g)) expect(adviceText(fix, 2)).toContain(quoted);
});
