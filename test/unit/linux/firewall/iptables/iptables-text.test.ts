import { expect, test } from 'vitest';
import { parseChains, rulesOf } from '../../../../../src/linux/firewall/iptables/iptables-text.ts';

test('a rule without any option is listed, so that later rules keep their numbers', () => {
  const rules = ['-A FORWARD', '-A FORWARD -j DOCKER-USER'];
  expect(rulesOf(parseChains([':FORWARD ACCEPT [0:0]', ...rules].join('\n')), 'FORWARD')).toEqual(rules);
});
