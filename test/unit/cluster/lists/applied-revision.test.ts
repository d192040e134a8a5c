import { expect, test } from 'vitest';
import { AppliedRevision } from '../../../../src/cluster/lists/applied-revision.ts';
import { ListFeed } from '../../../../src/cluster/lists/list-feed.ts';
import { EMPTY_LIST } from '../../../../src/cluster/state/containers/host-list.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { node } from '../../../support/samples/cluster-state.ts';

const OWNER = node(2);
const ADDRESS = toIp('10.6.2.2');
const version = (sequence: number) => new Map([[OWNER, { run: 'run', sequence }]]);
const usesAll = (): boolean => true;

test('a page that ends before the feed does is marked, and confirms nothing', () => {
  const feed = new ListFeed(node(1), 'feed');
  for (let host = 1; host <= 600; host++)
    feed.set(node(host), { run: 'run', sequence: 1, settledAt: null, isRelayed: false, list: EMPTY_LIST });
  const request = { run: 'feed', since: 0, all: true, missing: [] };
  const first = feed.page(request);
  const second = feed.page({ ...request, since: first?.revision ?? 0 });
  expect([first?.isPartial, second?.isPartial]).toEqual([true, undefined]);

  const applied = new AppliedRevision();
  applied.notePage(version(1), null);
  applied.update(usesAll, new Map());
  expect([applied.isDue, applied.tell()]).toEqual([false, undefined]);
});

test('a list that is not in use, and an outdated address, are exceptions until they end', () => {
  const applied = new AppliedRevision();
  applied.notePage(version(1), 7);
  const steps = [
    [false, []],
    [true, [ADDRESS]],
    [true, []],
  ] as const;
  const told = steps.map(([isUsed, outdated]) => {
    applied.update(() => isUsed, new Map(outdated.length === 0 ? [] : [[OWNER, outdated]]));
    return applied.isDue && applied.tell();
  });
  expect(told).toEqual([
    { revision: 7, except: [{ nodeId: OWNER, addresses: null }] },
    { revision: 7, except: [{ nodeId: OWNER, addresses: [ADDRESS] }] },
    { revision: 7 },
  ]);
});

test('a version that only settles the last one costs no request, but one that skips a version does', () => {
  const applied = new AppliedRevision();
  const isDue = [1, 2, 4].map((sequence) => {
    applied.tell();
    applied.notePage(version(sequence), sequence);
    applied.update(usesAll, new Map());
    return applied.isDue;
  });
  expect(isDue).toEqual([true, false, true]);
});
