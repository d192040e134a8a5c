/** Which rule changes of one nftables transaction make the agent read a table again. */
import { expect, test } from 'vitest';
import { SERVICES, subjectOf, Transaction } from '../../../../src/linux/firewall/transaction.ts';
import { NFPROTO, NFT_MSG } from '../../../../src/linux/netlink/firewall/nftables.ts';
import type { NftablesEvent } from '../../../../src/linux/netlink/firewall/nftables-events.ts';

const FILTER = subjectOf(NFPROTO.ip, 'filter');

function added(chain: string, ruleHash: number, table = 'filter'): NftablesEvent {
  return { type: NFT_MSG.newRule, family: NFPROTO.ip, table, chain, ruleHash };
}

function deleted(chain: string, ruleHash: number): NftablesEvent {
  return { ...added(chain, ruleHash), type: NFT_MSG.delRule };
}

function subjectsOf(...events: readonly NftablesEvent[]): readonly string[] {
  const transaction = new Transaction();
  for (const event of events) transaction.add(event);
  return [...transaction.subjects];
}

test.each([
  ['KUBE-FORWARD', 'no change', []],
  ['FORWARD', 'a change', [FILTER]],
])('rewriting the rules of %s in another order is %s', (chain, _, expected) => {
  expect(subjectsOf(deleted(chain, 7), deleted(chain, 9), added(chain, 9), added(chain, 7))).toEqual(
    expected,
  );
});

test.each([
  ['is replaced', added('KUBE-FORWARD', 8), [FILTER]],
  ['moves to another chain', added('KUBE-FIREWALL', 7), [FILTER]],
  ['moves to another table', added('KUBE-FORWARD', 7, 'mangle'), [FILTER, subjectOf(NFPROTO.ip, 'mangle')]],
])('a rule of kube-proxy that %s is a change', (_, replacement, expected) => {
  expect(subjectsOf(deleted('KUBE-FORWARD', 7), replacement)).toEqual(expected);
});

test('a new Service with an endpoint changes the Services, and not the rest of the nat table', () => {
  expect(subjectsOf(added('KUBE-SERVICES', 7, 'nat'), added('KUBE-SEP-WEB', 8, 'nat'))).toEqual([SERVICES]);
});
