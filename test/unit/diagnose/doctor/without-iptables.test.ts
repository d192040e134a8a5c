import { expect, test } from 'vitest';
import { type CheckResult, examine } from '../../../../src/diagnose/doctor/checks.ts';
import type { IptablesRecord } from '../../../../src/diagnose/doctor/host-record.ts';
import type { NftChain } from '../../../../src/linux/firewall/nft/nft-chains.ts';
import { healthy, known } from '../../../support/samples/doctor.ts';

const ROUTING: NftChain = {
  family: 'ip',
  table: 'tsflannel-routing',
  name: 'tsf-forward',
  hook: 'forward',
  policy: 'accept',
  rules: ['ct state established,related accept'],
};

function firewallCheck(
  iptables: Partial<IptablesRecord>,
  ...chains: readonly NftChain[]
): CheckResult | undefined {
  const value = {
    iptables: [
      { family: 4 as const, needsRoutingFilter: true, filter: {}, raw: {}, others: [], ...iptables },
    ],
    nftables: [...known(healthy.firewall).nftables, ...chains],
  };
  return examine({ ...healthy, firewall: { value } }).find(({ code }) => code === 'D04');
}

test.each([
  ['program', 'iptables is not installed'],
  ['modules', 'kernel-modules-extra'],
  ['table', 'native nftables rules'],
] as const)('without the %s of iptables, doctor passes and names the tools in use', (lacks, reason) => {
  expect(firewallCheck({ lacks }, ROUTING)).toMatchObject({
    state: 'ok',
    notes: [expect.stringMatching(`only nftables.*${reason}`)],
  });
});

test('doctor misses the routing table only where the agent has turned forwarding on', () => {
  expect(firewallCheck({ lacks: 'program' })?.findings).toMatchObject([
    { code: 'firewall-missing', text: expect.stringContaining('tsflannel-routing') },
  ]);
  expect(firewallCheck({ lacks: 'program', needsRoutingFilter: false })?.findings).toEqual([]);
});

test("without the modules, doctor misses tsflannel's accepts under the policy DROP", () => {
  const filter = { FORWARD: { policy: 'DROP', rules: [] } };
  expect(firewallCheck({ lacks: 'modules', filter }, ROUTING)?.findings).toMatchObject([
    { code: 'firewall-missing', text: expect.stringContaining('TSFLANNEL-FORWARD') },
  ]);
});
