import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { commandVersion } from '../../../../src/cluster/state/command.ts';
import {
  applyChanges,
  changesBetween,
  EMPTY_LIST,
  partDigests,
} from '../../../../src/cluster/state/containers/host-list.ts';
import { authorize } from '../../../../src/cluster/state/permissions.ts';
import { decodeState, encodeState, view } from '../../../../src/cluster/state/state.ts';
import {
  mappingText,
  parseMapping,
  parseMappings,
  rangesOverlap,
  singlePort,
  subtractRanges,
} from '../../../../src/config/ports.ts';
import { transitLayout } from '../../../../src/dataplane/transit/layout.ts';
import { parseContainer } from '../../../../src/runtime/containers/containers.ts';
import { node } from '../../../support/samples/cluster-state.ts';
import { catalogOf } from '../../../support/samples/shop.ts';
import { adding, clusterWith, READY } from './samples.ts';

describe('the arguments of the port commands', () => {
  test('are normalised, and count once', () => {
    const texts = ['80', '80:80/TCP', '2222:22', '1-65535/udp', '10-12:10-12'];
    expect(parseMappings(texts).map(mappingText)).toEqual([
      '80/tcp',
      '2222:22/tcp',
      '1-65535/udp',
      '10-12/tcp',
    ]);
  });

  test.each([
    '',
    '0',
    '080',
    '65536',
    '9-8',
    '80:',
    '80:0',
    '80/sctp',
    '1-3:4-6',
    '1-3:1',
    '1:1-3',
    '0.0.0.0:80:80',
    '80\n',
    '８０',
  ])('reject %j', (text) => {
    expect(parseMapping(text)).toBeUndefined();
  });

  test('subtracting ranges leaves each uncovered port once', async () => {
    const range = fc
      .tuple(fc.constantFrom('tcp', 'udp'), fc.nat(20), fc.nat(9))
      .map(([protocol, first, more]) => ({ protocol, first, last: first + more }));
    const property = fc.property(range, fc.array(range), fc.nat(30), (whole, others, number) => {
      const has = (each: typeof whole): boolean => rangesOverlap(each, singlePort(whole.protocol, number));
      expect(subtractRanges(whole, others).filter(has).length).toBe(Number(has(whole) && !others.some(has)));
    });
    await fc.assert(property, { numRuns: 2_000 });
  });
});

describe('the replicated state of forwarded ports', () => {
  test('needs level 10 and a voter, and a learner speaks only for itself', () => {
    const learner = { nodeId: node(2), role: 'learner' } as const;
    expect(commandVersion(adding('80', [1], [2]))).toBe(10);
    expect(authorize(adding('80', [2], [2]), learner)?.code).toBe('not-a-voter');
    expect(authorize({ kind: 'set-publications', nodeId: node(3), ...READY }, learner)?.code).toBe(
      'not-yours',
    );
  });

  test('is unchanged by a repeated add, and survives a snapshot', () => {
    const { log, apply } = clusterWith('80 53/udp', 'all', [2]);
    apply({ kind: 'set-publications', nodeId: node(2), ...READY });
    const before = log.state;
    apply(adding('53/udp 80', 'all', [2]));
    expect(before.publications.size).toBe(1);
    expect(decodeState(encodeState(log.state))).toEqual({ ...before, index: log.state.index });
  });

  test.each([
    ['port-overlap', adding('443 70-90', [1], [2])],
    ['port-overlap', adding('443:1 443:2', [1], [2])],
    ['port-remapped-on-target', adding('2222:22', 'all', [2])],
    ['not-a-member', adding('443', [1], [7])],
    ['too-many-ports', adding(Array.from({ length: 256 }, (_, index) => 100 + index).join(' '), [1], [2])],
  ])('refuses an add with %s', (code, proposal) => {
    expect(clusterWith('80', [1], [2]).apply(proposal)).toMatchObject({ refusal: { code } });
  });

  test('keeps only what targets say, and forgets a removed host', () => {
    const { log, apply } = clusterWith('80', [1], [2]);
    for (const host of [2, 3]) apply({ kind: 'set-publications', nodeId: node(host), ...READY });
    expect([...log.state.publications.keys()]).toEqual([node(2)]);
    apply({ kind: 'member-remove', nodeId: node(2), keepsLease: true });
    expect([log.state.publications.size, log.state.ports[0]?.to]).toEqual([0, []]);
  });

  test('gives a tunnel only to entries and targets', () => {
    const { state } = clusterWith('80', [1], [2]).log;
    expect([1, 2, 3].map((host) => transitLayout(view(state, node(host)))?.peers.length)).toEqual([
      1,
      1,
      undefined,
    ]);
  });

  test('travels in lists, whose digest leaves it out while it is empty', () => {
    const list = { ...EMPTY_LIST, ...READY };
    expect(applyChanges(EMPTY_LIST, changesBetween(EMPTY_LIST, list))).toEqual(list);
    expect(applyChanges(list, changesBetween(list, EMPTY_LIST))).toEqual(EMPTY_LIST);
    expect([EMPTY_LIST, list].map((each) => partDigests(each).length)).toEqual([4, 5]);
  });
});

test.each([
  ['0.0.0.0', 100, 'running', 'ready'],
  ['', 100, 'running', 'ready'],
  ['0.0.0.0', 99, 'running', 'partial'],
  ['127.0.0.1', 100, 'running', 'one-address'],
  ['0.0.0.0', 100, 'paused', 'stopping'],
  ['::', 100, 'running', undefined],
  ['0.0.0.0', 100, 'exited', undefined],
])('a container on %j with %i of 100 ports that is %s counts as %s', (IP, length, State, state) => {
  const Ports = Array.from({ length }, (_, index) => ({
    IP,
    Type: 'udp',
    PrivatePort: 1,
    PublicPort: 100 - index,
  }));
  const container = { ...parseContainer({ Id: 'game', State, Ports }), details: null };
  const { own } = catalogOf(clusterWith('1-100/udp', [2], [1]).log.state, [container]);
  expect(own?.publications[0]?.state).toBe(state);
});

test("an init container with its service's ports makes no host ready", () => {
  const Ports = [{ Type: 'tcp', PrivatePort: 80, PublicPort: 80 }];
  const Labels = { 'com.docker.compose.hook': 'pre_start' };
  const container = { ...parseContainer({ Id: 'step', State: 'running', Ports, Labels }), details: null };
  expect(catalogOf(clusterWith('80', [2], [1]).log.state, [container]).own?.publications).toEqual([]);
});
