/** The entries, bridges and records of `--egress-projects` and its audit. */

import { describe, expect, test } from 'vitest';
import { suggestExceptions } from '../../../../../src/api/egress-suggestions.ts';
import {
  destinationEntry,
  isExcepted,
  labelEntry,
  type Restrictions,
  restrictionLevel,
} from '../../../../../src/config/restrictions.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { COMPOSE_PROJECT } from '../../../../../src/runtime/containers/containers.ts';
import { BRIDGE_NAME } from '../../../../../src/runtime/engine/engine.ts';
import {
  AttemptLog,
  DENIAL_MS,
  type RecordedAttempt,
} from '../../../../../src/services/policy/attempt-log.ts';
import {
  describeRecords,
  EGRESS_RULES,
  type EgressRecord,
  type Senders,
} from '../../../../../src/services/policy/egress/egress-records.ts';
import { asProjectBridge } from '../../../../../src/services/policy/egress/project-bridges.ts';

type EgressLog = AttemptLog<EgressRecord, Senders>;

const WEB = {
  id: '0123456789',
  name: 'web',
  range: toCidr('10.6.0.0/16'),
  slice: toCidr('10.6.1.0/24'),
  gateway: toIp('10.6.1.1'),
  internal: false,
  removingOn: [],
  policy: 'enforce',
  egress: 'audit',
  egressProjects: ['blog', 'wiki'],
} as const;
const BRIDGE = { device: 'br-0123456789ab', project: 'blog', subnets: [toCidr('172.18.0.0/16')] };
const NAS = '192.168.1.5';
const NOW = 2 * DENIAL_MS;

describe('entries', () => {
  test.each([
    ['Wiki=10.0.0.1/32:445-445', 'wiki=10.0.0.1:445'],
    ['my_app-2=0.0.0.0/0:1-65535', 'my_app-2=0.0.0.0/0:1-65535'],
  ])('%s is spelled %s', (entry, spelled) => expect(destinationEntry(entry)).toBe(spelled));

  test.each(['=', 'a/b=', 'a=b=', '*=', 'none=', '-a=', 'a"=', '\u212a='])('%s names no project', (prefix) =>
    expect(destinationEntry(prefix + NAS)).toBeUndefined(),
  );

  test.each(['2-1', '0-1', '1-65536', '1-', '-1', '1-2-3', '01-2', ''])(
    '"%s" is no range in any list',
    (ports) => {
      expect(destinationEntry(`${NAS}:${ports}`)).toBeUndefined();
      expect(labelEntry(`api:${ports}`)).toBeUndefined();
    },
  );

  test('an exception includes both ends of its range, for its project only', () => {
    const permitted = (project: string | null) =>
      [null, 9, 10, 20, 21].filter((port) =>
        isExcepted({ allowTo: [`wiki=${NAS}:10-20`] }, { project, to: toIp(NAS), port }),
      );
    expect(['wiki', 'blog', null].map(permitted)).toEqual([[10, 20], [], []]);
  });

  test('a hyphen in a name needs no new feature level, but a range does', () => {
    expect(restrictionLevel({ egress: 'internet', allowFrom: ['a-1/2-3:80'], allowTo: [NAS] })).toBe(9);
    expect(restrictionLevel({ allowTo: [`${NAS}:1-2`] })).toBe(10);
  });
});

test('only a bridge that Docker has named for a project can be confined', () => {
  const own = { ...BRIDGE, labels: { [COMPOSE_PROJECT]: 'blog' }, options: {} };
  expect(asProjectBridge(own)).toEqual(BRIDGE);
  for (const other of [{ labels: {} }, { device: null }, { options: { [BRIDGE_NAME]: BRIDGE.device } }])
    expect(asProjectBridge({ ...own, ...other })).toBeNull();
});

describe('records', () => {
  /** The project has the bridge, and a container on it and on the named network. */
  function sendersOf(project: string, options: Restrictions = {}): Senders {
    const network = { ...WEB, ...options };
    const app = { name: 'app', project, service: 'app' };
    return {
      networks: [network],
      named: [network],
      bridges: [{ ...BRIDGE, project, network }],
      environment: { nearby: [], resolvers: [] },
      containers: new Map(['10.6.1.2', '172.18.0.2'].map((ip) => [toIp(ip), app])),
      bridgeSubnets: [...BRIDGE.subnets, toCidr('172.17.0.0/16'), toCidr('10.5.1.0/24'), WEB.slice],
      clusterNetworks: { named: [network], sharedRanges: [toCidr('10.5.0.0/16')], gateways: [WEB.gateway] },
      hostAddresses: [WEB.gateway, toIp('10.5.1.0')],
    };
  }

  function attempt(from: string, port: number | null, to = NAS): RecordedAttempt {
    return {
      from: toIp(from),
      to: toIp(to),
      protocol: port === null ? 'icmp' : 'tcp',
      port,
      packets: 1,
      lastMs: NOW,
    };
  }

  function logWith(senders: Senders, ...attempts: readonly RecordedAttempt[]): EgressLog {
    const log = new AttemptLog(EGRESS_RULES);
    log.add(attempts, senders, NOW);
    return log;
  }

  function report(log: EgressLog, inKernel: readonly RecordedAttempt[], nowMs: number) {
    const { records, isComplete } = log.report(inKernel, nowMs);
    return { denials: log.owners === null ? [] : describeRecords(records, log.owners, nowMs), isComplete };
  }

  const missing = (log: EgressLog, nowMs = NOW) =>
    report(log, [], nowMs).denials.map(({ missingEntry }) => missingEntry);

  test('stay with their project when its addresses pass to another', () => {
    const log = logWith(sendersOf('blog'));
    log.add([attempt('10.6.1.2', 1), attempt('172.18.0.2', 2)], sendersOf('wiki'), NOW);
    expect(missing(log)).toEqual([`blog=${NAS}:1`, `blog=${NAS}:2`]);
  });

  test('get their project when Docker responds long after the agent has started', () => {
    const log = logWith({ ...sendersOf('blog'), containers: null }, attempt('10.6.1.2', 1));
    log.add([], sendersOf('blog'), NOW + 60_000);
    expect(missing(log, NOW + 60_000)).toEqual([`blog=${NAS}:1`]);
  });

  test('name no project without an enforced policy', () => {
    expect(missing(logWith(sendersOf('blog', { policy: 'audit' }), attempt('172.18.0.2', 1)))).toEqual([
      `${NAS}:1`,
    ]);
  });

  test('leave out other container networks, which no exception opens', () => {
    expect(
      missing(
        logWith(sendersOf('blog'), attempt('172.18.0.2', 1, '10.6.2.2'), attempt('10.6.1.2', 1, '10.5.0.2')),
      ),
    ).toEqual([]);
  });

  test.each([
    ["a container on a project's own network", '172.18.0.2', '10.6.1.2', false],
    ['a container on docker0', '172.17.0.2', '172.18.0.2', false],
    ["the host's address on a project's own network", '172.18.0.1', '10.6.1.2', true],
    ['a container on a macvlan network', NAS, '172.18.0.2', true],
  ])('keep an attempt to reach %s (%s from %s); an entry is suggested: %s', (_, to, from, isSuggested) => {
    const app = { name: 'app', project: 'blog', service: 'app' };
    const containers = new Map(['10.6.1.2', '172.18.0.2', '172.17.0.2', NAS].map((ip) => [toIp(ip), app]));
    const log = logWith({ ...sendersOf('blog'), containers }, attempt(from, 1, to));
    // The server stops. The client tries again, and so does another.
    const clients = new Map([[toIp(from), app]]);
    log.add([], { ...sendersOf('blog'), containers: clients }, NOW);
    const later = [from, '172.18.0.9'].map((client) => ({ ...attempt(client, 1, to), lastMs: NOW + 1 }));
    const { denials } = report(log, later, NOW + 1);

    const entry = `blog=${to}:1`;
    expect(denials.map(({ missingEntry }) => missingEntry)).toEqual([entry, entry]);
    const egressExceptions = [{ network: 'web', allowTo: [] }];
    expect(suggestExceptions(denials, { egressExceptions })).toMatchObject([
      { added: isSuggested ? [entry] : [] },
    ]);
  });

  test('name the client, its project and what was tried, the latest first', () => {
    const log = logWith(
      sendersOf('blog', { egress: 'internet' }),
      { ...attempt('172.18.0.2', 445), lastMs: NOW - 9_500, packets: 2 },
      { ...attempt('172.18.0.9', null, '172.18.0.1'), lastMs: NOW - 2_000 },
    );
    const inKernel = { ...attempt('172.18.0.2', 445), lastMs: NOW - 3_500, packets: 3 };
    const common = { network: 'web', enforced: true, project: 'blog' };
    expect(report(log, [inKernel], NOW)).toEqual({
      isComplete: true,
      denials: [
        {
          ...common,
          client: '172.18.0.9',
          from: '172.18.0.9',
          to: '172.18.0.1',
          protocol: 'icmp',
          port: null,
          packets: 1,
          ageSeconds: 2,
          toGateway: true,
          missingEntry: 'blog=172.18.0.1',
        },
        {
          ...common,
          client: 'blog/app',
          from: '172.18.0.2',
          to: NAS,
          protocol: 'tcp',
          port: 445,
          packets: 5,
          ageSeconds: 3,
          missingEntry: `blog=${NAS}:445`,
        },
      ],
    });
  });

  test.each<[string, Partial<Senders>, readonly string[]]>([
    ['an exception for the port', sendersOf('blog', { allowTo: [`${NAS}:53`] }), []],
    [
      "another project's exception",
      sendersOf('blog', { allowTo: [`wiki=${NAS}`] }),
      ['10.6.1.2', '172.18.0.2'],
    ],
    ['a list without the project', sendersOf('blog', { egressProjects: ['wiki'] }), ['10.6.1.2']],
    ['that address as the resolver', { environment: { nearby: [], resolvers: [toIp(NAS)] } }, []],
    ['no limited network', { networks: [] }, []],
    ['only another limited network', { networks: [{ ...WEB, id: '9876543210' }] }, []],
  ])('with %s, remain for the senders %3$j', (_, change, senders) => {
    const log = logWith(sendersOf('blog'), attempt('10.6.1.2', 53), attempt('172.18.0.2', 53));
    log.add([], { ...sendersOf('blog'), ...change }, NOW);
    expect(log.history.records.map(({ from }) => from)).toEqual(senders);
  });

  test.each([
    ["the host's address on a named network", '10.6.1.2', 1, '10.6.1.1', 1],
    ["the host's tunnel address", '10.6.1.2', 1, '10.5.1.0', 1],
    ["another host's gateway on the sender's network", '10.6.1.2', 1, '10.6.2.1', 1],
    ["another host's gateway on another network", '172.18.0.2', 1, '10.6.2.1', 0],
    ["another host's tunnel address", '10.6.1.2', 1, '10.5.2.0', 0],
    ["the shared network, from a project's own", '172.18.0.2', 1, '10.5.2.2', 1],
    ['port 0', '172.18.0.2', 0, NAS, 0],
    ['anything, from a bridge that is not confined', '172.17.0.2', 1, NAS, 0],
  ])('of an attempt to reach %s are kept only if an exception could open it', (_, from, port, to, kept) => {
    expect(missing(logWith(sendersOf('blog'), attempt(from, port, to)))).toHaveLength(kept);
  });

  test.each([
    ['its host', '10.6.1.1', 'tcp', 1],
    ['the LAN', NAS, 'tcp', 0],
    ["another host's gateway", '10.6.2.1', 'tcp', 0],
    ['a DNS server, whose queries the agent would take', NAS, 'udp', 1],
  ] as const)(
    'from an internal network to %s are kept only if an exception could open it',
    (_, to, protocol, kept) => {
      const senders = sendersOf('blog');
      const clusterNetworks = { ...senders.clusterNetworks, named: [{ ...WEB, internal: true }] };
      const log = logWith({ ...senders, clusterNetworks }, { ...attempt('10.6.1.2', 53, to), protocol });
      expect(missing(log)).toHaveLength(kept);
    },
  );

  test('need an exception without a port for SCTP', () => {
    const log = logWith(sendersOf('blog'), { ...attempt('172.18.0.2', 9), protocol: 'sctp' });
    expect(missing(log)).toEqual([`blog=${NAS}`]);
  });

  test.each([
    ['a container that appears at once', 'blog', 1_000, 'blog/app'],
    ['a container that appears much later', 'blog', 60_000, null],
    ["another project's container", 'wiki', 1_000, null],
  ])('without a client go to %s only if it can be the sender', (_, project, laterMs, client) => {
    const log = logWith({ ...sendersOf('blog'), containers: new Map() }, attempt('172.18.0.2', 1));
    log.add([], sendersOf(project), NOW + laterMs);
    expect(log.history.records).toMatchObject([{ project: 'blog', client }]);
  });

  test('of a bridge that is new go to its project', () => {
    const log = logWith({ ...sendersOf('blog'), bridges: [] });
    log.add([attempt('172.18.0.2', 1)], sendersOf('blog'), NOW);
    expect(missing(log)).toEqual([`blog=${NAS}:1`]);
  });

  test("are incomplete for a week after the kernel's set was full", () => {
    const log = logWith(sendersOf('blog'));
    log.noteOverflow(NOW);
    expect([0, 1].map((ms) => report(log, [], NOW + DENIAL_MS + ms).isComplete)).toEqual([false, true]);
  });

  test('are none, and complete, on a host that has no limited network', () => {
    expect(report(new AttemptLog(EGRESS_RULES), [], NOW)).toEqual({ denials: [], isComplete: true });
  });

  test('last for a week', () => {
    const log = logWith(sendersOf('blog'), attempt('10.6.1.2', 1));
    expect([0, 1].map((ms) => missing(log, NOW + DENIAL_MS + ms).length)).toEqual([1, 0]);
  });

  test('of a port scan displace no others, and are marked as incomplete', () => {
    const scan = Array.from({ length: 2_000 }, (_, port) => attempt('172.18.0.9', port + 1));
    const log = logWith(sendersOf('blog'), ...scan, attempt('10.6.1.2', 5_000));
    expect(missing(log)).toContain(`blog=${NAS}:5000`);
    expect(report(log, [], NOW).isComplete).toBe(false);
  });

  test('lead to a list that keeps its entries, and that neither a ping nor a link-local address widens', () => {
    const log = logWith(
      sendersOf('blog'),
      attempt('10.6.1.2', 445),
      attempt('10.6.1.2', null),
      attempt('10.6.1.2', 80, '169.254.0.9'),
    );
    const { denials } = report(log, [], NOW);
    const [suggestion] = suggestExceptions(denials, {
      egressExceptions: [{ network: 'web', allowTo: ['10.0.0.1'] }],
    });
    expect(suggestion?.allowTo).toEqual(['10.0.0.1', `blog=${NAS}:445`]);
  });
});
