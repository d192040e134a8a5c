import { expect, test } from 'vitest';
import { toleranceNote } from '../../../src/cli/text/tolerance-text.ts';
import { buildStatus } from '../../../src/diagnose/status/health.ts';
import { healthy } from '../../support/samples/status.ts';

test('the status document has the documented fields and values', () => {
  expect(buildStatus(healthy)).toEqual({
    version: '1.0.0',
    health: 'healthy',
    encryption: null,
    ready: true,
    problems: [],
    cluster: { id: 'c1' },
    node: { id: 'a'.repeat(32), name: 'host-a', publicIp: '10.0.0.11', publicIpv6: null, iface: 'eth0' },
    raft: {
      role: 'leader',
      term: 4,
      commitIndex: 815,
      appliedIndex: 815,
      leader: { id: 'a'.repeat(32), name: 'host-a' },
      voters: 3,
      learners: 1,
      failureTolerance: 1,
    },
    lease: { subnet: '10.5.42.0/24', ipv6Subnet: null, mtu: 1500, expiresAt: '2026-11-23T10:00:00.000Z' },
    routes: { desired: 1, installed: 1, missing: 0, repaired: 0, foreign: 0 },
    peers: [
      {
        id: 'b'.repeat(32),
        name: 'host-b',
        publicIp: '10.0.0.12',
        subnet: '10.5.23.0/24',
        path: 'direct',
        since: '2026-11-22T10:00:00.000Z',
        rttMs: 0.31,
        loss: 0,
        mtu: 1500,
        reason: null,
      },
    ],
  });
});

test('unknown values in the status document are null', () => {
  const { raft, lease, cluster } = buildStatus({ ...healthy, raft: null, lease: null, clusterId: null });
  expect(new Set(Object.values(raft))).toEqual(new Set([null]));
  expect({ lease, cluster }).toEqual({ lease: null, cluster: { id: null } });
});

test('a promotion is named as the reason why no voter may fail, in place of missing connections', () => {
  const voting = { failureTolerance: 0, disconnected: [], blocked: [] };
  const noteFor = (more: object) =>
    toleranceNote(buildStatus({ ...healthy, voting: { ...voting, ...more } }).raft);
  expect(noteFor({ limitedByChange: true })).toContain('a majority of the former voters');
  expect(noteFor({})).toContain('before all voters are connected');
});

test('hosts that cannot vote are listed, and are a problem only if they vote or are meant to', () => {
  const host = (name: string, role: 'voter' | 'requested' | 'learner') =>
    ({ id: name, name, address: '192.0.2.7', port: 6473, role, from: ['a'] }) as const;
  const blocked = [host('c', 'voter'), host('e', 'requested'), host('f', 'learner')];
  const voting = {
    failureTolerance: 0,
    disconnected: [
      ['a', 'b'],
      ['b', 'c'],
    ],
    blocked,
  };
  const { raft, problems } = buildStatus({ ...healthy, voting });
  expect(raft).toMatchObject({ failureTolerance: 0, ineligible: [{ name: 'e' }, { name: 'f' }] });
  expect(problems.map(({ code }) => code)).toEqual([
    'voter-accepts-nobody',
    'voters-disconnected',
    'promotion-blocked',
  ]);
});
