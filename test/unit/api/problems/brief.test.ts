/** What the text of `status` makes of a host's problems. */
import { describe, expect, test } from 'vitest';
import { problem, problemFromError } from '../../../../src/api/problems/catalogue.ts';
import type { ClosedPorts } from '../../../../src/api/problems/closed-ports.ts';
import { briefProblems, shownProblems } from '../../../../src/api/problems/explain.ts';
import type { PeerFault } from '../../../../src/api/problems/peer-fault.ts';
import type { Problem } from '../../../../src/api/status.ts';
import { missingVotersError } from '../../../../src/cluster/replica/replica-errors.ts';
import type { AgentPeerState, AgentState } from '../../../../src/diagnose/status/agent-state.ts';
import { buildStatus } from '../../../../src/diagnose/status/health.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { reworded } from '../../../support/samples/reworded.ts';
import { downPeer, healthy, peer, raft } from '../../../support/samples/status.ts';

const UFW: ClosedPorts = {
  obstacle: { kind: 'ufw', isDenied: false },
  openings: [
    {
      iface: 'eth0',
      from: toCidr('10.0.0.0/24'),
      ports: [6473, 8472].map((port) => ({ protocol: 'udp', port })),
    },
  ],
};
const CLOSED = problem('host-firewall-closed', UFW);

/** The problems that `status` shows. Every case also checks that it shows the same ones if their messages are reworded. */
function shown(state: Partial<AgentState>): readonly Problem[] {
  const status = buildStatus({ ...healthy, ...state });
  const showAs = (change: (problem: Problem) => Problem): readonly Problem[] =>
    shownProblems(briefProblems({ ...status, problems: status.problems.map(change) }));
  const outline = (problems: readonly Problem[]): unknown =>
    problems.map(({ code, severity, peers }) => ({ code, severity, peers }));

  const problems = showAs((same) => same);
  expect(outline(showAs(reworded)), 'in other words').toEqual(outline(problems));
  return problems;
}

function codes(state: Partial<AgentState>): readonly string[] {
  return shown(state).map(({ code }) => code);
}

function down(
  name: string,
  fault: PeerFault = { kind: 'host-down', host: name, address: null },
): AgentPeerState {
  return { ...downPeer, id: name, name, fault };
}

function up(name: string): AgentPeerState {
  return { ...peer, id: name, name };
}

function withoutVoters(peers: readonly AgentPeerState[], voters = 3): Partial<AgentState> {
  return { peers, raft: { ...raft, role: 'candidate', leader: null, voters, missingVoters: peers } };
}

describe('without a quorum', () => {
  test('the missing voters are one problem, and only JSON advises a recovery', () => {
    const hosts = ['b', 'c'];
    const problems = [problemFromError(missingVotersError(hosts)), problem('containers-stale', { hosts })];
    const state = { ...withoutVoters([down('b'), down('c')]), problems };

    expect(shown(state)).toMatchObject([{ code: 'no-quorum', fix: expect.not.stringContaining('recover') }]);
    const all = buildStatus({ ...healthy, ...state }).problems;
    expect(all).toHaveLength(5);
    expect(all[0]?.fix).toContain('recover');
  });

  test('names that could not be stored bring no advice to recover', () => {
    const { text: reason, fix: advice } = missingVotersError(['b', 'c']);
    const unstored = problem('names-not-shared', { cause: 'no-quorum', reason, advice });
    const overLimit = problem('names-not-shared', { cause: 'too-many-containers' });
    const state = withoutVoters([down('b'), down('c')]);

    expect(codes({ ...state, problems: [unstored] })).toEqual(['no-quorum']);
    expect(codes({ ...state, problems: [overLimit] })).toEqual(['no-quorum', 'names-not-shared']);
  });

  test.each([
    ['Start b or c.', [down('b'), down('c')], 3],
    ['Start b.', [down('b')], 1],
    ['Start 2 of b, c, d.', [down('b'), down('c'), down('d')], 3],
    ['Start the agent on c:', [down('b'), up('c')], 3],
    ['An election takes seconds', [up('b')], 3],
  ])('the step restores a majority: %s', (step, peers, voters) => {
    expect(shown(withoutVoters(peers, voters))[0]?.fix).toContain(step);
  });

  test("a fault of this host comes first, and is not said to be another host's", () => {
    const fault = { kind: 'link-down', host: 'host-a', iface: 'eth0' } as const;
    const [first] = shown(withoutVoters([down('b', fault), down('c', fault)]));
    expect(first?.text).toBe('Interface eth0 of host-a is down.');
  });

  test('a dead path is named, and stays a problem of its own unless the step heals it', () => {
    const text = expect.stringContaining('Containers cannot reach b,');
    expect(shown(withoutVoters([down('b'), down('c')]))).toMatchObject([{ text }]);
    expect(shown(withoutVoters([down('b'), up('c')]))).toMatchObject([{ text }, { code: 'peer-down' }]);
    expect(shown(withoutVoters([down('b')]))).toMatchObject([{ text }, { code: 'peer-down' }]);
  });

  test('containers are said to stay connected only if nothing speaks against it', () => {
    const stopped = withoutVoters([up('b'), up('c')]);
    const unverified = withoutVoters([up('b'), { ...up('c'), path: 'unproven' }]);
    const failing = withoutVoters([up('b'), { ...up('c'), loss: 0.02 }]);
    const problems = [problem('forwarding-off', { sysctl: 'net.ipv4.ip_forward', cutsOff: true })];

    expect(shown(failing)[0]?.text).not.toContain('stay connected');
    expect(shown(stopped)[0]?.text).toContain('stay connected');
    expect(shown(unverified)[0]?.text).not.toContain('stay connected');
    expect(shown({ ...stopped, problems })[0]?.text).not.toContain('stay connected');
  });

  test('a host without a route reports only that, and blames no other host', () => {
    const unrouted = (name: string): AgentPeerState =>
      down(name, { kind: 'no-route', host: 'host-a', peer: name, address: toIp('203.0.113.2') });
    expect(shown(withoutVoters([unrouted('b'), unrouted('c')]))).toMatchObject([
      { text: expect.stringContaining('Host host-a has no route to b, c') },
    ]);
  });

  test('closed ports come first only if the voters are not off', () => {
    const problems = [CLOSED];
    expect(codes({ ...withoutVoters([up('b'), up('c')]), problems })).toEqual([CLOSED.code, 'no-quorum']);
    expect(codes({ ...withoutVoters([down('b'), down('c')]), problems })).toEqual(['no-quorum', CLOSED.code]);
  });
});

test('closed ports stand for the paths that they cut, as an error with the commands for ufw', () => {
  const tunnel = { name: 'VXLAN', port: 8472 };
  const rule = { host: 'host-a', tunnel, rule: 'iptables -t filter -P INPUT DROP', other: peer.publicIp };
  const fault: PeerFault = { kind: 'tunnel-rule', ...rule, direction: 'in', closed: [UFW] };
  const peers = Array.from({ length: 40 }, (_, place) => down(`h${place}`, fault));
  const udpBlocked = [{ name: 'b', port: 6473 }];

  expect(shown({ peers, raft: { ...raft, udpBlocked }, problems: [CLOSED] })).toMatchObject([
    { severity: 'error', text: expect.stringMatching(/^ufw .* h4 and 35 more\.$/), fix: CLOSED.fix },
  ]);
});

test('closed ports stand for no problem of another port, or of packets from another network', () => {
  const blockedAt = (port: number): Partial<AgentState> => ({
    raft: { ...raft, udpBlocked: [{ name: 'b', port }] },
  });
  const openings = UFW.openings.map((opening) => ({ ...opening, isTransit: true as const }));
  const transit = problem('host-firewall-closed', { ...UFW, openings });

  expect(codes({ ...blockedAt(6473), problems: [CLOSED] })).toEqual([CLOSED.code]);
  expect(codes({ ...blockedAt(647), problems: [CLOSED] })).toContain('udp-blocked');
  expect(codes({ ...blockedAt(6473), problems: [transit] })).toContain('udp-blocked');
});

test("a Docker network that covers a voter's address stands for the lost connection to it", () => {
  const hosts = [{ name: 'c', ip: '172.17.0.7' }];
  const network = { network: 'legacy', bridge: 'br-1', subnet: '172.17.0.0/16', hosts };
  const covering = problem('docker-network-covers-host', network);
  const codesWith = (names: readonly string[]): readonly string[] =>
    codes({ problems: [covering, problem('voters-disconnected', { names })] });

  expect(codesWith(['a', 'c'])).toEqual([covering.code]);
  expect(codesWith(['a', 'b'])).toEqual([covering.code, 'voters-disconnected']);
});

test('unrelated problems stay, errors first', () => {
  const problems = [
    problem('containers-stale', { hosts: ['c'] }),
    problem('disk-read-only', { dataDir: '/d' }),
  ];
  expect(codes({ peers: [down('b')], problems })).toEqual([
    'peer-down',
    'disk-read-only',
    'containers-stale',
  ]);
});

test('restored voters with one recovery plan are shown once', () => {
  const step = { kind: 'recover', host: 'host-a', isLearner: false } as const;
  const restored = (name: string, other: string): Problem =>
    problem('peer-rolled-back', { name, isVoter: true, step, affected: [name, other, 'd'] });

  expect(shown({ problems: [restored('b', 'c'), restored('c', 'b')] })).toMatchObject([
    { text: expect.stringMatching(/^Host b was rolled back.* The same applies to c\.$/) },
  ]);
});
