import { expect, test } from 'vitest';
import { gatewayNotes } from '../../../../src/diagnose/doctor/checks/gateway.ts';
import { examine } from '../../../../src/diagnose/doctor/checks.ts';
import type { HostRecord } from '../../../../src/diagnose/doctor/host-record.ts';
import { parseNftListing } from '../../../../src/linux/firewall/nft/nft-chains.ts';
import { withPart } from './damages.ts';

const GATEWAY_RULE = '-A POSTROUTING -o eth0 -j MASQUERADE';
const table = (name: string, chain: string, rule: string): string =>
  `table ip ${name} {\n\tchain ${chain} {\n\t\t${rule}\n\t}\n}\n`;
const FILTER = table('tsflannel', 'tsf-gateway', 'snat to ip saddr');

function hostWith(sourceNat: readonly string[], listing: string): HostRecord {
  const iptables = [{ family: 4, filter: {}, raw: {}, others: [], sourceNat }] as const;
  return withPart('firewall', { iptables, nftables: parseNftListing(listing).chains });
}

test('doctor tells a gateway that AllowedSources admits its clients', () => {
  const report = JSON.stringify(examine(hostWith([GATEWAY_RULE], FILTER)));
  expect(report).toMatch(/masquerades for other machines \(-A POSTROUTING -o eth0.*AllowedSources/);
});

test('a masquerade in nftables is noted too', () => {
  const host = hostWith([], FILTER + table('vpn', 'out', 'iifname "wg0" masquerade'));
  expect(gatewayNotes(host)).toEqual([expect.stringContaining('iifname "wg0" masquerade')]);
});

test('the masquerade of containers makes no host a gateway', () => {
  const rules = [
    '-A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE',
    '-A POSTROUTING -s 172.17.0.2/32 -d 172.17.0.2/32 -p tcp -m tcp --dport 80 -j MASQUERADE',
    '-A NETAVARK-1D8721804F16F ! -d 224.0.0.0/4 -j MASQUERADE',
  ];
  expect(gatewayNotes(hostWith(rules, FILTER + table('docker-bridges', 'out', 'masquerade')))).toEqual([]);
});

test('a gateway without the filter gets no note', () => {
  expect(gatewayNotes(hostWith([GATEWAY_RULE], ''))).toEqual([]);
});
