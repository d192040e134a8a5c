import { expect, test } from 'vitest';
import { ruleOrderProblems } from '../../../../src/dataplane/kernel/rule-order.ts';
import { placeRules } from '../../../../src/dataplane/kernel/rule-placement.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import type { Rule } from '../../../../src/linux/desired-state.ts';
import type { ActualRule } from '../../../../src/linux/kernel.ts';
import { MAIN_TABLE } from '../../../../src/linux/ownership.ts';
import { foreignRule } from '../../../support/samples/kernel.ts';

const NETWORK: Rule = {
  family: 4,
  priority: 66,
  to: toCidr('10.5.0.0/16'),
  mark: 0,
  mask: 0,
  table: MAIN_TABLE,
};
const VPN = foreignRule(32_765, 51_820, { isInverted: true, mark: 51_820, mask: 0xffff_ffff, protocol: 0 });
const EXCEPTION = foreignRule(100, 200, { from: toCidr('203.0.113.10/32') });
const BLOCK = foreignRule(6000, 0, { action: 'drop', to: toCidr('10.5.2.0/24') });

function codes(rules: readonly ActualRule[]): readonly string[] {
  const placed = placeRules({ rules: [NETWORK], addresses: [] }, { rules, addresses: [] });
  return ruleOrderProblems(placed, rules).map(({ code }) => code);
}

test("an exception between our rule and wg-quick's is reported", () => {
  expect(codes([EXCEPTION, VPN])).toEqual(['vpn-exception-at-risk']);
});

test("a block behind a VPN's rule is reported", () => {
  expect(codes([foreignRule(5270, 52), BLOCK])).toEqual(['drop-rule-bypassed']);
});

const dropping = (priority: number, selectors: Partial<ActualRule>): ActualRule =>
  foreignRule(priority, 0, { action: 'drop', protocol: 0, ...selectors });

test.each([
  ["for a containers' bridge", dropping(1000, { iif: 'docker0' })],
  ["for a container's address", dropping(1000, { from: toCidr('10.5.1.7/32') })],
  ['for another interface, without a priority,', dropping(32_764, { iif: 'eth1' })],
  ['for a mark, without a priority,', dropping(32_764, { mark: 7, mask: 7 })],
  [
    'for all but the LAN, without a priority,',
    dropping(32_764, { isInverted: true, from: toCidr('192.0.2.0/24') }),
  ],
  ['for a wider range, without a priority,', dropping(32_764, { to: toCidr('10.0.0.0/8') })],
])('a dropping rule %s is reported until it comes first or has an exemption', (_, rule) => {
  expect(codes([rule])).toEqual(['drop-rule-overtaken']);
  expect(codes([{ ...rule, priority: 5 }])).toEqual([]);
  expect(codes([foreignRule(rule.priority - 1, MAIN_TABLE, { to: NETWORK.to, plain: true }), rule])).toEqual(
    [],
  );
});

test.each([
  ['a kill switch for all packets', [dropping(32_764, {})]],
  [
    "Tailscale's rule for its own packets",
    [dropping(5250, { mark: 0x8_0000, mask: 0xff_0000 }), foreignRule(5270, 52)],
  ],
  ['a block of the LAN for containers', [dropping(32_764, { iif: 'docker0', to: toCidr('192.168.0.0/16') })]],
  ['source-based routing without a VPN', [EXCEPTION]],
  ['an exception that precedes our rule', [{ ...EXCEPTION, table: MAIN_TABLE }, VPN]],
  ['an exception without a priority', [{ ...EXCEPTION, priority: 32_762 }, VPN]],
  ['a VPN with a priority of its own', [EXCEPTION, { ...VPN, priority: 1000 }]],
  ["a network manager's VPN", [EXCEPTION, { ...VPN, protocol: 4 }]],
  ['two VPNs', [foreignRule(5270, 52), VPN]],
  ['a block that precedes the VPN', [BLOCK, VPN]],
])('%s causes no warning', (_, rules) => {
  expect(codes(rules)).toEqual([]);
});
