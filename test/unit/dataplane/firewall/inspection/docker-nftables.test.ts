import { describe, expect, test } from 'vitest';
import { parseDockerBridges } from '../../../../../src/dataplane/firewall/inspection/docker-nftables.ts';
import { parseNftRuleset } from '../../../../../src/linux/firewall/nft/nft-chains.ts';

/** Docker's table as nft prints it, with counters. */
function table(
  parts: { readonly raw?: string; readonly mark?: string; readonly last?: string } = {},
): string {
  const { raw = '', mark = '', last = 'drop comment "UNPUBLISHED PORT DROP"' } = parts;
  return `table ip docker-bridges {
\tmap filter-forward-in-jumps {
\t\ttype ifname : verdict
\t\telements = { "docker0" : jump filter-forward-in__docker0 }
\t}

\tchain raw-PREROUTING {
\t\ttype filter hook prerouting priority raw; policy accept;
\t\t${raw}
\t}

\tchain filter-forward-in__docker0 {
\t\tct state established,related counter packets 3 bytes 180 accept
\t\t${mark}
\t\tiifname "docker0" counter packets 0 bytes 0 accept comment "ICC"
\t\tcounter packets 7 bytes 420 ${last}
\t}
}
`;
}

const bridgesIn = (listing: string) => parseDockerBridges(parseNftRuleset(listing));

describe("the inspection of Docker's nftables rules", () => {
  test('recognises a Docker daemon with default options', () => {
    expect(bridgesIn(table())).toEqual({
      bridges: ['docker0'],
      acceptMark: null,
      dropsUnpublished: true,
      unprotected: [],
      directDrops: [],
    });
  });

  test.each([
    ['meta mark & 0x40000000 == 0x40000000', { value: 0x40000000, mask: 0x40000000 }],
    ['meta mark & 0x00000003 == 0x00000002', { value: 2, mask: 3 }],
    ['meta mark 0x00001068', { value: 0x1068, mask: 0xffffffff }],
  ])('%s', (match, acceptMark) => {
    const mark = `${match} counter packets 0 bytes 0 accept comment "ALLOW FW MARK"`;
    expect(bridgesIn(table({ mark }))?.acceptMark).toEqual(acceptMark);
  });

  test.each([
    [
      'ip daddr 10.5.1.2 iifname != "docker0" counter packets 0 bytes 0 drop comment "DROP DIRECT ACCESS"',
      ['10.5.1.2/32'],
    ],
    ['ip daddr 10.5.1.0/24 iifname != { "docker0", "lo" } counter packets 0 bytes 0 drop', ['10.5.1.0/24']],
    ['ip daddr 10.5.1.2 iifname != "docker0" counter packets 0 bytes 0 accept', []],
  ])('finds that %s drops traffic from outside the bridge for %s', (raw, drops) => {
    expect(bridgesIn(table({ raw }))?.directDrops).toEqual(drops);
  });

  test('recognises a nat-unprotected network', () => {
    const facts = bridgesIn(table({ last: 'accept comment "UNPROTECTED"' }));
    expect(facts).toMatchObject({ dropsUnpublished: false, unprotected: ['docker0'] });
  });

  test('handles empty and unrelated input', () => {
    expect(bridgesIn('')).toBe(null);
    expect(bridgesIn('chain filter-forward-in__"; drop {\nx\n}\n')?.bridges ?? []).toEqual([]);
  });
});
