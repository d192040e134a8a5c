/** Identities, permissions, warnings and denials of restricted networks, from Docker's labels on. */

import { describe, expect, test } from 'vitest';
import { suggestLabels } from '../../../../src/api/denials.ts';
import { commandVersion } from '../../../../src/cluster/state/command.ts';
import { decodeState, encodeState } from '../../../../src/cluster/state/state.ts';
import { destinationEntry } from '../../../../src/config/restrictions.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { listedSummary } from '../../../../src/runtime/containers/container-summary.ts';
import type { EngineContainer } from '../../../../src/runtime/containers/containers.ts';
import { isDenied } from '../../../../src/services/catalog/permissions.ts';
import { DENIAL_MS, type RecordedAttempt } from '../../../../src/services/policy/attempt-log.ts';
import { departures, describeDenials } from '../../../../src/services/policy/denials.ts';
import { allPolicyNetworks, policyNetworks } from '../../../../src/services/policy/policy-networks.ts';
import { beyondLimit, policyProblems } from '../../../../src/services/policy/problems.ts';
import { node } from '../../../support/samples/cluster-state.ts';
import { ALLOW_FROM, composeLabels } from '../../../support/samples/restricted.ts';
import { catalogOf, container, SHOP } from '../../../support/samples/shop.ts';
import { attribute, member, restrictedCluster, stillDenied } from './samples.ts';

const catalogWith = (...containers: readonly EngineContainer[]) =>
  catalogOf(restrictedCluster().log.state, containers);
const warnings = (...containers: readonly EngineContainer[]) =>
  policyProblems(catalogWith(...containers)).map(({ text }) => text);

describe('permissions', () => {
  const CLIENTS = ['shop/api', 'shop/db', 'blog/api', '/api'];

  function accepted(server: string, label?: string): string {
    const { hosts, settings } = catalogWith(
      member(server, 2, label),
      ...CLIENTS.map((who, at) => member(who, 3 + at)),
    );
    const traffic = { to: toIp('10.6.1.2'), protocol: 'tcp', port: 80 } as const;
    return CLIENTS.filter(
      (_, at) => !isDenied(hosts, settings.networks.named, { ...traffic, from: toIp(`10.6.1.${3 + at}`) }),
    ).join(' ');
  }

  test.each([
    [undefined, 'shop/api shop/db'],
    ['none', 'shop/db'],
    ['api:80/TCP', 'shop/api shop/db'],
    ['api:81, api:80/udp', 'shop/db'],
    ['Blog/*', 'shop/db blog/api'],
    [' blog/api,\r\n/api:80, ', 'shop/db blog/api /api'],
    ['*/*', CLIENTS.join(' ')],
  ])('shop/db with the label %j accepts %s', (label, expected) => {
    expect(accepted('shop/db', label)).toBe(expected);
  });

  test('plain containers do not form a project', () => {
    expect(accepted('/db')).toBe('');
    expect(warnings(member('/db', 2, 'api'))).toEqual([expect.stringContaining('it has none')]);
  });

  test.each([
    ...[
      '',
      'api, db:http',
      'api:0',
      'api:65536',
      '"api"',
      'api:80,443',
      'api, 10.6.1.0/24',
      '*/api',
      'api, none',
      'api; drop',
    ].map((label) => [label, label]),
    ['too many entries', Array.from({ length: 65 }, (_, at) => `api:${at + 50}`).join()],
    ['too many characters', `api,${' '.repeat(5_000)}db`],
  ])('an invalid label grants nothing, and is named: %s', (_, label) => {
    expect(accepted('shop/db', label)).toBe('shop/db');
    expect(warnings(member('shop/db', 2, label))).toEqual([
      expect.stringContaining('shop-db-2 grants nothing'),
    ]);
  });

  test('a container from an image that Compose has built does not join that project', () => {
    const { 'com.docker.compose.oneoff': _, ...inherited } = composeLabels('shop', 'api');
    const plain = container('plain', '10.6.1.2', {
      labels: { ...inherited, 'com.docker.compose.version': '2' },
    });
    expect(catalogWith(plain).own?.identities).toMatchObject([{ project: null, service: null }]);
  });

  test('exceptions to the egress rules have one spelling, and never open more than they say', () => {
    expect(['10.0.0.5/32:25', '10.1.0.0/16'].map(destinationEntry)).toEqual(['10.0.0.5:25', '10.1.0.0/16']);
    for (const entry of ['10.0.0.5/24', '10.0.0.5:0', '10.0.0.5:70000', 'fd00::1', 'nas', '10.0.0.0/33'])
      expect(destinationEntry(entry), entry).toBeUndefined();
  });
});

describe('identities', () => {
  const identity = (address: string) => ({
    address: toIp(address),
    name: 'db',
    project: null,
    service: null,
  });

  test('cover stopping containers and hosts without DNS, and no open network', () => {
    const containers = [{ ...member('shop/db', 2), isStopping: true } as const];
    expect(
      catalogOf(restrictedCluster().log.state, containers, { wantsDns: false }).own?.identities,
    ).toHaveLength(1);
    expect(catalogOf(restrictedCluster({}).log.state, containers).own?.identities).toEqual([]);
  });

  test("are taken only for the host's own slice, survive a snapshot, and end with the policy", () => {
    const { log, apply } = restrictedCluster();
    apply({
      kind: 'change-identities',
      nodeId: node(2),
      identities: ['10.6.1.2', '10.6.2.2'].map(identity),
      gone: [],
    });
    expect(decodeState(encodeState(log.state))?.identities).toEqual(
      new Map([[node(2), [identity('10.6.2.2')]]]),
    );
    const open = { kind: 'network-update', id: SHOP, policy: 'open' } as const;
    apply(open);
    expect([log.state.identities.size, commandVersion(open)]).toEqual([0, 9]);
  });

  test('beyond the limit, admitted containers stay, and the others are named', () => {
    const label = Array.from({ length: 60 }, (_, at) => `${'x'.repeat(60)}${at}`).join();
    const all = Array.from({ length: 80 }, (_, at) => member('shop/db', 2 + at, label));
    const previous = catalogWith(...all.slice(-1));
    const catalog = catalogOf(restrictedCluster().log.state, all, { previous });
    expect(catalog.own?.identities.at(-1)?.name).toBe('shop-db-81');
    expect(beyondLimit(catalog, [SHOP])?.text).toContain('the limit');
    expect(beyondLimit(catalog, ['another'])).toBeNull();
  });

  test("a pod's address has one identity, even if one of its containers cannot be inspected", () => {
    const { details, ...listed } = member('/infra', 2);
    const pod = [
      { ...listed, details: details && { ...details, pid: 7 } },
      { ...member('/app', 2, '*/*'), details: null },
    ];
    for (const containers of [pod, pod.toReversed()])
      expect(catalogWith(...containers).own?.identities).toMatchObject([{ name: 'infra' }]);
  });
});

describe('warnings', () => {
  const publishing = (label: string, IP: string): EngineContainer => ({
    ...member('shop/db', 2, label),
    summary: listedSummary({ Ports: [{ IP, PrivatePort: 80, PublicPort: 80 }] }),
  });

  test('a published port is named, unless it is on loopback or the label admits everybody', () => {
    expect(warnings(publishing('api', '0.0.0.0'))).toEqual([expect.stringContaining('on published ports')]);
    expect([
      ...warnings(publishing('api', '127.0.0.1')),
      ...warnings(publishing('*/*:443', '0.0.0.0')),
    ]).toEqual([]);
  });

  test('a label on a network without a policy is named with that network, once for all such containers', () => {
    const containers = [member('shop/db', 2, 'api'), member('shop/cache', 3, 'api'), member('shop/api', 4)];
    expect(policyProblems(catalogOf(restrictedCluster({}).log.state, containers))).toMatchObject([
      {
        code: 'allow-from-bypassed',
        text: expect.stringContaining('shop-cache-3, shop-db-2 has no effect on network shop'),
      },
    ]);
  });

  test('a label outside the named networks is named', () => {
    const outside = container('db', '172.18.0.2', { network: 'other', labels: { [ALLOW_FROM]: 'none' } });
    expect(policyProblems(catalogWith(outside))).toMatchObject([{ code: 'allow-from-bypassed' }]);
  });

  test('a stopped container causes no warning', () => {
    expect(warnings({ ...member('shop/db', 2, 'api:http'), state: 'stopped' })).toEqual([]);
  });

  test('invalid labels with one cause share a warning, which cuts a long entry', () => {
    const [warning, ...others] = warnings(
      member('shop/db', 2, `${'x'.repeat(79)}yz:`),
      member('shop/db', 3, `${'x'.repeat(79)}yz:`),
    );
    expect([warning, others]).toEqual([expect.stringMatching(/xy(?!z)/), []]);
  });

  test.each([
    ['up', ['edge/traefk', 'ops/dump']],
    ['lost', ['edge/traefk']],
  ] as const)(
    "with another host %s, the network's entries that match no container are %j",
    (liveness, named) => {
      const allowFrom = ['edge/traefk', 'ops/dump'];
      const { state } = restrictedCluster({ policy: 'enforce', allowFrom }).log;
      const catalog = catalogOf(state, [member('edge/traefik', 2)], {
        liveness: new Map([[node(2), liveness]]),
      });
      const [{ code = '', text = '' } = {}] = policyProblems(catalog);
      expect([code, allowFrom.filter((entry) => text.includes(entry))]).toEqual([
        'allow-from-unmatched',
        named,
      ]);
    },
  );

  test("a sidecar's label is named", () => {
    const sidecar = container('side', '', { owner: 'vpn', labels: { [ALLOW_FROM]: 'none' } });
    expect(warnings(member('/vpn', 2), sidecar)).toEqual([expect.stringContaining('network namespace')]);
  });
});

describe('denials', () => {
  const networksWith = (...containers: readonly EngineContainer[]) =>
    policyNetworks(catalogWith(...containers));
  const attempt = (from: number, port: number | null): RecordedAttempt => ({
    from: toIp(`10.6.1.${from}`),
    to: toIp('10.6.1.2'),
    protocol: port === null ? 'icmp' : 'tcp',
    port,
    packets: 1,
    lastMs: 0,
  });
  const networks = networksWith(member('shop/db', 2), member('ops/dump', 3), member('/scan', 4));

  test('the suggested label keeps the project, opens no port for a ping, and ends the denial', () => {
    const records = stillDenied(attribute([attempt(3, 5432), attempt(3, null)], networks), networks, 0);
    const [suggestion] = suggestLabels(describeDenials(records, networks, 0));
    expect(suggestion).toMatchObject({ server: 'shop/db', label: '*, ops/dump:5432' });
    expect(stillDenied(records, networksWith(member('shop/db', 9, suggestion?.label)), 0)).toEqual([]);
  });

  test('they outlast a time in which the network has no routes', () => {
    const catalog = catalogWith(member('shop/db', 2));
    const unrouted = { ...catalog, settings: { ...catalog.settings, policedNetworks: [] } };
    expect(policyNetworks(unrouted)).toEqual([]);
    expect(stillDenied(attribute([attempt(3, 80)], networks), allPolicyNetworks(unrouted), 0)).toHaveLength(
      1,
    );
  });

  test('they last for a week', () => {
    const records = attribute([attempt(3, 80)], networks);
    expect([DENIAL_MS, DENIAL_MS + 1].map((nowMs) => stillDenied(records, networks, nowMs).length)).toEqual([
      1, 0,
    ]);
  });

  test('the first packets of a container count for it, but old ones from its address do not', () => {
    const records = attribute([attempt(3, 80)], networksWith(member('shop/db', 2)));
    const clientAt = (nowMs: number) =>
      describeDenials(stillDenied(records, networks, nowMs), networks, nowMs)[0]?.client;
    expect([clientAt(1_000), clientAt(60_000)]).toEqual(['ops/dump', '10.6.1.3']);
  });

  test("retries to a stopped database suggest nothing for its address's next owner", () => {
    const api = member('shop/api', 3);
    const after = networksWith(member('blog/db', 2), api);
    const departed = departures([], networksWith(member('shop/db', 2), api), after, 0);
    const records = attribute([attempt(3, 5432), { ...attempt(3, 80), lastMs: 3_600_000 }], after);
    expect(stillDenied(records, after, 3_600_000, departed)).toMatchObject([{ port: 80 }]);
  });

  test('a port scan displaces no other client', () => {
    const scan = Array.from({ length: 2_000 }, (_, port) => ({ ...attempt(4, port + 1), lastMs: 1 }));
    const records = stillDenied(attribute([...scan, attempt(3, 80)], networks), networks, 1);
    expect(records.at(-1)?.client?.project).toBe('ops');
  });

  test('an attempt at port 0 gives no invalid entry', () => {
    expect(describeDenials(attribute([attempt(3, 0)], networks), networks, 0)).toEqual([]);
  });
});
