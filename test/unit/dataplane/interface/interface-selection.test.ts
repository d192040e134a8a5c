import { describe, expect, test } from 'vitest';
import type { InterfaceFacts } from '../../../../src/dataplane/interface/interface-facts.ts';
import {
  type InterfaceCriteria,
  missingFamilies,
  selectInterface,
} from '../../../../src/dataplane/interface/interface-selection.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { RouteAnswer } from '../../../../src/lib/net/link.ts';
import { address, link } from '../../../support/samples/kernel.ts';

function route(iface: string, src: string, more: Partial<RouteAnswer> = {}): RouteAnswer {
  return { type: 'unicast', iface, gateway: null, src: toIp(src), ...more };
}

/** A virtual machine with two NICs: the first has NAT and the default route, the second leads to the other hosts. */
const network: InterfaceFacts = {
  links: [
    link('lo', 1, { loopback: true, mtu: 65_536 }),
    link('enp0s3', 2),
    link('enp0s8', 3, { mtu: 9000 }),
    link('bare0', 4),
  ],
  addresses: [
    address('lo', '127.0.0.1', { scope: 'host' }),
    address('enp0s3', '10.0.2.15'),
    address('enp0s8', '192.168.56.21'),
    address('enp0s8', '192.168.56.22'),
  ],
  routeToReach: null,
  routeToJoined: null,
  defaultIfaces: { 4: 'enp0s3', 6: null },
  defaultSource: null,
  ifacesToHosts: [],
  ifacesToAnywhere: [],
};
const nothing: InterfaceCriteria = {
  iface: [],
  ifaceRegex: [],
  canReach: null,
  publicIp: null,
  publicIpv6: null,
  joins: null,
  peers: [],
  families: [4],
  last: { iface: null, addresses: [] },
};

function select(criteria: Partial<InterfaceCriteria>, more: Partial<InterfaceFacts> = {}): unknown {
  const result = selectInterface({ ...nothing, ...criteria }, { ...network, ...more });
  if (!result.ok) return result.refusal;
  const { host, publicIp } = result.selection;
  return { iface: host.iface, address: host.address, publicIp };
}

const NO_INTERFACE = { exitCode: 2, code: 'no-interface' };
const nat = { iface: 'enp0s3', address: '10.0.2.15', publicIp: '10.0.2.15' };
const inner = { iface: 'enp0s8', address: '192.168.56.21', publicIp: '192.168.56.21' };

describe('interface selection without flags', () => {
  test('join uses the route to the address it joins, not the default route', () => {
    const routeToJoined = route('enp0s8', '192.168.56.21');
    expect(select({ joins: toIp('192.168.56.20') }, { routeToJoined })).toEqual(inner);
  });

  test('join fails if there is no route to the address', () => {
    expect(select({ joins: toIp('192.0.2.1') })).toMatchObject(NO_INTERFACE);
  });

  test('init uses the interface that holds one of --peers', () => {
    const peers = ['192.168.56.20', '192.168.56.22'].map(toIp);
    expect(select({ peers })).toMatchObject({ iface: 'enp0s8', address: '192.168.56.22' });
  });

  test('init falls back to the default route', () => {
    expect(select({ peers: [toIp('192.0.2.1')] })).toEqual(nat);
    expect(select({}, { defaultIfaces: { 4: null, 6: null } })).toMatchObject(NO_INTERFACE);
  });

  test('--public-ip selects the interface that has that address', () => {
    expect(select({ publicIp: toIp('192.168.56.22') })).toMatchObject({
      iface: 'enp0s8',
      publicIp: '192.168.56.22',
    });
    expect(select({ publicIp: toIp('203.0.113.9') })).toMatchObject(NO_INTERFACE);
  });
});

describe('interface selection with flags', () => {
  test('--iface accepts names and addresses, and uses the first that exists', () => {
    expect(select({ iface: ['eth7', 'enp0s8'] })).toEqual(inner);
    expect(select({ iface: ['192.168.56.22'] })).toMatchObject({ iface: 'enp0s8', address: '192.168.56.22' });
  });

  test('--public-ip may be the address of a NAT in front of it', () => {
    const publicIp = toIp('203.0.113.9');
    expect(select({ iface: ['enp0s8'], publicIp })).toEqual({ ...inner, publicIp: '203.0.113.9' });
  });

  test('--iface takes precedence over --iface-regex, and that over --iface-can-reach', () => {
    const all = { iface: ['enp0s3'], ifaceRegex: ['enp0s8'], canReach: toIp('192.168.56.1') };
    const reach = { routeToReach: route('enp0s8', '192.168.56.22') };
    expect(select(all, reach)).toEqual(nat);
    expect(select({ ...all, iface: [] }, reach)).toEqual(inner);
    expect(select({ ...all, iface: [], ifaceRegex: ['wlan'] }, reach)).toMatchObject({
      address: '192.168.56.22',
    });
  });

  test('a pattern is tried on all addresses before any name, and is not anchored', () => {
    expect(select({ ifaceRegex: ['56\\.22'] })).toMatchObject({ address: '192.168.56.22' });
    const links = [link('net10.0.2', 9), ...network.links];
    expect(select({ ifaceRegex: ['10\\.0\\.2'] }, { links })).toEqual(nat);
    expect(select({ ifaceRegex: ['s8$'] })).toEqual(inner);
  });

  test('an invalid pattern is refused', () => {
    expect(select({ ifaceRegex: ['('] })).toMatchObject({ exitCode: 2, code: 'bad-iface-regex' });
  });

  test('if nothing matches, the error lists the available interfaces', () => {
    expect(select({ iface: ['eth7'], ifaceRegex: ['wlan.*'] })).toMatchObject({
      ...NO_INTERFACE,
      text: 'No interface matches --iface eth7 or --iface-regex wlan.*; available: enp0s3 (10.0.2.15), enp0s8 (192.168.56.21, 192.168.56.22), bare0 (no address).',
    });
  });

  test('an interface without an address is refused', () => {
    expect(select({ iface: ['bare0'] })).toMatchObject({
      ...NO_INTERFACE,
      text: expect.stringContaining('bare0'),
    });
    expect(select({ iface: ['lo'] })).toMatchObject(NO_INTERFACE);
  });
});

test('a permanent global address is preferred, and a deprecated one is never used', () => {
  const addresses = [
    address('enp0s8', '192.168.56.1', { deprecated: true }),
    address('enp0s8', '169.254.0.1', { scope: 'link' }),
    address('enp0s8', '192.168.56.3', { permanent: false }),
    address('enp0s8', '192.168.56.4'),
  ];
  const best = (count: number): unknown =>
    select({ iface: ['enp0s8'] }, { addresses: addresses.slice(0, count) });
  expect(best(4)).toMatchObject({ address: '192.168.56.4' });
  expect(best(3)).toMatchObject({ address: '192.168.56.3' });
  expect(best(2)).toMatchObject({ address: '169.254.0.1' });
  expect(best(1)).toMatchObject(NO_INTERFACE);
});

describe('interface selection on an existing member', () => {
  const [mine, alias] = [toIp('192.168.56.22'), address('enp0s8', '192.168.56.100', { prefixLength: 32 })];
  const last = { iface: 'enp0s8', addresses: [mine] };
  const own = { iface: 'enp0s8', address: mine, publicIp: mine };
  const without = network.addresses.filter(({ ip }) => ip !== mine);

  test('keeps its address even if a better one or a new default source address appears', () => {
    const renewed = [...without, alias, address('enp0s8', mine, { permanent: false, temporary: true })];
    expect(select({ last }, { addresses: renewed })).toEqual(own);
    expect(select({ last, iface: ['enp0s8'] }, { addresses: renewed })).toEqual(own);
    const routeToReach = route('enp0s8', '192.168.56.100');
    expect(select({ last, canReach: toIp('192.168.56.1') }, { addresses: renewed, routeToReach })).toEqual(
      own,
    );
  });

  test('uses another address of the interface while its own is missing', () => {
    expect(select({ last }, { addresses: without })).toEqual(inner);
  });

  test('finds a renamed interface by its address', () => {
    const links = [link('lo', 1, { loopback: true }), link('enp0s3', 2), link('lan', 3)];
    const addresses = [address('enp0s3', '10.0.2.15'), address('lan', mine)];
    const renamed = { iface: 'lan', address: mine };
    expect(select({ last }, { links, addresses })).toMatchObject(renamed);
    // The first release stored the interface that it had found as --iface.
    expect(select({ last, iface: ['enp0s8'] }, { links, addresses })).toMatchObject(renamed);
    expect(select({ last: { ...last, iface: null }, iface: ['enp0s8'] }, { links, addresses })).toMatchObject(
      NO_INTERFACE,
    );
  });

  test('follows its interface into a bridge, whatever address the bridge has', () => {
    const port = link('enp0s8', 3, { master: 5 });
    const links = [link('enp0s3', 2), port, link('br0', 5, { kind: 'bridge' })];
    const addresses = [address('enp0s3', '10.0.2.15'), address('br0', '192.168.56.77')];
    for (const criteria of [{ last }, { iface: ['enp0s8'] }])
      expect(select(criteria, { links, addresses })).toMatchObject({
        iface: 'br0',
        address: '192.168.56.77',
      });
  });

  test('waits for its interface to get an address, and does not fall back to the default route', () => {
    const addresses = [address('enp0s3', '10.0.2.15')];
    expect(select({ last }, { addresses })).toMatchObject(NO_INTERFACE);
  });

  describe('when the interface is gone,', () => {
    const gone = { addresses: [address('enp0s3', '10.0.2.15')], links: [link('enp0s3', 2)] };
    const member = { ...last, peers: [toIp('192.168.56.20')] };

    test('uses the default route if it is the only host', () => {
      expect(select({ last }, gone)).toEqual(nat);
    });

    test('waits for the interface if it has peers, and names it', () => {
      const text = expect.stringContaining('Waiting for interface enp0s8 (192.168.56.22)');
      expect(select({ last: member }, gone)).toMatchObject({ ...NO_INTERFACE, text });
    });

    test('uses a new NIC in the same network', () => {
      const links = [...gone.links, link('enp0s9', 7)];
      const addresses = [...gone.addresses, address('enp0s9', '192.168.56.80')];
      expect(select({ last: member }, { links, addresses })).toMatchObject({ iface: 'enp0s9' });
    });

    test('uses the interface on which its peers see it, until its own returns', () => {
      const seen = { ...member, seenAt: toIp('10.0.2.15') };
      expect(select({ last: seen }, gone)).toEqual(nat);
      expect(select({ last: seen })).toEqual(own);
      expect(select({ last: seen, iface: ['enp0s8'] }, gone)).toMatchObject(NO_INTERFACE);
    });
  });
});

test("a virtual IP that exists at startup is not mistaken for the host's address", () => {
  const addresses = [
    address('enp0s3', '10.0.2.100', { prefixLength: 32 }),
    address('enp0s3', '10.0.2.15', { permanent: false }),
  ];
  expect(select({}, { addresses })).toEqual(nat);
});

test.each([
  ['a secondary address', 24, address('enp0s3', '10.0.2.50', { temporary: true }), null],
  ['a /32 beside a leased /32', 32, address('enp0s3', '192.0.2.50', { prefixLength: 32 }), null],
  ['in another subnet', 24, address('enp0s3', '192.0.2.50'), toIp('10.0.2.15')],
])(
  'the address from DHCP is preferred to a virtual IP that is %s',
  (_, prefixLength, virtual, defaultSource) => {
    const addresses = [virtual, address('enp0s3', '10.0.2.15', { permanent: false, prefixLength })];
    for (const criteria of [{}, { iface: ['enp0s3'] }, { ifaceRegex: ['\\.0\\.2\\.'] }])
      expect(select(criteria, { addresses, defaultSource })).toEqual(nat);
    expect(select({ iface: [virtual.ip] }, { addresses, defaultSource })).toMatchObject({
      address: virtual.ip,
    });
  },
);

test('join does not announce a virtual IPv6 address that the kernel sends from', () => {
  const addresses = [
    address('enp0s8', '2001:db8::50', { prefixLength: 128 }),
    address('enp0s8', '2001:db8::2', { prefixLength: 64, permanent: false }),
  ];
  const facts = { ...network, addresses, routeToJoined: route('enp0s8', '2001:db8::50') };
  const result = selectInterface({ ...nothing, families: [6], joins: toIp('2001:db8::1') }, facts);
  expect(result).toMatchObject({ selection: { publicIpv6: '2001:db8::2' } });
});

test('the selection has the index and the MTU of the interface', () => {
  const result = selectInterface({ ...nothing, iface: ['enp0s8'] }, network);
  expect(result.ok && result.selection.host).toEqual({
    iface: 'enp0s8',
    index: 3,
    address: '192.168.56.21',
    address6: null,
    mtu: 9000,
  });
});

describe('IPv6 interface selection', () => {
  const addresses = [
    ...network.addresses,
    address('enp0s3', 'fe80::3', { scope: 'link' }),
    address('enp0s8', 'fe80::8', { scope: 'link' }),
    address('enp0s8', '2001:db8::99', { permanent: false, temporary: true }),
    address('enp0s8', '2001:db8::98', { deprecated: true }),
    address('enp0s8', '2001:db8::97', { tentative: true }),
    address('enp0s8', '2001:db8::2', { permanent: false }),
    address('enp0s8', '2001:db8::1'),
  ];
  const choose = (criteria: Partial<InterfaceCriteria>, more: Partial<InterfaceFacts> = {}) =>
    selectInterface({ ...nothing, families: [4, 6], ...criteria }, { ...network, addresses, ...more });
  const chosen = (...args: Parameters<typeof choose>): unknown => {
    const result = choose(...args);
    if (!result.ok) return result.refusal;
    const { host, publicIp, publicIpv6 } = result.selection;
    return [host.iface, host.address, host.address6, publicIp, publicIpv6];
  };
  const both = ['enp0s8', '192.168.56.21', '2001:db8::1', '192.168.56.21', '2001:db8::1'];

  test('picks a permanent, reachable IPv6 address in addition to the IPv4 one', () => {
    expect(chosen({ iface: ['enp0s8'] })).toEqual(both);
    const without = (...gone: string[]) => addresses.filter(({ ip }) => !gone.includes(ip));
    expect(chosen({ iface: ['enp0s8'] }, { addresses: without('2001:db8::1') })).toContain('2001:db8::2');
    const none = without('2001:db8::1', '2001:db8::2');
    expect(chosen({ iface: ['enp0s8'] }, { addresses: none })).toEqual([
      ...both.slice(0, 2),
      null,
      both[1],
      null,
    ]);
    expect(chosen({ iface: ['enp0s8'], families: [6] }, { addresses: none })).toMatchObject({
      ...NO_INTERFACE,
      text: 'Interface enp0s8 has no usable IPv6 address.',
    });
  });

  test('reports which address family of the network is missing', () => {
    const result = choose({ iface: ['enp0s3'] });
    expect(result.ok && missingFamilies(result.selection, [4, 6])).toEqual([6]);
    expect(result.ok && missingFamilies(result.selection, [4])).toEqual([]);
  });

  test('uses the IPv6 default route for an IPv6-only network without flags', () => {
    const defaultIfaces = { 4: 'enp0s3', 6: 'enp0s8' };
    expect(chosen({ families: [6] }, { defaultIfaces })).toEqual(both);
    expect(chosen({}, { defaultIfaces })).toEqual(['enp0s3', '10.0.2.15', null, '10.0.2.15', null]);
  });

  test('uses the route to an IPv6 address to pick the interface, but not a temporary address', () => {
    const joins = toIp('2001:db8::9');
    expect(chosen({ joins }, { routeToJoined: route('enp0s8', '2001:db8::99') })).toEqual(both);
    expect(chosen({ joins }, { routeToJoined: route('enp0s8', '2001:db8::2') })).toContain('2001:db8::2');
  });

  test('advertises --public-ipv6 to peers, and uses it to find the interface', () => {
    const publicIpv6 = toIp('2001:db8::2');
    expect(chosen({ publicIpv6 })).toEqual([
      'enp0s8',
      '192.168.56.21',
      '2001:db8::2',
      '192.168.56.21',
      '2001:db8::2',
    ]);
    expect(chosen({ publicIpv6, iface: ['enp0s8'] })).toEqual([...both.slice(0, 4), '2001:db8::2']);
    expect(chosen({ publicIpv6, publicIp: toIp('10.0.2.15') })).toMatchObject({
      ...NO_INTERFACE,
      text: expect.stringContaining('enp0s3 and enp0s8'),
    });
    expect(chosen({ publicIpv6: toIp('2001:db8::77') })).toMatchObject(NO_INTERFACE);
  });
});
