/** What a container gets for a name, and which way its packets take, given its own files and routes. */
import { describe, expect, test } from 'vitest';
import { Topology } from '../../../../src/diagnose/topology/topology.ts';
import type { Sender } from '../../../../src/diagnose/why/observations.ts';
import { parseResolvConf } from '../../../../src/diagnose/why/resolv-conf.ts';
import { resolve } from '../../../../src/diagnose/why/sender-lookup.ts';
import { routeOf } from '../../../../src/diagnose/why/sender-route.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { ContainerRoute } from '../../../../src/linux/proc/container-routes.ts';
import { parseContainer, parseInspection } from '../../../../src/runtime/containers/containers.ts';
import type { RuntimeName } from '../../../../src/runtime/names.ts';
import { idOf } from '../../../support/samples/shop.ts';
import { network } from '../../runtime/networks.ts';

const LAN_ADDRESS = '192.168.1.10';
const HOST = {
  addresses: ['10.5.1.1', 'fd05::1', LAN_ADDRESS].map((ip) => ({ ip: toIp(ip), prefixLength: 24 })),
  filtersBridges: false,
};
/** The container db is the client's neighbour, and web is on another host. */
const ADDRESSES = { db: '10.5.1.3', web: '10.5.2.2' };

/** A client on the network `shop`, or on the default bridge. */
function client(networkName: 'shop' | 'bridge', resolvConf: string, runtime: RuntimeName = 'Docker'): Sender {
  const container = (name: string, last: number) => {
    const endpoint = { IPAddress: `10.5.1.${last}`, GlobalIPv6Address: `fd05::${last}` };
    const listed = parseContainer({ Id: idOf(name), Names: [`/${name}`] });
    return parseInspection(listed, { NetworkSettings: { Networks: { [networkName]: endpoint } } });
  };
  const own = container('client', 2);
  const topology = new Topology({
    runtime: { name: runtime, defaultNetwork: 'bridge' },
    containers: [own, container('db', 3)],
    networks: [network(networkName, ['10.5.1.0/24', 'fd05::/64'])],
    named: [],
    subnets: [toCidr('10.5.1.0/24')],
  });
  const files = { hostsFile: '', resolvConf: parseResolvConf(resolvConf) };
  return { topology, container: own, stack: null, dnsServers: [], ...files };
}

/** The address, or why there is none. Of the host's search domains, only lan is harmless. */
function lookUp(sender: Sender, name: keyof typeof ADDRESSES): string | undefined {
  const addresses = [toIp(ADDRESSES[name])];
  const query = {
    name,
    addresses,
    dnsOff: null,
    obstacle: null,
    isFromHost: false,
    harmlessDomains: ['lan'],
    clash: null,
  };
  const { lookup, obstacle } = resolve(HOST, sender, query, 4);
  return obstacle === null ? lookup.addresses[0] : `${obstacle.kind}: ${obstacle.text}`;
}

describe('a nameserver line', () => {
  test.for(['nameserver\t127.0.0.11 # Docker\n', '# by hand\n\nnameserver 127.0.0.11'])(
    '%j is used',
    (text) => {
      expect(lookUp(client('shop', text), 'db')).toBe(ADDRESSES.db);
    },
  );

  test.for(['nameserver 127.0.0.11\r\n', '  nameserver 127.0.0.11\n', 'nameserver 127.0.0.11#Docker\n'])(
    '%j, which glibc ignores, leaves the result unknown',
    (text) => {
      expect(lookUp(client('shop', text), 'db')).toMatch(/^unknown: .* glibc ignores/);
    },
  );

  test("with Docker's DNS server is not trusted on the default bridge, which has none", () => {
    expect(lookUp(client('bridge', 'nameserver 127.0.0.11\n'), 'web')).toMatch(/^unknown: .* 127\.0\.0\.11/);
  });

  test("means Podman's DNS server only with the host's address on the client's network", () => {
    const withServer = (server: string): Sender => client('shop', `nameserver ${server}\n`, 'Podman');
    const query = {
      name: 'db',
      addresses: [],
      obstacle: null,
      isFromHost: false,
      dnsOff: null,
      harmlessDomains: [],
      clash: null,
    };
    const found = ['10.5.1.1', LAN_ADDRESS].map(
      (ip) => resolve(HOST, withServer(ip), query, 4).lookup.addresses,
    );
    expect(found).toEqual([[ADDRESSES.db], []]);
  });
});

describe('a container that Docker has given no upstream resolver', () => {
  const text = 'nameserver 127.0.0.11\noptions ndots:0\n\n# NO EXTERNAL NAMESERVERS DEFINED\n';

  test('resolves its neighbours, but no container of another host', () => {
    expect(lookUp(client('shop', text), 'db')).toBe(ADDRESSES.db);
    expect(lookUp(client('shop', text), 'web')).toMatch(
      /^cause: client cannot resolve web: .* no DNS server/,
    );
  });

  test('resolves both once a server is added to its file', () => {
    expect(lookUp(client('shop', `${text}nameserver 192.0.2.53\n`), 'web')).toBe(ADDRESSES.web);
  });
});

test('a no-break space does not separate the names in a hosts file', () => {
  const hostsFile = Buffer.from('10.0.0.7 database\u00a0db\n').toString('latin1');
  expect(lookUp({ ...client('shop', 'nameserver 127.0.0.11\n'), hostsFile }, 'db')).toBe(ADDRESSES.db);
});

describe('a search domain', () => {
  test.for([
    ['empty', true, false],
    ['empty', false, true],
    ['failing', true, false],
    ['failing', false, true],
    ['unreachable', false, false],
  ] as const)('that is %s, with Alpine %s, lets a short name resolve: %s', ([cause, isAlpine, resolves]) => {
    const search = { fault: { domain: 'lan', cause }, isAlpine };
    expect(lookUp({ ...client('bridge', 'nameserver 192.0.2.53\nsearch lan'), search }, 'web')).toMatch(
      resolves ? ADDRESSES.web : /^cause: client cannot resolve web\. .* search domain lan/,
    );
  });

  test.for([
    ['shop', 'Docker', 'nameserver 127.0.0.11\nsearch corp.example\noptions ndots:0', 'db'],
    ['shop', 'Podman', 'nameserver 10.5.1.1\nsearch dns.podman lan', 'db'],
    ['bridge', 'Docker', 'nameserver 192.0.2.53\nsearch lan', 'web'],
  ] as const)("changes nothing on %s with %s's own settings", ([on, runtime, text, name]) => {
    expect(lookUp(client(on, text, runtime), name)).toBe(ADDRESSES[name]);
  });

  test.for([
    ['shop', 'nameserver 127.0.0.11\nsearch lan\noptions ndots:1', 'db', 'db.lan'],
    ['shop', 'nameserver 127.0.0.11\ndomain corp.example', 'web', 'web.corp.example'],
    ['bridge', 'nameserver 192.0.2.53\nsearch lan corp.example', 'web', 'web.corp.example'],
  ] as const)('that is tried first on %s leaves the result unknown (%#)', ([on, text, name, first]) => {
    expect(lookUp(client(on, text), name)).toContain(`unknown: client looks up ${first} before ${name}`);
  });
});

describe('an IPv6 packet to another host', () => {
  const onLink: ContainerRoute = { dst: toCidr('fd05::/64'), device: 'eth0', gateway: null };
  const via = (gateway: string): ContainerRoute => ({
    ...onLink,
    dst: toCidr('::/0'),
    gateway: toIp(gateway),
  });

  function routeWith(...routes: readonly ContainerRoute[]): ReturnType<typeof routeOf> {
    const addresses = [toIp('10.5.1.2'), toIp('fd05::2')];
    const stack = { devices: [{ name: 'eth0', hasSent: true }], addresses, routes };
    return routeOf(HOST, { ...client('shop', ''), stack }, toIp('fd05:0:0:2::2'));
  }

  test("takes the container's own route", () => {
    expect(routeWith(onLink, via('fd05::1'))).toMatchObject({ source: 'fd05::2', isOnLink: false });
    expect(routeWith(onLink, via('fd05::3'))).toBe('custom');
    expect(routeWith(onLink)).toBe('lost');
  });
});
