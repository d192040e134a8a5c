import { expect, test } from 'vitest';
import {
  alsoSharedContents,
  otherInterfaces,
  sharedSourceLookup,
} from '../../../../../../src/dataplane/firewall/rules/main/also-shared.ts';
import { toCidr } from '../../../../../../src/lib/net/cidr.ts';
import { type Family, toIp } from '../../../../../../src/lib/net/ip.ts';
import type { Mac } from '../../../../../../src/lib/net/mac.ts';

const SUBNETS = ['10.5.1.0/24', '10.5.9.0/24', 'fd05:0:0:1::/64'].map(toCidr);

/** The elements of all sets. Each interface is given as its addresses, whose last two digits end its MAC too. */
function contents(family: Family, ...containers: readonly (readonly string[])[]) {
  const interfaces = containers.map((container) =>
    container.map((text) => ({
      addresses: text.split(' ').map(toIp),
      mac: `02:00:00:00:00:${text.slice(-2)}` as Mac,
    })),
  );
  return alsoSharedContents(otherInterfaces(interfaces, SUBNETS), family);
}

/** The permitted MACs, and the permitted pairs of a MAC and a source. */
function elements(family: Family, ...containers: readonly (readonly string[])[]): unknown {
  const all = contents(family, ...containers);
  return [all['tsf-also-shared'], all['tsf-also-shared-sources']];
}

test('a container on the shared network may send from each private network, also with its shared address', () => {
  expect(elements(4, ['172.19.0.12', '10.5.1.10', '172.18.0.11'])).toEqual([
    ['02:00:00:00:00:11', '02:00:00:00:00:12'],
    ['02:00:00:00:00:11 . 10.5.1.10', '02:00:00:00:00:12 . 10.5.1.10'],
  ]);
});

test('each table gets the shared address of its family, from any of the subnets', () => {
  const container = ['10.5.9.10 fd05:0:0:1::10', '172.18.0.11'];
  expect(elements(4, container)).toEqual([['02:00:00:00:00:11'], ['02:00:00:00:00:11 . 10.5.9.10']]);
  expect(elements(6, container)).toEqual([['02:00:00:00:00:11'], ['02:00:00:00:00:11 . fd05:0:0:1::10']]);
});

test('a container on two private networks does not pass, although its neighbour does', () => {
  expect(elements(4, ['172.18.0.20', '172.19.0.21'], ['10.5.1.10', '172.18.0.11'])).toEqual([
    ['02:00:00:00:00:11'],
    ['02:00:00:00:00:11 . 10.5.1.10'],
  ]);
});

test('each swap of a source has one value and can be undone, also if two interfaces have one MAC', () => {
  const container = ['10.5.1.10 fd05:0:0:1::10', '172.18.0.11', '172.19.0.11'];
  expect(contents(4, container)['tsf-other-source']).toEqual([
    '02:00:00:00:00:11 . 10.5.1.10 : 172.18.0.11',
    '02:00:00:00:00:11 . 172.18.0.11 : 10.5.1.10',
  ]);
  expect(contents(6, container)).toMatchObject({ 'tsf-other-source': [], 'tsf-also-shared-addresses': [] });
});

test("a shared source passes on no named network's bridge, although that is a local one", () => {
  const bridges = { names: ['docker0'], prefixes: ['br-', 'tsfl-'], exceptions: [] };
  expect(sharedSourceLookup(4, bridges).rule).toContain('iifname != "tsfl-*" jump');
});
