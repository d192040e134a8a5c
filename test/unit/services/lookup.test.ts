import { describe, expect, test } from 'vitest';
import type { NamedContainer } from '../../../src/cluster/state/containers/names.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { Directory } from '../../../src/services/dns/resolve/directory.ts';
import {
  type Meaning,
  resolveDotted,
  resolveInDomain,
  targetsToOffer,
  UNLISTED_CONTAINER,
} from '../../../src/services/dns/resolve/lookup.ts';
import { resolveShort } from '../../../src/services/dns/resolve/network-lookup.ts';
import { addressesOf } from '../../../src/services/dns/resolve/target.ts';
import { host, named } from '../../support/samples/services.ts';

const addresses = (meaning: Meaning) => meaning?.flatMap(addressesOf) ?? null;
const scopeOf = (directory: Directory) => ({ directory, isLocal: () => false, allowsCrossProject: true });

const directory = new Directory([
  host('b.example.org', [named('web', '10.2.2.2', { project: 'shop' })], { addresses: [toIp('192.0.2.2')] }),
  host('A', [named('web www', '10.2.1.2 fd00:2::2', { project: 'blog' }), named('a', '10.2.1.3')], {
    addresses: [toIp('192.0.2.1')],
    isOwn: true,
  }),
]);

test.each([
  ['web', ['10.2.1.2', 'fd00:2::2', '10.2.2.2']],
  ['web.a', ['10.2.1.2', 'fd00:2::2']],
  ['web.b.example.org', ['10.2.2.2']],
  ['web.shop', ['10.2.2.2']],
  ['web.shop.project', ['10.2.2.2']],
  ['b', ['192.0.2.2']],
  ['b.example.org', ['192.0.2.2']],
  ['a', ['10.2.1.3']],
  ['www.shop', []],
  ['nobody', []],
])('%s.tsflannel.internal resolves to %j', (name, wanted) => {
  expect(addresses(resolveInDomain(directory, `${name}.tsflannel.internal`))).toEqual(wanted);
});

test.each([
  ['web.b', ['10.2.2.2']],
  ['web.b.example.org', ['10.2.2.2']],
  ['b.example.org', ['192.0.2.2']],
  ['web.shop', null],
  ['www.example.org', null],
])('outside the cluster domain, %s resolves to %j', (name, wanted) => {
  expect(addresses(resolveDotted(directory, name))).toEqual(wanted);
});

test('a reverse lookup returns the fully qualified name of the container or host', () => {
  const names = ['10.2.2.2', '192.0.2.1', '10.2.2.9'].map((ip) => directory.fullNameOf(toIp(ip)));
  expect(names).toEqual(['web.b.tsflannel.internal', 'a.tsflannel.internal', null]);
});

test('a link alias resolves to the linked container, not to another container of that name', () => {
  const client = { ...UNLISTED_CONTAINER, links: new Map([['web', 'a']]) };
  expect(addresses(resolveShort(scopeOf(directory), client, 'web'))).toEqual(['10.2.1.3']);
});

describe('a Compose project with the same name as a host', () => {
  const clash = new Directory([
    host('shop', [named('db', '10.2.1.2', { project: 'blog' })]),
    host('other', [named('db', '10.2.2.2', { project: 'shop' })]),
  ]);

  test('leaves NAME.HOST to the host, and is reachable under a separate DNS name', () => {
    expect(addresses(resolveInDomain(clash, 'db.shop.tsflannel.internal'))).toEqual(['10.2.1.2']);
    expect(addresses(resolveInDomain(clash, 'db.shop.project.tsflannel.internal'))).toEqual(['10.2.2.2']);
  });

  test("does not resolve NAME.HOST to another project's container for its own containers", () => {
    expect(resolveInDomain(clash, 'db.shop.tsflannel.internal', () => 'shop')).toEqual([]);
  });
});

describe('before hosts announce Compose projects', () => {
  const old = (names: string, address: string): NamedContainer => ({
    names: names.split(' '),
    addresses: [toIp(address)],
  });
  const staging = { ...UNLISTED_CONTAINER, project: 'staging' };
  const resolve = (...containers: NamedContainer[]) => {
    const own = host('a', [], { isOwn: true, ownedNames: ['db.staging'] });
    return addresses(resolveShort(scopeOf(new Directory([own, host('b', containers)])), staging, 'db'));
  };

  test.each(['prod-db-1', 'prod_db_1'])('the project is inferred from the container name %s', (name) => {
    expect(resolve(old(`${name} db`, '10.2.2.2'))).toEqual([]);
    expect(resolve(old(`${name} db`, '10.2.2.2'), old('staging-db-2 db', '10.2.2.3'))).toEqual(['10.2.2.3']);
  });

  test('replicas whose names only look like those of Compose are not ambiguous', () => {
    const replicas = new Directory([
      host('b', [old('east-db-1 db', '10.2.2.2'), old('west-db-1 db', '10.2.2.3')]),
    ]);
    expect(addresses(resolveShort(scopeOf(replicas), UNLISTED_CONTAINER, 'db'))).toEqual([
      '10.2.2.2',
      '10.2.2.3',
    ]);
  });

  test('a container with an unknown project still resolves', () => {
    expect(resolve(old('postgres db', '10.2.2.2'))).toEqual(['10.2.2.2']);
  });
});

describe('the addresses in a DNS response', () => {
  const replicas = (...hosts: Parameters<typeof host>[]) => {
    const targets = new Directory(hosts.map((each) => host(...each))).containersNamed('api');
    return addresses(targetsToOffer(targets, Math.random));
  };
  const sick = named('api', '10.2.1.9', { healthy: false });

  test('list local containers first, and are otherwise shuffled', () => {
    const own: Parameters<typeof host> = ['a', [named('api', '10.2.1.2')], { isOwn: true }];
    const remote: Parameters<typeof host> = ['b', [named('api', '10.2.2.2'), named('api', '10.2.2.3')]];
    const orders = new Set(Array.from({ length: 200 }, () => replicas(remote, own)?.join(' ')));
    expect([...orders].sort()).toEqual(['10.2.1.2 10.2.2.2 10.2.2.3', '10.2.1.2 10.2.2.3 10.2.2.2']);
  });

  test('leave out a host without an agent only while another has a replica that is as healthy', () => {
    const orphaned: Parameters<typeof host> = ['b', [named('api', '10.2.2.2')], { liveness: 'agent-gone' }];
    const healthy = [named('api', '10.2.3.2')];
    expect(replicas(orphaned, ['c', healthy])).toEqual(['10.2.3.2']);
    expect(replicas(orphaned, ['c', healthy, { liveness: 'lost' }])).toEqual(['10.2.2.2']);
    expect(replicas(orphaned, ['a', [sick]])).toEqual(['10.2.2.2']);
  });

  test('leave out an unhealthy container only while a reachable one is healthy', () => {
    const healthy = [named('api', '10.2.2.2')];
    expect(replicas(['a', [sick], { isOwn: true }], ['b', healthy])).toEqual(['10.2.2.2']);
    expect(replicas(['a', [sick], { isOwn: true }], ['b', healthy, { liveness: 'lost' }])).toEqual([
      '10.2.1.9',
    ]);
  });
});
