/** The expressions of `--iface-regex`. */
import { expect, test } from 'vitest';
import { compileInterfacePattern } from '../../../src/config/interface-pattern.ts';

test.each([
  ['^eth[[:digit:]]+$', 'eth10', 'ethd]'],
  ['^[[:alpha:]_][[:xdigit:][:punct:]]+$', '_f.-]', 'eg'],
  ['^[^[:digit:]]+$', 'lan', 'lan0'],
  ['^[[:^digit:]]+$', 'br-lan', 'lan0'],
  ['^[:digit:]$', 'd', '1'],
  ['(?i)^ETH', 'eth0', 'veth0'],
  ['\\A(?P<card>eth0)\\z', 'eth0', 'eth0.5'],
  ['\\Q10.0.\\E\\d', '10.0.2.1', '10.012.1'],
  ['^(?!docker)\\w+0', 'eth0', 'docker0'],
])('%s matches %s and not %s', (text, wanted, other) => {
  const pattern = compileInterfacePattern(text);
  expect([pattern?.test(wanted), pattern?.test(other)]).toEqual([true, false]);
});

test.each(['[[:number:]]', '[[:digit:]', '('])('%s is invalid', (text) => {
  expect(compileInterfacePattern(text)).toBeNull();
});
