import { expect, test } from 'vitest';
import type { PathState } from '../../../src/api/status.ts';
import { pathsWarning } from '../../../src/cli/lost-paths.ts';
import { PathComparison, type Reports } from '../../../src/cli/path-comparison.ts';
import { buildStatus } from '../../../src/diagnose/status/health.ts';
import { healthy, peer } from '../../support/samples/status.ts';

const HOSTS = ['a', 'b', 'c'];
const LOST = { pairs: [['b', 'c']], causes: [] };

/** Three hosts whose tunnels are up, apart from that between b and c, which has the state `path`. */
function reports(path: PathState, ...silent: readonly string[]): Reports {
  return HOSTS.map((name) => {
    const host = { id: name, name };
    if (silent.includes(name)) return { ...host, status: null, reason: 'silent' };
    const peers = HOSTS.filter((other) => other !== name).map((other) => ({
      ...peer,
      id: other,
      name: other,
      path: [name, other].includes('a') ? 'vxlan' : path,
    }));
    const status = { ...buildStatus(healthy), node: { ...healthy.node, ...host }, peers };
    return { ...host, status, reason: null };
  });
}

function compare(before: Reports, ...later: readonly Reports[]): PathComparison {
  const comparison = new PathComparison(before);
  for (const round of later) comparison.add(round, true);
  return comparison;
}

/** A comparison whose only later reports came right after the change. */
function early(before: Reports, after: Reports): PathComparison {
  const comparison = new PathComparison(before);
  comparison.add(after, false);
  return comparison;
}

const UP = reports('vxlan');
const BOTH_SILENT = reports('vxlan', 'b', 'c');

test.each(['down', 'unproven'] as const)(
  'a path that was last reported as %s stays lost when both hosts stop responding',
  (path) => {
    expect(compare(UP, reports(path), BOTH_SILENT).findings()).toEqual({
      unreachable: LOST,
      silentHosts: ['b', 'c'],
    });
  },
);

test("a lost path is kept when this host's agent stops responding", () => {
  expect(compare(UP, reports('down'), []).findings()).toEqual({ unreachable: LOST, silentHosts: HOSTS });
});

test('a path that has come back, or was down before, is not named', () => {
  expect(compare(UP, reports('down'), UP).findings()).toEqual({});
  expect(compare(reports('down'), reports('down')).findings()).toEqual({});
});

test('a tunnel that was only seen unverified right after the change is not called lost, and no undo is advised', () => {
  const comparison = early(UP, reports('unproven'));
  comparison.add(BOTH_SILENT, true);
  expect(comparison.findings()).toEqual({ silentHosts: ['b', 'c'] });
  expect(pathsWarning(comparison.findings(), 'rollback')).not.toContain('rollback');
});

test('a new tunnel is up if the only responding host says so', () => {
  expect(compare(UP, reports('unproven'), reports('vxlan', 'c')).findings()).toEqual({ silentHosts: ['c'] });
});

test('a path is lost if one host reported it as up before, and the other as down afterwards', () => {
  expect(compare(reports('vxlan', 'b'), reports('down', 'c')).findings()).toEqual({
    unreachable: LOST,
    silentHosts: ['c'],
  });
});

test('hosts that did not respond before the change are named only if their path is down', () => {
  expect(compare(BOTH_SILENT, reports('down')).findings()).toEqual({ silentHosts: ['b', 'c'] });
  expect(compare(BOTH_SILENT, UP).findings()).toEqual({});
});

test('a host whose release cannot report its paths is not called unresponsive', () => {
  const withOldHost = reports('vxlan', 'c').map((host) =>
    host.name === 'c' ? { ...host, reason: 'old' as const } : host,
  );
  expect(compare(withOldHost, withOldHost).findings()).toEqual({});
});

test('the wait continues for a host that has stopped responding, but not for one that did not respond before', () => {
  expect(compare(UP, BOTH_SILENT).isRestored()).toBe(false);
  expect(compare(BOTH_SILENT, BOTH_SILENT).isRestored()).toBe(true);
});

test('a tunnel that was up all along ends the wait only once earlier probes have expired', () => {
  expect(early(UP, UP).isRestored()).toBe(false);
  expect(early([], UP).isRestored()).toBe(false);
  expect(compare(UP, UP).isRestored()).toBe(true);
});

test('the warning names all 45 pairs of ten hosts', () => {
  const pairs = Array.from({ length: 45 }, (_, index) => ['a', `b${index}`]);
  expect(pathsWarning({ unreachable: { pairs, causes: [] } }, 'undo')).toContain('a and b44.');
});
