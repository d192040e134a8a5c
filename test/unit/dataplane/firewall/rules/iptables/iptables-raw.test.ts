import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import type { FirewallFamily } from '../../../../../../src/dataplane/firewall/rules/config.ts';
import {
  isRawIntact,
  isRawShared,
  RAW_CHAIN,
  type RawRules,
  rawComesFirst,
  rawRules,
  repairRaw,
} from '../../../../../../src/dataplane/firewall/rules/iptables/iptables-raw.ts';
import { toCidr } from '../../../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../../../src/lib/net/ip.ts';
import {
  afterChanges,
  type ChainTable,
  rulesOf,
} from '../../../../../../src/linux/firewall/iptables/iptables-text.ts';
import { firewallConfig, firewallFamily } from '../../../../../support/samples/firewall-config.ts';

const BYPASS = `-d 10.5.0.0/16 -j ${RAW_CHAIN}`;
const OWN = [`-d 10.5.1.0/25 -j ${RAW_CHAIN}`, `-d 10.5.1.128/25 -j ${RAW_CHAIN}`];
const DROP = '-d 10.5.1.2/32 ! -i docker0 -j DROP';
const DOCKERS = [
  DROP,
  '-d 172.18.0.2/32 ! -i br-0123456789ab -j DROP',
  '-d 172.18.0.2/32 -i tailscale0 -j ACCEPT',
  '-d 127.0.0.1/32 ! -i lo -p tcp -m tcp --dport 8080 -j DROP',
];
const BAN = '-s 10.5.1.7/32 -j DROP';
const FOREIGN = [BAN, '-p udp -j CT --notrack', '-j f2b', '-d 10.5.9.2/32 ! -i br-old -j DROP'];
const WANTED = rawRules(firewallConfig(), firewallFamily());

function tableOf(rules: readonly string[], wanted = WANTED, policy = 'ACCEPT'): ChainTable {
  return new Map([
    ['PREROUTING', { policy, rules: rules.map((rule) => `-A PREROUTING ${rule}`) }],
    [RAW_CHAIN, { policy: '-', rules: wanted.rules }],
  ]);
}

/** The rules of PREROUTING after a repair. */
function repaired(rules: readonly string[], wanted: RawRules = WANTED, policy = 'ACCEPT'): readonly string[] {
  const table = tableOf(rules, wanted, policy);
  const after = afterChanges(table, repairRaw(table, wanted));
  return rulesOf(after, 'PREROUTING').map((rule) => rule.replace('-A PREROUTING ', ''));
}

test('the chain accepts packets for other hosts, and those of the network and the members on uplinks', () => {
  const family = firewallFamily({ memberIps: [toIp('192.0.2.11')] });
  expect(repairRaw(new Map(), rawRules(firewallConfig(), family))).toEqual([
    ':TSFLANNEL-RAW - [0:0]',
    '-A TSFLANNEL-RAW ! -d 10.5.1.0/24 -j ACCEPT',
    '-A TSFLANNEL-RAW -s 10.5.0.0/16 -i eth0 -j ACCEPT',
    '-A TSFLANNEL-RAW -s 10.5.0.0/16 -i flannel.1 -j ACCEPT',
    '-A TSFLANNEL-RAW -s 10.5.0.0/16 -j RETURN',
    '-A TSFLANNEL-RAW -i docker0 -j RETURN',
    '-A TSFLANNEL-RAW -i br-+ -j RETURN',
    '-A TSFLANNEL-RAW -i tsfl0 -j RETURN',
    '-A TSFLANNEL-RAW -i tsfl-+ -j RETURN',
    '-A TSFLANNEL-RAW -s 192.0.2.11/32 -i eth0 -j ACCEPT',
    '-A TSFLANNEL-RAW -s 192.0.2.11/32 -i flannel.1 -j ACCEPT',
    `-I PREROUTING 1 ${BYPASS}`,
  ]);
});

describe('our jumps in PREROUTING', () => {
  test.each([
    ["come before all of Docker's rules", DOCKERS, [BYPASS, ...DOCKERS]],
    ['replace those of version 0.9.0', [...OWN, DROP], [BYPASS, DROP]],
    ['replace that of version 0.2.0', [`-j ${RAW_CHAIN}`, DROP], [BYPASS, DROP]],
    ['replace those for another subnet', [`-d 10.5.9.0/24 -j ${RAW_CHAIN}`], [BYPASS]],
    ['surround an inserted rule', [BAN, BYPASS, DROP], [...OWN, BAN, BYPASS, DROP]],
    ['do not follow a rule that is last', [BYPASS, DROP, BAN], [...OWN, DROP, BAN]],
    ['follow it for the next container', [...OWN, BAN, DROP], [...OWN, BAN, BYPASS, DROP]],
    ['stay when the last container stops', [...OWN, BAN, BYPASS], [...OWN, BAN, BYPASS]],
  ])('%s', (_, found, expected) => {
    expect(repaired(found)).toEqual(expected);
  });

  test('include no bypass under the policy DROP', () => {
    expect(repaired([BYPASS, DROP], WANTED, 'DROP')).toEqual([...OWN, DROP]);
  });

  test.each([
    ['inside', '10.5.200.0/24'],
    ['around', '10.0.0.0/8'],
  ])('include no bypass beside a Docker network %s the container network', (_, subnet) => {
    const networks = [{ subnets: [toCidr(subnet)], options: {} }];
    const engine = { version: '28.5.2', firewallBackend: 'iptables', networks } as const;
    const wanted = rawRules(firewallConfig({ engine }), firewallFamily());
    expect(repaired([BYPASS, DROP], wanted)).toEqual([...OWN, DROP]);
    expect(wanted.rules.join()).not.toContain('! -d');
  });

  test('let no foreign rule be skipped, reorder none, and need no second repair', async () => {
    const rules = fc.array(fc.constantFrom(...DOCKERS, ...FOREIGN, ...OWN, BYPASS));
    const theirs = (all: readonly string[]) => all.filter((rule) => !rule.endsWith(RAW_CHAIN));
    await fc.assert(
      fc.property(rules, (found) => {
        const after = repaired(found);
        expect(theirs(after)).toEqual(theirs(found));
        const skipped = after.includes(BYPASS) ? after.slice(after.indexOf(BYPASS) + 1) : [];
        expect(skipped.filter((rule) => !DOCKERS.includes(rule))).toEqual([]);
        expect(isRawIntact(tableOf(after), WANTED)).toBe(true);
        expect(repairRaw(tableOf(after), WANTED)).toEqual([]);
      }),
    );
  });
});

describe('the tunnel bypass', () => {
  const TUNNEL = `-d 192.0.2.11/32 -p udp -m udp --dport 8472 -j ${RAW_CHAIN}`;
  const FIVE = [...DOCKERS, '-d 10.5.1.3/32 ! -i docker0 -j DROP'];
  const HOST_DROP = '-d 192.0.2.0/24 ! -i eth0 -j DROP';
  const wantedAt = (address: string): RawRules =>
    rawRules(firewallConfig(), firewallFamily({ tunnelEndpoint: { ip: toIp(address), port: 8472 } }));
  const wanted = wantedAt('192.0.2.11');

  test.each([
    ["is not added for four of Docker's rules", DOCKERS, [BYPASS, ...DOCKERS]],
    ['is added for five', FIVE, [BYPASS, TUNNEL, ...FIVE]],
    ['stays while one is left', [BYPASS, TUNNEL, DROP], [BYPASS, TUNNEL, DROP]],
    ['goes with the last', [...OWN, BAN, BYPASS, TUNNEL], [...OWN, BAN, BYPASS]],
    ['follows a foreign rule', [BYPASS, TUNNEL, BAN, ...FIVE], [...OWN, BAN, BYPASS, TUNNEL, ...FIVE]],
    ['does not skip an appended rule', [BYPASS, TUNNEL, ...FIVE, BAN], [...OWN, ...FIVE, BAN]],
    [
      "does not skip a drop for the host's address",
      [TUNNEL, ...FIVE, HOST_DROP],
      [BYPASS, ...FIVE, HOST_DROP],
    ],
    ['replaces that for another port', [TUNNEL.replace('8472', '4789'), ...FIVE], [BYPASS, TUNNEL, ...FIVE]],
  ])('%s', (_, found, expected) => {
    expect(repaired(found, wanted)).toEqual(expected);
  });

  test('is left out under the policy DROP', () => {
    expect(repaired([BYPASS, TUNNEL, ...FIVE], wanted, 'DROP')).toEqual([...OWN, ...FIVE]);
  });

  test("is left out if the host's address is one for which our chain checks senders", () => {
    expect(repaired(FIVE, wantedAt('10.5.1.200'))).toEqual([BYPASS, ...FIVE]);
  });

  test('skips no foreign rule, and needs no second repair', async () => {
    const head = fc.array(fc.constantFrom(...DOCKERS, ...FOREIGN, ...OWN, HOST_DROP, BYPASS, TUNNEL));
    await fc.assert(
      fc.property(head, fc.subarray(FIVE), (first, last) => {
        const after = repaired([...first, ...last], wanted);
        const skipped = after.includes(TUNNEL) ? after.slice(after.indexOf(TUNNEL) + 1) : [];
        expect(skipped.filter((rule) => !FIVE.includes(rule))).toEqual([]);
        expect(isRawIntact(tableOf(after), wanted)).toBe(true);
        expect(repairRaw(tableOf(after), wanted)).toEqual([]);
      }),
    );
  });
});

test.each([
  ['in the network', '10.5.2.0/24', '-A TSFLANNEL-RAW ! -d 10.5.0.0/22 -j ACCEPT'],
  ['outside the network', '10.4.8.0/24', undefined],
])('an earlier subnet %s is not accepted from any sender', (_, subnet, expected) => {
  const family: FirewallFamily = firewallFamily({ draining: [toCidr(subnet)] });
  expect(rawRules(firewallConfig(), family).rules.find((rule) => rule.includes('! -d'))).toBe(expected);
});

test.each([
  [[BYPASS, BAN], true],
  [[...OWN, BAN, BYPASS], true],
  [[`-j ${RAW_CHAIN}`, DROP], true],
  [[BAN, BYPASS], false],
  [[...OWN.slice(1), DROP, BYPASS], false],
  [[], false],
])("whether this host's packets meet our chain first in %j", (rules, expected) => {
  expect(rawComesFirst(tableOf(rules), [toCidr('10.5.1.0/24')])).toBe(expected);
});

test('the table is shared once another program has a rule, a policy or a chain in it', () => {
  const withChain = new Map([...tableOf([BYPASS]), ['f2b', { policy: '-', rules: [] }]]);
  const tables = [tableOf([BYPASS]), tableOf([BYPASS, DROP]), tableOf([], WANTED, 'DROP'), withChain];
  expect(tables.map(isRawShared)).toEqual([false, true, true, true]);
});
