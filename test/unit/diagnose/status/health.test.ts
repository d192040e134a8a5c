import { describe, expect, test } from 'vitest';
import { parseProblem } from '../../../../src/api/status.ts';
import type { AgentState } from '../../../../src/diagnose/status/agent-state.ts';
import { assess, isReached } from '../../../../src/diagnose/status/health.ts';
import { downPeer, healthy, peer, raft } from '../../../support/samples/status.ts';

function codes(facts: AgentState): readonly string[] {
  return assess(facts).problems.map((problem) => problem.code);
}

describe('health', () => {
  test('is healthy when there are no problems', () => {
    expect(assess(healthy)).toEqual({ health: 'healthy', problems: [] });
  });

  test.each<[string, AgentState, string, string]>([
    [
      'is not healthy without a leader',
      { ...healthy, raft: { ...raft, leader: null } },
      'no-quorum',
      'no-quorum',
    ],
    ['is not healthy without a running replica', { ...healthy, raft: null }, 'no-quorum', 'raft-not-running'],
    [
      'reports a missing voter',
      { ...healthy, raft: { ...raft, missingVoters: [{ id: '1', name: 'host-c' }] } },
      'degraded',
      'voter-missing',
    ],
    ['reports a missing lease', { ...healthy, lease: null, ready: false }, 'degraded', 'no-lease'],
    [
      'reports a data plane that is not programmed yet',
      { ...healthy, ready: false },
      'degraded',
      'not-ready',
    ],
    [
      'reports a missing route',
      { ...healthy, routes: { ...healthy.routes, installed: 0, missing: 1 } },
      'degraded',
      'route-missing',
    ],
    [
      'reports a route that a foreign one blocks',
      { ...healthy, routes: { ...healthy.routes, installed: 0, foreign: 1 } },
      'degraded',
      'foreign-route',
    ],
    ['reports a peer that is down', { ...healthy, peers: [downPeer] }, 'degraded', 'peer-down'],
    [
      'reports a peer that has never responded',
      { ...healthy, peers: [{ ...downPeer, path: 'unproven' }] },
      'degraded',
      'peer-down',
    ],
  ])('%s', (_, facts, health, code) => {
    expect(assess(facts).health).toBe(health);
    expect(codes(facts)).toEqual([code]);
  });

  test('is degraded by a problem of severity error, but not by a warning', () => {
    const problem = { code: 'two-clusters', text: 'T.', fix: 'F.' };
    expect(assess({ ...healthy, problems: [parseProblem({ ...problem, severity: 'error' })] }).health).toBe(
      'degraded',
    );
    expect(assess({ ...healthy, problems: [parseProblem({ ...problem, severity: 'warning' })] })).toEqual({
      health: 'healthy',
      problems: [parseProblem({ ...problem, severity: 'warning' })],
    });
  });

  test("lists a host's removal from the cluster before all other problems", () => {
    const removed = parseProblem({ code: 'removed', severity: 'error', text: 'T.', fix: 'F.' });
    const alone = { ...healthy, raft: { ...raft, leader: null }, problems: [removed] };
    expect(codes(alone)).toEqual(['removed', 'no-quorum']);
  });

  test('does not advise a host whose subnet was reassigned to wait for one', () => {
    const displaced = parseProblem({ code: 'displaced', severity: 'error', text: 'T.', fix: 'F.' });
    expect(codes({ ...healthy, lease: null, ready: false, problems: [displaced] })).toEqual(['displaced']);
  });

  test('is not degraded by a removed, unreachable host, whose subnet can be released', () => {
    const gone = { ...downPeer, removed: true } as const;
    const { health, problems } = assess({ ...healthy, peers: [gone] });
    expect([health, problems]).toMatchObject(['healthy', [{ code: 'removed-host-down' }]]);
    expect(problems[0]?.fix).toContain(`tsflannel lease rm ${peer.subnet}`);
  });

  test('names the peers and port that UDP does not reach, and stays healthy', () => {
    const udpBlocked = [
      { name: 'host-b', port: 6473 },
      { name: 'host-c', port: 6473 },
    ];
    expect(assess({ ...healthy, raft: { ...raft, udpBlocked } })).toEqual({
      health: 'healthy',
      problems: [
        {
          code: 'udp-blocked',
          severity: 'warning',
          peers: ['host-b', 'host-c'],
          traits: { udpPorts: [6473] },
          text: 'UDP port 6473 is blocked between this host and host-b, host-c, so the agents use TCP, which is slower.',
          fix: expect.stringContaining('Open UDP port 6473 on both sides'),
        },
      ],
    });
  });

  test('names the missing voters', () => {
    const missingVoters = [
      { id: '1', name: 'host-b' },
      { id: '2', name: 'host-c' },
    ];
    const { problems } = assess({ ...healthy, raft: { ...raft, leader: null, missingVoters } });
    expect(problems[0]?.text).toBe('No leader among 3 voters; missing: host-b, host-c.');
  });

  test('reports a missing route even when another route is present but overridden', () => {
    const routes = { desired: 2, installed: 1, missing: 1, repaired: 0, foreign: 1 };
    expect(codes({ ...healthy, routes })).toEqual(['foreign-route', 'route-missing']);
  });

  test('gives every problem a message and advice', () => {
    const worst = assess({
      ...healthy,
      raft: { ...raft, leader: null },
      ready: false,
      routes: { desired: 9, installed: 3, missing: 5, repaired: 0, foreign: 1 },
      peers: [downPeer],
    });
    expect(worst.problems).toHaveLength(5);
    for (const { text, fix } of worst.problems) {
      expect(text).toMatch(/^[A-Z0-9].*\.$/);
      expect(fix).toMatch(/^[A-Z].*\.$/);
    }
  });
});

describe('the conditions of --wait', () => {
  test('are all met on a healthy host', () => {
    for (const target of ['lease', 'ready', 'quorum', 'direct'] as const)
      expect(isReached(target, healthy)).toBe(true);
  });

  test('are each evaluated independently', () => {
    expect(isReached('lease', { ...healthy, lease: null })).toBe(false);
    expect(isReached('lease', { ...healthy, raft: null, ready: false })).toBe(true);
    expect(isReached('ready', { ...healthy, ready: false })).toBe(false);
    expect(isReached('ready', { ...healthy, raft: null })).toBe(true);
    expect(isReached('quorum', { ...healthy, raft: { ...raft, leader: null } })).toBe(false);
  });

  test('"direct" needs the direct path to be selected and installed for every peer that can have one', () => {
    const tunnelled = { ...peer, path: 'vxlan', directPossible: false } as const;
    expect(isReached('direct', { ...healthy, peers: [tunnelled] })).toBe(true);
    expect(isReached('direct', { ...healthy, peers: [{ ...tunnelled, directPossible: true }] })).toBe(false);
    expect(isReached('direct', { ...healthy, peers: [{ ...peer, installed: false }] })).toBe(false);
    expect(isReached('direct', { ...healthy, peers: [], ready: false })).toBe(false);
  });
});

test('a missing voter whose host still forwards is reported as a stopped agent', () => {
  const { problems } = assess({ ...healthy, raft: { ...raft, missingVoters: [peer] } });
  expect(problems).toMatchObject([
    { code: 'voter-missing', fix: expect.stringContaining('Container traffic still works') },
  ]);
});

test('a missing voter is not said to forward among so many peers that its path may be idle', () => {
  const peers = Array.from({ length: 13 }, (_, at) => ({ ...peer, id: at === 0 ? peer.id : `peer-${at}` }));
  const { problems } = assess({ ...healthy, raft: { ...raft, missingVoters: [peer] }, peers });
  expect(problems).toMatchObject([{ fix: expect.stringMatching(/^Start the agent/) }]);
});

test('a missing voter whose path has begun to lose probes is not said to forward', () => {
  const state = { ...healthy, raft: { ...raft, missingVoters: [peer] }, peers: [{ ...peer, loss: 0.02 }] };
  expect(assess(state).problems).toMatchObject([{ fix: expect.stringMatching(/^Start the agent/) }]);
});

describe('a drained voter that is off', () => {
  const missing = { ...raft, missingVoters: [{ id: downPeer.id, name: downPeer.name }] };
  const state: AgentState = { ...healthy, raft: missing, peers: [{ ...downPeer, drained: true }] };

  test('is in maintenance, and leaves this host healthy', () => {
    expect(assess(state)).toMatchObject({ health: 'healthy', problems: [{ code: 'host-in-maintenance' }] });
  });

  test('excuses no other voter', () => {
    const missingVoters = [...missing.missingVoters, { id: '9', name: 'host-z' }];
    const { problems } = assess({ ...state, raft: { ...raft, missingVoters } });
    expect(problems[0]).toMatchObject({ code: 'voter-missing', peers: ['host-z'] });
  });

  test('is named once the quorum is lost', () => {
    const { problems } = assess({ ...state, raft: { ...missing, leader: null } });
    expect(problems[0]).toMatchObject({ code: 'no-quorum', text: expect.stringContaining(downPeer.name) });
  });
});
