import { expect, test } from 'vitest';
import { describeContainers, forLearners } from '../../../../src/agent/extras/applications/container-list.ts';
import { parseContainer, parseInspection } from '../../../../src/runtime/containers/containers.ts';
import { worthInspecting } from '../../../../src/runtime/containers/worth-inspecting.ts';

const exited = (Id: string, code: number) =>
  parseContainer({ Id, State: 'exited', Status: `Exited (${code}) 1 hour ago` });
const inspected = (Status: string, error: string) =>
  parseInspection(exited('db', 128), { State: { Status, Error: error } });

test('a long start error keeps its cause, and loses control characters', () => {
  const { summary } = inspected('exited', `${'x'.repeat(9_000)}\x1b[2J\n: no such file`);
  expect(summary?.startError).toMatch(/^\.\.\.x\P{Cc}+: no such file$/u);
  expect(summary?.startError).toHaveLength(500);
});

test('a running container has no start error', () => {
  expect(inspected('running', 'of an earlier start').summary).not.toHaveProperty('startError');
});

test('a learner does not get the start error, which may name paths and ports', () => {
  const containers = [inspected('exited', '/srv/private is missing')];
  const described = describeContainers({ containers, networks: [], subnets: [], named: [], hasDns: true });
  const networks = [{ name: 'tsflannel', kind: 'shared', addresses: [], names: [] }] as const;

  expect(described).toMatchObject([{ startError: '/srv/private is missing' }]);
  expect(
    forLearners(described.map((each) => ({ ...each, networks }))).map(({ startError }) => startError),
  ).toEqual([undefined]);
});

test('of 1,000 failed jobs only a few are inspected, and an older container that could not start is among them', () => {
  const jobs = Array.from({ length: 1_000 }, (_, index) => exited(`job-${index}`, 1));
  const wanted = worthInspecting([exited('done', 0), ...jobs, exited('db', 128)], []);
  expect([wanted.size, wanted.has('db'), wanted.has('done')]).toEqual([64, true, false]);
});
