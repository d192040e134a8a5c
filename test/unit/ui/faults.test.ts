/** The problems that all hosts report, reduced to one fault for each cause. */
import { expect, test } from 'vitest';
import { problem } from '../../../src/api/problems/catalogue.ts';
import type { Problem } from '../../../src/api/status.ts';
import { findFaults } from '../../../src/ui/faults.ts';

const dead = (name: string): Problem =>
  problem('peer-down', { name, fault: { kind: 'host-down', host: name, address: null } });
const unexamined = (name: string): Problem =>
  problem('peer-down', { name, fault: { kind: 'unexamined', host: name, reason: null } });
const blocked = (host: string, peer: string): Problem =>
  problem('peer-down', {
    name: peer,
    fault: {
      kind: 'tunnel-blocked',
      host,
      peer,
      only: null,
      tunnel: { name: 'VXLAN', port: 8472 },
      nat: [],
      suspect: null,
    },
  });
const voterMissing = (name: string): Problem =>
  problem('voter-missing', { voters: 3, missing: [name], areHostsUp: true });
const faultsOf = (reports: Readonly<Record<string, readonly Problem[] | null>>) =>
  findFaults(Object.entries(reports).map(([name, problems]) => ({ name, problems })));

test('a dead host is one fault in its most exact wording, whatever each host has noticed so far', () => {
  expect(faultsOf({ a: [unexamined('c')], b: [dead('c')], c: null, d: [voterMissing('c')] })).toMatchObject([
    { text: dead('c').text, impact: { kind: 'down', hosts: ['c'] } },
  ]);
});

test('a closed tunnel port is one fault of the host that all broken paths share, beside a dead host', () => {
  const faults = faultsOf({
    a: [blocked('a', 'd'), dead('c')],
    b: [blocked('b', 'd'), dead('c')],
    c: null,
    d: [blocked('d', 'a'), blocked('d', 'b'), dead('c')],
  });
  expect(faults.map(({ impact }) => impact)).toEqual([
    { kind: 'down', hosts: ['c'] },
    { kind: 'paths', host: 'd', peers: ['a', 'b'] },
  ]);
});

test('broken paths without a common host are separate faults', () => {
  expect(faultsOf({ a: [blocked('a', 'b')], b: [], c: [blocked('c', 'd')], d: [] })).toHaveLength(2);
});

test('many unreachable hosts are one fault', () => {
  expect(faultsOf({ a: ['b', 'c', 'd'].map(dead), b: null, c: null, d: null })).toMatchObject([
    { title: '3 hosts are unreachable' },
  ]);
});

test('a stopped agent is one fault that affects no container, also if no host reports it', () => {
  for (const problems of [[voterMissing('c')], []])
    expect(faultsOf({ a: problems, b: problems, c: null })).toMatchObject([
      { hosts: ['c'], impact: { kind: 'none' } },
    ]);
});

test("an error in a host's data plane may affect the containers of that host", () => {
  const missing = problem('route-missing', { count: 1, desired: 2, destinations: [] });
  expect(faultsOf({ a: [missing], b: [] })).toMatchObject([{ impact: { kind: 'local', hosts: ['a'] } }]);
});

test('a dead host has no second fault for what was wrong with it before, but a lost quorum is one', () => {
  const earlier = problem('agent-down', { name: 'c', ip: '192.0.2.7', port: 6473 });
  const noQuorum = problem('no-quorum', { voters: 1, missing: ['c'] });
  const faults = faultsOf({ a: [dead('c'), noQuorum], b: [earlier], c: null });
  expect(faults.map(({ code }) => code)).toEqual(['peer-down', 'no-quorum']);
});

function diverged(hosts: string, ...more: readonly string[]): Problem {
  const text = [`${hosts} have committed different changes, as after a snapshot.`, ...more].join(' ');
  const traits = {
    hosts: hosts.split(' and ').sort(),
    isCompared: text.includes('Recovering on'),
    isHalted: text.includes('applies no more changes'),
  };
  return Object({ code: 'history-diverged', severity: 'error', text, fix: 'Choose one.', traits });
}

test('a divergence is one fault of both hosts, with the best account and with what each says of itself', () => {
  const [losses, halted] = [
    'Recovering on a loses shop.',
    'b.lan keeps its routes, but applies no more changes.',
  ];
  for (const order of ['a and b.lan', 'b.lan and a'])
    expect(
      faultsOf({ a: [diverged('a and b.lan', losses)], 'b.lan': [diverged(order, halted)] }),
    ).toMatchObject([{ text: diverged('a and b.lan', losses, halted).text, hosts: ['a', 'b.lan'] }]);
});

test('the divergences of different pairs of hosts are separate faults', () => {
  const [ab, ac] = [diverged('a and b'), diverged('a and c')];
  expect(faultsOf({ a: [ab, ac], b: [ab], c: [ac] })).toMatchObject([
    { text: ab.text, hosts: ['a', 'b'] },
    { text: ac.text, hosts: ['a', 'c'] },
  ]);
});

test('a host that reaches nobody has one fault, which blames neither the other hosts nor their quorum', () => {
  const cutOff = { host: 'a', peers: 2 };
  const problems = [
    problem('no-quorum', { voters: 3, missing: ['b', 'c'] }),
    ...['b', 'c'].map((name) =>
      problem('peer-down', { name, fault: { kind: 'host-down', host: name, address: null }, cutOff }),
    ),
  ];
  expect(faultsOf({ a: problems, b: null, c: null })).toMatchObject([
    { title: 'This host, a, reaches no other host', hosts: ['a'] },
  ]);
});

test('an election without a missing voter is a fault of the hosts that report it', () => {
  const problems = [problem('no-quorum', { voters: 3, missing: [] })];
  expect(faultsOf({ a: problems, b: problems })).toMatchObject([{ hosts: ['a', 'b'] }]);
});
