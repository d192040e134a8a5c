/**
 * Logs that a release has applied, with the snapshots that it wrote. In a mixed cluster every version must compute the
 * same state from the same log. This also covers encryption, which the lab's kernel may lack.
 */
import { createHash } from 'node:crypto';
import { readFileSync, writeFileSync } from 'node:fs';
import { gunzipSync, gzipSync } from 'node:zlib';
import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { toReplicaId } from '../../raft/core/types.ts';
import {
  type Command,
  type CommandResult,
  encodeCommand,
  FEATURE_LEVEL,
} from '../../src/cluster/state/command.ts';
import { stateDigest } from '../../src/cluster/state/inventory.ts';
import { toClusterTime } from '../../src/cluster/state/leases/lease.ts';
import { decodeState } from '../../src/cluster/state/state.ts';
import { ClusterStateMachine } from '../../src/cluster/state/state-machine.ts';
import { toCidr } from '../../src/lib/net/cidr.ts';
import { toIp } from '../../src/lib/net/ip.ts';
import { ALL_RELEASES, releasePath } from '../support/releases/releases.ts';
import {
  acquireCommand,
  attributes,
  bootstrapCommand,
  bytesOf,
  configOf,
  DAY_MS,
  entry,
  grant,
  joinCommand,
  node,
  Replica,
} from '../support/samples/cluster-state.ts';
import { run, type Step } from '../support/samples/state-commands.ts';
import { RECORDED } from './surface.ts';

interface Log {
  readonly commands: readonly string[];
  /** For each command the kind of its result, or its error code. */
  readonly results: readonly string[];
  readonly snapshot: string;
}

const FILE = 'logs.json.gz';
const RANDOM_LOGS = 60;
const LEVEL_6_FIELDS = ['"names":', '"Names":', '"Encryption":', '"PSK":', '"salt":'];
const LEVEL_7_FIELDS = [
  '"removingOn":["',
  '"project":"shop"',
  '"healthy":false',
  '"behindNat":',
  '"services":',
];
const LEVEL_8_FIELDS = [
  '"serviceAddresses":[{',
  '"traefik.enable":',
  '"hostAccess":',
  '"api.example.org"',
  '"dnsName":',
];
const LEVEL_9_FIELDS = [
  '"drained":true',
  '"policy":"enforce"',
  '"allowFrom":["edge/traefik"]',
  '"egress":"internet"',
  '"allowTo":["192.168.1.5:25"]',
  '"allowFrom":["api:5432"]',
  '"name":"shop-metrics-1"',
];
const LEVEL_10_FIELDS = [
  '"egress":"audit"',
  '"egressProjects":["shop"]',
  '"shop=192.168.1.5:25"',
  '"api:8000-8100"',
  '"first":2222',
  '"on":"all"',
  '"state":"ready"',
];
const LEVEL_11_FIELDS = ['"ephemeral":true', '"goneSince":', '"leaderTime":', '"expired":[6]'];
const FIELDS_UP_TO_LEVEL_10 = [
  ...LEVEL_6_FIELDS,
  ...LEVEL_7_FIELDS,
  ...LEVEL_8_FIELDS,
  ...LEVEL_9_FIELDS,
  ...LEVEL_10_FIELDS,
];
const OLDER_FIELDS: Readonly<Record<string, readonly string[]>> = {
  '0.1.0-level-6': LEVEL_6_FIELDS,
  '0.2.0': [...LEVEL_6_FIELDS, ...LEVEL_7_FIELDS],
  '0.3.0': [...LEVEL_6_FIELDS, ...LEVEL_7_FIELDS, ...LEVEL_8_FIELDS],
  '0.4.0': [...LEVEL_6_FIELDS, ...LEVEL_7_FIELDS, ...LEVEL_8_FIELDS, ...LEVEL_9_FIELDS],
  '0.5.0': FIELDS_UP_TO_LEVEL_10,
  '0.6.0': FIELDS_UP_TO_LEVEL_10,
};
const ALL_FIELDS = [...FIELDS_UP_TO_LEVEL_10, ...LEVEL_11_FIELDS];

if (RECORDED !== undefined)
  writeFileSync(releasePath(RECORDED, FILE), gzipSync(JSON.stringify(await sampleLogs())));

test('the logs for the next release include a cluster at the highest feature level', async () => {
  const snapshots = (await sampleLogs()).map(({ snapshot }) => snapshot);
  const levels = snapshots.map((snapshot) => JSON.parse(snapshot).state.featureLevel);
  expect(levels).toContain(FEATURE_LEVEL);
  expect(ALL_FIELDS.filter((field) => !snapshots.join().includes(field))).toEqual([]);
});

test('the digest that hosts compare is the same from a log, from a snapshot, and in every version', () => {
  const logs: readonly Log[] = JSON.parse(gunzipSync(readFileSync(releasePath('0.8.0', FILE))).toString());
  const all = createHash('sha256');
  for (const { commands, snapshot } of logs) {
    const machine = new ClusterStateMachine();
    for (const [at, command] of commands.entries()) machine.apply(entry(Buffer.from(command), at + 1));
    const [replayed, restored] = [machine.state, decodeState(Buffer.from(snapshot))].map(
      (state) => state && stateDigest(state),
    );
    expect(replayed).toBe(restored);
    all.update(String(replayed));
  }
  expect(all.digest('hex')).toMatchInlineSnapshot(
    `"825313a9e5f758d914bdc5b68a61b465a4d5e949743c7dd5c8e8d9a24ee4d7da"`,
  );
});

// No logs were recorded from the first release; stored/cluster.test.ts replays the log in its data directories.
describe.each(ALL_RELEASES.slice(1))('Raft logs written by %s', (release) => {
  const logs: readonly Log[] = JSON.parse(gunzipSync(readFileSync(releasePath(release, FILE))).toString());

  test('give the same results and the same snapshots, byte for byte', () => {
    expect(logs.length).toBeGreaterThan(RANDOM_LOGS);
    for (const log of logs) expect(replay(log.commands)).toEqual(log);
  });

  test('have snapshots that restore without loss, including DNS records, encryption and keys', () => {
    const snapshots = logs.map(({ snapshot }) => snapshot);
    for (const field of OLDER_FIELDS[release] ?? ALL_FIELDS)
      expect(snapshots.join().includes(field), field).toBe(true);
    for (const snapshot of snapshots) {
      const machine = new ClusterStateMachine();
      machine.restore(Buffer.from(snapshot));
      expect(textOf(bytesOf(machine))).toBe(snapshot);
    }
  });
});

function replay(commands: readonly string[]): Log {
  const machine = new ClusterStateMachine();
  const results = commands.map((text, i) => kindOf(machine.apply(entry(Buffer.from(text), i + 1))));
  return { commands, results, snapshot: textOf(bytesOf(machine)) };
}

function kindOf(result: CommandResult): string {
  return result.kind === 'refused' ? result.refusal.code : result.kind;
}

function textOf(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString();
}

async function sampleLogs(): Promise<readonly Log[]> {
  const token = grant('t1', { ttlMs: 100 * DAY_MS });
  const random = (await fc.sample(run, { numRuns: RANDOM_LOGS, seed: 1 })).map(
    ({ config, flannelHosts, steps }) => logOf(bootstrapCommand({ config, flannelHosts, token }), steps),
  );
  return [
    encryptedLog(),
    applicationsLog(),
    servicesLog(),
    restrictedLog(),
    portsLog(),
    ephemeralLog(),
    ...random,
  ];
}

/** A cluster with two ephemeral hosts that have vanished, and the successor of the first. */
function ephemeralLog(): Log {
  const time = toClusterTime(0);
  const record = { repliesToProbes: true, goneSince: 5, inMassLoss: true } as const;
  const hosts = [6, 7].map((n) => ({ replicaId: toReplicaId(n), record }));
  const commands: readonly Command[] = [
    { kind: 'token-create', time, token: grant('t2', { ephemeral: true }) },
    ...[6, 7].flatMap((n) => [joinCommand(n, { tokenId: 't2' }), acquireCommand(n)]),
    { kind: 'ephemeral-update', time, leaderTime: 5, hosts },
    { kind: 'ephemeral-expire', time, nodeId: node(6), replicaId: toReplicaId(6) },
    joinCommand(8, { tokenId: 't2', name: 'host-6' }),
    acquireCommand(8),
  ];
  const steps = commands.map((command) => () => command);
  return logOf(bootstrapCommand({ featureLevel: 11 }), steps);
}

/** A cluster with forwarded ports, one of them removed again, a confined project, and port ranges. */
function portsLog(): Log {
  const time = toClusterTime(0);
  const network = '00000000a1';
  const nodeId = node(1);
  const db = { address: toIp('10.64.1.2'), name: 'shop-db-1', project: 'shop', service: 'db' };
  const ssh = { protocol: 'tcp', first: 2222, last: 2222, target: 22 } as const;
  const game = { protocol: 'udp', first: 27_015, last: 27_020, target: 27_015 } as const;
  const mail = { protocol: 'tcp', first: 25, last: 25 } as const;
  const commands: readonly Command[] = [
    acquireCommand(1, { wanted: toCidr('10.5.1.0/24') }),
    acquireCommand(2),
    {
      kind: 'network-create',
      time,
      id: network,
      name: 'web',
      range: toCidr('10.64.0.0/16'),
      internal: false,
      policy: 'enforce',
    },
    {
      kind: 'network-update',
      time,
      id: network,
      egress: 'audit',
      egressProjects: ['shop'],
      allowTo: ['shop=192.168.1.5:25'],
    },
    {
      kind: 'change-identities',
      time,
      nodeId,
      identities: [{ ...db, allowFrom: ['api:8000-8100'] }],
      gone: [],
    },
    { kind: 'port-add', time, ports: [ssh, { ...mail, target: 25 }], on: [node(2)], to: [nodeId] },
    { kind: 'port-add', time, ports: [game], on: 'all', to: [nodeId, node(2)] },
    { kind: 'set-publications', time, nodeId, publications: [{ port: '22/tcp', state: 'ready' }] },
    { kind: 'port-remove', time, ports: [mail] },
  ];
  const steps = commands.map((command) => () => command);
  return logOf(bootstrapCommand({ featureLevel: 10 }), steps);
}

/** A cluster with a restricted network, a drained host, a discovered sidecar, and a service that was removed. */
function restrictedLog(): Log {
  const time = toClusterTime(0);
  const network = '00000000a1';
  const nodeId = node(1);
  const db = { address: toIp('10.64.1.2'), name: 'shop-db-1', project: 'shop', service: 'db' };
  const job = { address: toIp('10.64.1.3'), name: 'job', project: null, service: null };
  const sharedDb = { id: 'c'.repeat(64), name: db.name, address: db.address, health: null };
  const sidecar = { id: 'd'.repeat(64), name: 'shop-metrics-1', address: db.address, health: null };
  const sharedJob = { id: 'e'.repeat(64), name: job.name, address: job.address, health: null };
  const group = { network, labels: { 'prometheus.port': '9187' }, ports: ['9187/tcp'] };
  const commands: readonly Command[] = [
    acquireCommand(1, { wanted: toCidr('10.5.1.0/24') }),
    {
      kind: 'network-create',
      time,
      id: network,
      name: 'web',
      range: toCidr('10.64.0.0/16'),
      internal: false,
      shareLabels: ['prometheus'],
      policy: 'audit',
      allowFrom: ['edge/traefik'],
    },
    {
      kind: 'network-update',
      time,
      id: network,
      policy: 'enforce',
      egress: 'internet',
      allowTo: ['192.168.1.5:25'],
    },
    {
      kind: 'change-identities',
      time,
      nodeId,
      identities: [{ ...db, allowFrom: ['api:5432'] }, job],
      gone: [],
    },
    { kind: 'change-identities', time, nodeId, identities: [], gone: [job.address] },
    {
      kind: 'change-labels',
      time,
      nodeId,
      groups: [{ ...group, containers: [sharedDb, sidecar, sharedJob] }],
      gone: [],
    },
    { kind: 'change-labels', time, nodeId, groups: [], gone: [{ network, id: sharedJob.id }] },
    { kind: 'assign-addresses', time, nodeId, services: [{ network, name: 'backend' }] },
    { kind: 'release-address', time, network, name: 'backend' },
    { kind: 'member-drain', time, nodeId: node(2), drained: true },
    { kind: 'member-drain', time, nodeId: node(3), drained: true },
    { kind: 'member-drain', time, nodeId: node(3), drained: false },
  ];
  const steps = commands.map((command) => () => command);
  return logOf(bootstrapCommand({ featureLevel: 9 }), steps);
}

/** A cluster with a service, shared labels, host access, an alias with a dot, and a host with a DNS name. */
function servicesLog(): Log {
  const [time, network, nodeId] = [toClusterTime(0), '00000000a1', node(1)];
  const address = toIp('10.64.1.2');
  const api = { id: 'c'.repeat(64), name: 'shop-api-1', address, health: 'healthy' } as const;
  const commands: readonly Command[] = [
    acquireCommand(1, { wanted: toCidr('10.5.1.0/24') }),
    acquireCommand(2, { slot: 7 }),
    joinCommand(6, { dnsName: 'six.example.org' }),
    {
      kind: 'network-create',
      time,
      id: network,
      name: 'shop',
      range: toCidr('10.64.0.0/16'),
      internal: false,
    },
    { kind: 'network-update', time, id: network, hostAccess: [nodeId], shareLabels: ['traefik'] },
    {
      kind: 'set-names',
      time,
      nodeId,
      containers: [
        {
          names: [api.name],
          addresses: [address],
          network,
          service: 'backend',
          aliases: ['api.example.org'],
        },
      ],
      gone: [],
    },
    { kind: 'assign-addresses', time, nodeId, services: [{ network, name: 'backend' }] },
    {
      kind: 'set-labels',
      time,
      nodeId,
      groups: [{ network, labels: { 'traefik.enable': 'true' }, ports: ['8000/tcp'], containers: [api] }],
    },
  ];
  const steps = commands.map((command) => () => command);
  return logOf(bootstrapCommand({ featureLevel: 8 }), steps);
}

/** A cluster with named networks, one of them half removed, Compose projects, and a host behind NAT. */
function applicationsLog(): Log {
  const time = toClusterTime(0);
  const settings = { AllowedSources: ['192.168.1.0/24'], NetworkPool: '10.64.0.0/12', FastPath: true };
  const config = configOf(JSON.stringify({ Network: '10.5.0.0/16', ...settings }));
  const [shop, blog] = ['00000000a1', '00000000b2'];
  const db = { names: ['shop-db-1', 'db'], project: 'shop' };
  const commands: readonly Command[] = [
    acquireCommand(1, { wanted: toCidr('10.5.1.0/24') }),
    acquireCommand(2, { attributes: { ...attributes(2), behindNat: true, noRelay: true } }),
    { kind: 'network-create', time, id: shop, name: 'shop', range: toCidr('10.64.0.0/16'), internal: false },
    { kind: 'network-create', time, id: blog, name: 'blog', range: toCidr('10.65.0.0/20'), internal: true },
    {
      kind: 'set-names',
      time,
      nodeId: node(1),
      containers: [
        { ...db, addresses: [toIp('10.5.1.2')], healthy: false },
        { ...db, addresses: [toIp('10.64.1.2')], network: shop },
      ],
      gone: [],
      services: ['db.shop', `db.shop.${shop}`],
    },
    { kind: 'network-remove', time, id: blog },
    { kind: 'network-confirm-removal', time, id: blog, nodeId: node(1) },
  ];
  const steps = commands.map((command) => () => command);
  return logOf(bootstrapCommand({ config, featureLevel: 7 }), steps);
}

/** A cluster that starts encrypted, replaces a host's key, and changes its configuration. */
function encryptedLog(): Log {
  const time = toClusterTime(0);
  const key = (name: string): string => createHash('sha256').update(name).digest('base64');
  const withKey = (n: number, name: string) => ({
    ...attributes(n),
    wireguard: { publicKey: key(name), salt: Buffer.from(key(name), 'base64').toString('hex', 0, 16) },
  });
  const network = (settings: object) => configOf(JSON.stringify({ Network: '10.5.0.0/16', ...settings }));
  const config = network({ Encryption: 'wireguard', WireGuard: { PSK: key('shared'), ListenPort: 51_821 } });
  const changed = network({ Encryption: 'sites', Names: false });
  const commands: readonly Command[] = [
    ...[1, 2, 3].map((n) => acquireCommand(n, { attributes: withKey(n, `host ${n}`) })),
    { kind: 'update-attributes', time, nodeId: node(2), attributes: withKey(2, 'new') },
    { kind: 'set-config', time, expectedRevision: 1, config: changed, moveLeases: false, by: node(1) },
  ];
  const steps = commands.map((command) => () => command);
  return logOf(bootstrapCommand({ config, featureLevel: 6 }), steps);
}

/** The log of a cluster of five hosts that goes through these steps. */
function logOf(bootstrap: Command, steps: readonly Step[]): Log {
  const replica = new Replica();
  const commands: string[] = [];
  const append = (command: Command): void => {
    replica.apply(command);
    commands.push(textOf(encodeCommand(command)));
  };
  append(bootstrap);
  for (const n of [2, 3, 4, 5]) append(joinCommand(n));
  for (const step of steps) append(step(replica.state));
  return replay(commands);
}
