import { expect, test } from 'vitest';
import type { FirewallConfig } from '../../../../../../src/dataplane/firewall/rules/config.ts';
import { needsFlannelTables } from '../../../../../../src/dataplane/firewall/rules/iptables/flannel-chains.ts';
import { NO_CHAINS, parseTables } from '../../../../../../src/linux/firewall/iptables/iptables-text.ts';

const CHAIN = '-A FLANNEL-POSTRTG -s 10.244.0.0/24 -m comment --comment "flanneld masq" -j RETURN';
const EXEMPTION = '-A POSTROUTING -d 192.0.2.0/24 -j ACCEPT';

test.each([
  ['go in a takeover', [EXEMPTION], true, false],
  ['go in an upgrade without exemptions', ['-A POSTROUTING -j KUBE-POSTROUTING', CHAIN], true, false],
  ['go once the masquerade is off', [EXEMPTION, CHAIN], false, false],
  ['stay in an upgrade, where they override an exemption', [EXEMPTION, CHAIN], true, true],
])("flannel's nftables tables %s", (_, rules, ipMasq, areNeeded) => {
  const saved = ['*nat', ':POSTROUTING ACCEPT [0:0]', ':FLANNEL-POSTRTG - [0:0]', ...rules, 'COMMIT'];
  const nat = parseTables(saved.join('\n')).get('nat') ?? NO_CHAINS;
  expect(needsFlannelTables(nat, { ipMasq } as FirewallConfig)).toBe(areNeeded);
});
