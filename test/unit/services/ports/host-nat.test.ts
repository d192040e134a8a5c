/** Under iptables' policy DROP, a published port counts as undelivered only if no client gets through. */
import { expect, test } from 'vitest';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { hostNat } from '../../../../src/services/ports/host-nat.ts';
import { parseRuleset } from '../../../support/samples/parse-ruleset.ts';
import { range } from './samples.ts';

const PUBLISHED =
  '-A PREROUTING ! -i docker0 -p tcp -m tcp --dport 80 -j DNAT --to-destination 172.17.0.2:80';
const ACCEPTED = '-A FORWARD -d 172.17.0.2/32 ! -i docker0 -o docker0 -p tcp -m tcp --dport 80 -j ACCEPT';

interface Host {
  readonly filter: readonly string[];
  /** The rules before that of the published port. */
  readonly nat?: readonly string[];
  /** Of the LAN's interface, which has the address 172.16.0.5. */
  readonly prefixLength?: number;
}

function delivers({ filter, nat = [], prefixLength = 24 }: Host): boolean {
  const saved = [
    ...['*nat', ':PREROUTING ACCEPT', ...nat, PUBLISHED],
    ...['*filter', ':FORWARD DROP', ':TSFLANNEL-FORWARD -', '-A FORWARD -j TSFLANNEL-FORWARD', ...filter],
  ];
  const addresses = [
    { iface: 'eth0', ip: toIp('172.16.0.5'), prefixLength },
    { iface: 'docker0', ip: toIp('172.17.0.1'), prefixLength: 16 },
  ];
  const exposure = { ifaces: ['eth0'], addresses: [toIp('172.16.0.5')] };
  return (
    hostNat(parseRuleset('', [saved.join('\n')]), { addresses, exposure }, [range('80')]).undelivered
      .length === 0
  );
}

test.each<[string, Host]>([
  ["Docker's rule", { filter: [ACCEPTED] }],
  ["a LAN whose range includes the bridge's", { filter: [ACCEPTED], prefixLength: 12 }],
  [
    'an earlier NAT rule for the clients of a VPN',
    {
      filter: [ACCEPTED],
      nat: ['-A PREROUTING -i wg0 -p tcp -m tcp --dport 80 -j DNAT --to-destination 172.16.0.9'],
    },
  ],
  ['a rule for some clients only', { filter: ['-A FORWARD -s 203.0.113.0/24 -p tcp --dport 80 -j ACCEPT'] }],
])('a port is delivered with %s', (_, host) => {
  expect(delivers(host)).toBe(true);
});

test.each([
  ['no rule', []],
  ['a rule for the containers themselves', ['-A FORWARD -s 172.17.0.0/16 -j ACCEPT']],
  ["a rule for the cluster's hosts", ['-A TSFLANNEL-FORWARD -s 203.0.113.7/32 -d 172.17.0.0/16 -j ACCEPT']],
  ['a rule for another port', ['-A FORWARD -s 203.0.113.0/24 -p tcp --dport 81 -j ACCEPT']],
])('a port is not delivered with %s', (_, filter) => {
  expect(delivers({ filter })).toBe(false);
});
