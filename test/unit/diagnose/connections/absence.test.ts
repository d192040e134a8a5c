/** What reports say while a host is off, and after its containers have come back with other addresses. */
import { describe, expect, test } from 'vitest';
import type {
  ApplicationHost,
  Connection,
  ConnectionEnd,
  Container,
  Denial,
} from '../../../../src/api/applications.ts';
import { addressesOf, isFailing } from '../../../../src/api/connections.ts';
import { denialCause, suggestLabels } from '../../../../src/api/denials.ts';
import { withAbsentHost } from '../../../../src/diagnose/connections/absent-hosts.ts';
import { ContainerIndex } from '../../../../src/diagnose/connections/container-index.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { reported } from '../../agent/extras/applications/samples.ts';

const OLD = toIp('10.6.2.2');
const node = { id: 'b', name: 'host-b' };
const ago = (seconds: number): string => new Date(Date.now() - seconds * 1_000).toISOString();

function container(
  project: string,
  service: string,
  address?: string,
  more: Partial<Container> = {},
): Container {
  return { ...reported(service, address), project, service, node, stale: false, ...more };
}

const web = container('shop', 'web', '10.6.1.2', {
  node: { id: 'a', name: 'host-a' },
  startedAt: ago(9_000),
});

function attemptAt(server: Container, more: Partial<Connection> = {}): Connection {
  const endOf = (one: Container): ConnectionEnd => ({
    kind: 'container',
    node: one.node,
    name: one.name,
    address: addressesOf(one)[0] ?? null,
  });
  const traffic = { protocol: 'tcp', port: 80, publishedPort: null, count: 1, ageSeconds: 0 } as const;
  return { client: endOf(web), server: endOf(server), outcome: 'refused', ...traffic, ...more };
}

describe('a host that is not responding', () => {
  const unreachable: ApplicationHost = {
    ...node,
    state: 'unreachable',
    lastSeen: null,
    truncated: false,
    warnings: [],
    hidesBridgeTraffic: false,
    lastNames: [
      { name: 'pg3', network: 'shop' },
      { name: 'pg4', network: 'blog' },
    ],
  };
  const pg2 = container('shop', 'pg2', undefined, { stale: true, unavailable: true, replicaOf: 'sql' });
  const serving = container('shop', 'cache', OLD, { stale: true });
  const index = new ContainerIndex({ hosts: [unreachable], containers: [web, pg2, serving] });

  test('explains lookups of its stopped containers, and services without a replica', () => {
    const server = { kind: 'container', node: null, name: 'sql', address: toIp('10.6.0.2') } as const;
    expect(index.absentHostOf(attemptAt(pg2, { lookup: 'pg2', outcome: 'unresolved' }))).toBe(unreachable);
    expect(index.absentHostOf(attemptAt(pg2, { server, service: 'sql' }))).toBe(unreachable);
  });

  test('makes UDP without a reply a failure only if a service has no other replica', () => {
    const server = { kind: 'container', node: null, name: 'sql', address: toIp('10.6.0.2') } as const;
    const oneWay = attemptAt(pg2, { protocol: 'udp', outcome: 'no-reply' });
    expect(isFailing(withAbsentHost({ ...oneWay, server, service: 'sql' }, unreachable))).toBe(true);
    expect(isFailing(withAbsentHost(oneWay, unreachable))).toBe(false);
  });

  test('explains no drop, and no connection that works without its agent', () => {
    expect(index.absentHostOf(attemptAt(pg2, { outcome: 'dropped' }))).toBeUndefined();
    expect(index.absentHostOf(attemptAt(serving, { outcome: 'established' }))).toBeUndefined();
  });

  test("is named for a name that it had on the client's network, which is no typing mistake", () => {
    expect(index.unknownName('pg3', web).text).toBe('pg3 was last on host-b, which is not responding.');
    expect(index.unknownName('pg4', web).code).toBe('name-unresolved');
  });
});

test('earlier attempts at a service whose replica is back do not say that it has none', () => {
  const db = container('shop', 'db', OLD, { replicaOf: 'sql' });
  const index = new ContainerIndex({ hosts: [], containers: [web, db] });
  const server = { kind: 'container', node: null, name: 'sql', address: toIp('10.6.0.2') } as const;
  const refused = attemptAt(db, { server, service: 'sql' });
  expect(index.explain(refused)?.text).toBe('Service sql had no replica, but db on host-b is running now.');
  expect(index.explain({ ...refused, outcome: 'no-reply' })).toBeNull();
});

describe('an address that has changed hands', () => {
  const api = container('shop', 'api', '10.6.2.3', { formerAddresses: [{ address: OLD, until: ago(600) }] });
  const admin = container('blog', 'admin', OLD);
  const denial: Denial = {
    network: 'shop',
    enforced: true,
    client: 'shop/web',
    server: 'blog/admin',
    from: toIp('10.6.1.2'),
    to: OLD,
    protocol: 'tcp',
    port: 80,
    packets: 1,
    ageSeconds: 60,
    entries: [],
    missingEntry: 'shop/web:80',
  };
  const indexOf = (...containers: readonly Container[]) => new ContainerIndex({ hosts: [], containers });

  test('is named with its former owner', () => {
    const index = indexOf(web, api, admin);
    expect(index.formerOwnerMeant(attemptAt(admin, { outcome: 'established' }))?.container).toBe(api);
    expect(index.explain(attemptAt(admin))?.text).toContain('10.6.2.2 belonged to api until 10 min ago.');
    expect(denialCause(index.formerOwners.reconsider(denial, Date.now())).text).toContain(
      'belonged to shop/api',
    );
  });

  test.each<[string, number, Partial<Container>, Partial<Container>]>([
    ['the client has run since before', 0, {}, {}],
    ['the client was restarted after the attempt', 0, { startedAt: ago(30) }, {}],
    [
      'the client was restarted within a second of the attempt',
      0,
      { endedAt: ago(61), startedAt: ago(60.5) },
      {},
    ],
    ['the client has started since', 1, { startedAt: ago(300) }, {}],
    [
      'the former owner got and lost the address after the attempt',
      1,
      {},
      { formerAddresses: [{ address: OLD, until: ago(0) }] },
    ],
    ['the former owner would deny it too', 1, {}, { allowFrom: ['cron'] }],
    ['the former owner was a job', 1, {}, { oneOff: true }],
    [
      'the former owner is a replica of the server',
      1,
      {},
      { project: 'blog', service: 'admin', allowFrom: ['shop/web'] },
    ],
  ])('if %s, a denial gets %i suggestions', (_, count, ofClient, ofFormer) => {
    const { formerOwners } = indexOf({ ...web, ...ofClient }, { ...api, ...ofFormer }, admin);
    expect(suggestLabels([formerOwners.reconsider(denial, Date.now())])).toHaveLength(count);
  });
});
