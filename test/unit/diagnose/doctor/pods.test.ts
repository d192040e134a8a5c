import { expect, test } from 'vitest';
import { examine } from '../../../../src/diagnose/doctor/checks.ts';
import { filter } from '../../../support/samples/doctor.ts';
import { withPart } from './damages.ts';

const DETOUR = '-s 10.5.0.0/16 -d 10.5.0.0/16 -g TSFLANNEL-PODS-USER';
const DATABASE = '-p tcp -m tcp --dport 5432 -j DROP';
const ADVICE = expect.stringContaining('"iptables -I DOCKER-USER -s SOURCE -d POD');

function firewallCheck(userRules: readonly string[]) {
  const chains = {
    'DOCKER-USER': ['-j TSFLANNEL-FORWARD', ...userRules],
    'TSFLANNEL-PODS-USER': ['-j RETURN'],
    site: ['-d 10.5.1.7/32 -j DROP', DATABASE],
  };
  const table = { ...filter };
  for (const [name, rules] of Object.entries(chains))
    table[name] = { policy: '-', rules: rules.map((rule) => `-A ${name} ${rule}`) };
  const record = withPart('firewall', { iptables: [{ family: 4, filter: table, raw: {}, others: [] }] });
  return examine(record).find(({ code }) => code === 'D04');
}

test('doctor notes each drop that pods skip, with the jumps to it, and the check still passes', () => {
  expect(firewallCheck([DETOUR, DATABASE, '-i eth0 -j site'])).toMatchObject({
    state: 'ok',
    notes: [
      `Traffic between pods skips a drop (iptables -A DOCKER-USER ${DATABASE}).`,
      `Traffic between pods skips a drop (iptables -A DOCKER-USER -i eth0 -j site, then -A site ${DATABASE}).`,
      ADVICE,
    ],
  });
});

test('under a final drop, doctor also notes that members skip it', () => {
  expect(firewallCheck([DETOUR, '-j DROP'])?.notes).toEqual([
    expect.stringContaining('(iptables -A DOCKER-USER -j DROP)'),
    ADVICE,
    expect.stringMatching(/^Members and allowed sources skip the final drop/),
  ]);
});

test.each([
  ['without a detour', [DATABASE]],
  ['that was inserted before the detour', [DATABASE, DETOUR]],
])('doctor does not note a drop %s', (_, rules) => {
  expect(firewallCheck(rules)).not.toHaveProperty('notes');
});

test('doctor names 20 skipped drops, and says that there are more', () => {
  const notes = firewallCheck([DETOUR, ...Array(30).fill('-j site')])?.notes;
  expect(notes?.slice(20)).toEqual([expect.stringContaining('further drops'), ADVICE]);
});
