import { expect, test } from 'vitest';
import { pairs } from '../../../src/cli/text/format.ts';

test('a long name in formatted output leaves room for the values', () => {
  const host = 'ip-10-0-0-12.eu-west-1.compute.internal';
  const text = pairs([
    ['from', 'any container'],
    [host, 'eth0 up, mtu 1500, forwarding on, rp_filter off, and more that fits beside the short names'],
  ]);
  expect(text.split('\n')).toEqual([
    'from  any container',
    host,
    '      eth0 up, mtu 1500, forwarding on, rp_filter off, and more that fits beside',
    '      the short names',
  ]);
});
