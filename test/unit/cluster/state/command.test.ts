import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import {
  type Command,
  commandVersion,
  decodeCommand,
  encodeCommand,
  type Proposal,
  UnknownCommandError,
} from '../../../../src/cluster/state/command.ts';
import { toClusterTime } from '../../../../src/cluster/state/leases/lease.ts';
import type { NamedNetworkOptions } from '../../../../src/cluster/state/networks/named-network.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import {
  acquireCommand,
  bootstrapCommand,
  grant,
  joinCommand,
  node,
} from '../../../support/samples/cluster-state.ts';
import { command } from '../../../support/samples/state-commands.ts';

function changed(change: (json: Record<string, unknown>) => unknown, of = acquireCommand(1)): Uint8Array {
  return new TextEncoder().encode(
    JSON.stringify(change(JSON.parse(new TextDecoder().decode(encodeCommand(of))))),
  );
}

it('every command decodes to what was encoded', async () => {
  await fc.assert(
    fc.property(command, (one) => void expect(decodeCommand(encodeCommand(one))).toEqual(one)),
    { numRuns: 500 },
  );
  for (const one of [bootstrapCommand(), joinCommand(2)])
    expect(decodeCommand(encodeCommand(one))).toEqual(one);
});

it('a command is encoded as canonical JSON with a version field', () => {
  expect(
    new TextDecoder().decode(
      encodeCommand({ kind: 'member-remove', time: toClusterTime(7), nodeId: node(1), keepsLease: false }),
    ),
  ).toBe(`{"keepsLease":false,"kind":"member-remove","nodeId":"${node(1)}","time":7,"version":1}`);
});

it('every command with a field for NAT needs feature level 7', () => {
  const [join, acquire, bootstrap] = [joinCommand(2), acquireCommand(1), bootstrapCommand()];
  const { nodeId, name, address, port, time } = join;
  const located = [{ localAddress: toIp('192.168.1.50') }, { behindNat: true as const }].flatMap(
    (field): Command[] => [
      { ...join, ...field },
      { kind: 'member-update', nodeId, name, address, port, time, ...field },
      { ...bootstrap, member: { ...bootstrap.member, ...field } },
    ],
  );
  const leased = [{ behindNat: true as const }, { noRelay: true as const }].flatMap((field): Command[] => {
    const attributes = { ...acquire.attributes, ...field };
    return [
      { ...acquire, attributes },
      { kind: 'update-attributes', nodeId, time, attributes },
    ];
  });
  for (const one of [...located, ...leased]) {
    expect(commandVersion(one)).toBe(7);
    expect(decodeCommand(encodeCommand(one))).toEqual(one);
  }
});

describe('the feature level of', () => {
  const nodeId = node(1);
  const network = { id: '0123456789', name: 'shop', range: toCidr('10.6.0.0/16'), internal: false };
  const identity = { address: toIp('10.6.1.2'), name: 'db', project: null, service: null };

  it.each<[number, NamedNetworkOptions]>([
    [8, { hostAccess: 'all' }],
    [8, { shareLabels: ['traefik'] }],
    [9, { policy: 'enforce', allowFrom: ['edge/proxy:80'] }],
    [9, { egress: 'internet', allowTo: ['192.168.1.5:25'] }],
    [10, { allowFrom: ['edge/proxy:80-90'] }],
    [10, { allowTo: ['192.168.1.5:80-90'] }],
    [10, { allowTo: ['wiki=192.168.1.5'] }],
    [10, { egress: 'audit' }],
    [10, { egressProjects: [] }],
  ])('a network is %i with %j', (level, options) => {
    expect(commandVersion({ kind: 'network-create', ...network, ...options })).toBe(level);
    expect(commandVersion({ kind: 'network-update', id: network.id, ...options })).toBe(level);
  });

  it.each([
    [9, []],
    [9, ['edge/proxy:80']],
    [10, ['edge/proxy:80-90']],
    [10, ['edge/proxy:80', 'edge/proxy:80-90']],
  ])('changed identities is %i if they allow %j', (level, entries) => {
    const identities = entries.map((entry) => ({ ...identity, allowFrom: [entry] }));
    expect(commandVersion({ kind: 'change-identities', nodeId, identities, gone: [] })).toBe(level);
  });

  it.each<[Proposal, number]>([
    [{ kind: 'member-role', nodeId, wantsVoter: true }, 1],
    [{ kind: 'raise-level', featureLevel: 10 }, 5],
    [{ kind: 'network-create', ...network }, 7],
    [{ kind: 'network-remove', id: network.id }, 7],
    [{ kind: 'set-labels', nodeId, groups: [] }, 8],
    [{ kind: 'member-drain', nodeId, drained: true }, 9],
    [{ kind: 'set-publications', nodeId, publications: [] }, 10],
    [{ kind: 'token-create', token: grant('t2') }, 1],
    [{ kind: 'token-create', token: grant('t2', { ephemeral: true }) }, 11],
    [{ kind: 'ephemeral-update', leaderTime: 1, hosts: [] }, 11],
  ])('%j is %i', (proposal, level) => {
    expect(commandVersion(proposal)).toBe(level);
  });
});

describe('command decoding fails fatally on', () => {
  it.each<[string, Uint8Array]>([
    ['an unknown version', changed((json) => ({ ...json, version: 2 }))],
    ['version 4, which no command has', changed((json) => ({ ...json, version: 4 }))],
    ['an unknown kind', changed((json) => ({ ...json, kind: 'merge' }))],
    ['an extra field', changed((json) => ({ ...json, colour: 'red' }))],
    ['a missing field', changed(({ previous: _, ...rest }) => rest)],
    ['a missing timestamp', changed((json) => ({ ...json, time: -1 }))],
    [
      'an oversized list',
      changed((json) => ({ ...json, previous: Array.from({ length: 9 }, () => '10.5.1.0/24') })),
    ],
    ['a CIDR that is not canonical', changed((json) => ({ ...json, previous: ['10.5.1.1/24'] }))],
    ['a JSON array', changed((json) => [json])],
    ['bytes', Uint8Array.of(0, 1, 2)],
    ['nothing', new Uint8Array()],
    ['an oversized payload', new Uint8Array((1 << 20) + 1)],
  ])('%s', (_, bytes) => {
    expect(() => decodeCommand(bytes)).toThrow(UnknownCommandError);
    expect(() => decodeCommand(bytes)).toThrow(
      /^The Raft log contains a command that this version .* upgrade this host\.$/,
    );
  });
  it('a configuration that is not normalised', () => {
    const bytes = new TextDecoder().decode(encodeCommand(bootstrapCommand()));
    for (const bad of [
      bytes.replace('"SubnetLen":24,', ''),
      bytes.replace('"SubnetLen":24', '"SubnetLen":32'),
      bytes.replace('"Network":"10.5.0.0/16"', '"Network":"10.5.0.1/16"'),
      bytes.replace('"SubnetLen"', '"subnetLen"'),
    ])
      expect(() => decodeCommand(new TextEncoder().encode(bad))).toThrow(UnknownCommandError);
  });
});

it('encoding rejects a command that the log cannot store', () => {
  const huge = acquireCommand(1, { requestId: 'x'.repeat(1 << 20) });
  expect(() => encodeCommand(huge)).toThrow(RangeError);
});
