/** What the tests of reports share: running `why` on a host of a test cluster, and planting a foreign rule. */
import { onTestFinished } from 'vitest';
import type { WhyAnswer } from '../../../../../src/api/answers.ts';
import { cidrBase } from '../../../../../src/lib/net/cidr.ts';
import { type Ip, ipAdd } from '../../../../../src/lib/net/ip.ts';
import { becomes } from '../../../../support/eventually.ts';
import type { Expected } from '../../../../support/expected.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';

/** Waits until the document of `why WORDS --json` matches, and returns it. */
export function whyShows(host: TestHost, words: string, expected: Expected<WhyAnswer>): Promise<WhyAnswer> {
  return becomes<WhyAnswer>(`why ${words} on ${host.name}`, () => host.json(`why ${words}`), expected);
}

/** The address at an offset in the host's subnet. */
export function addressOn(host: TestHost, offset: number): Ip {
  return ipAdd(cidrBase(host.subnet), offset);
}

/** Adds a foreign iptables rule that drops the matching packets, until the test ends. */
export function dropOn(host: TestHost, match: string, chain: 'PREROUTING' | 'FORWARD' = 'PREROUTING'): void {
  const table = chain === 'FORWARD' ? 'filter' : 'raw';
  host.system.iptables[4].change(table, `-I ${chain} 1 ${match} -j DROP`);
  onTestFinished(() => host.system.iptables[4].change(table, `-D ${chain} ${match} -j DROP`));
}
