/** A client and a container of another host that have two networks in common. */
import { expect, test } from 'vitest';
import type { Restrictions } from '../../../src/config/restrictions.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { Directory } from '../../../src/services/dns/resolve/directory.ts';
import { UNLISTED_CONTAINER } from '../../../src/services/dns/resolve/lookup.ts';
import { resolveQualified, resolveShort } from '../../../src/services/dns/resolve/network-lookup.ts';
import { networkIdOf } from '../../../src/services/dns/resolve/target.ts';
import { host, named } from '../../support/samples/services.ts';

const ADDRESSES = { data: '10.6.2.2', web: '10.7.2.2' };
const plain = (name: string) => ({ name, project: null, service: null });
const enforce = (...allowFrom: string[]): Restrictions => ({ policy: 'enforce', allowFrom });

test.each<[Restrictions, Restrictions, string]>([
  [enforce(), enforce('/client'), 'web'],
  [enforce('/client'), enforce(), 'data'],
  [enforce(), enforce('/client:80'), 'web'],
  [enforce('/client:80'), enforce('/client'), 'web'],
  [enforce(), {}, 'web'],
  [{ policy: 'audit' }, enforce('/client:80'), 'data'],
  [enforce(), enforce(), 'data'],
])('with %j on data and %j on web, a name without a network leads to %s', (data, web, expected) => {
  const records = Object.entries(ADDRESSES).map(([network, address]) => named('app', address, { network }));
  const identities = Object.values(ADDRESSES).map((address) => ({ ...plain('app'), address: toIp(address) }));
  const networks = Object.entries({ data, web }).map(([id, options]) => ({ id, name: id, ...options }));
  const directory = new Directory([host('b', records, { identities })], networks);
  const scope = { directory, isLocal: () => false, allowsCrossProject: true };
  const client = { ...UNLISTED_CONTAINER, networks: ['data', 'web'], sendsAs: plain('client') };

  expect(resolveShort(scope, client, 'app')?.map(networkIdOf)).toEqual([expected]);
  expect(resolveQualified(directory, client, 'app.b')?.map(networkIdOf)).toEqual([expected]);
  expect(resolveQualified(directory, client, 'app.data.tsflannel.internal')?.map(networkIdOf)).toEqual([
    'data',
  ]);
});
