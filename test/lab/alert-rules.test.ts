/** Evaluates the shipped alert rules with promtool. Each case lists all alerts that fire in it. */
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { parse } from 'yaml';
import { entryOf, examplesOf, PROBLEM_CODES, type ProblemCode } from '../../src/api/problems/catalogue.ts';
import { ERROR_PROBLEMS } from '../../src/api/problems/errors.ts';
import { PROMETHEUS } from '../support/discovery.ts';
import { repository } from '../support/repository.ts';
import { tryRun } from './command.ts';

const RULES = join(repository, 'deploy/prometheus/tsflannel.rules.yaml');
const rules: readonly { alert: string; expr: string }[] = parse(readFileSync(RULES, 'utf8')).groups[0].rules;
const ALL_CODES: readonly string[] = [...PROBLEM_CODES, ...Object.keys(ERROR_PROBLEMS)];

/** A constant value, or a series in promtool's notation. Names lack the prefix `tsflannel_`. */
type Samples = Readonly<Record<string, number | string>>;
type Case = readonly [title: string, samples: Samples, alerts: readonly string[]];

const errors = (...codes: readonly string[]): Samples =>
  Object.fromEntries(codes.map((code) => [`problems{code="${code}",severity="error"}`, 1]));
const warning = (code: string): Samples => ({ [`problems{code="${code}",severity="warning"}`]: 1 });

const PEER = 'node="2",peer="b"';
const DOWN = `path_state{${PEER},state="down"}`;
const UNREACHABLE = { [`peer_unreachable{${PEER}}`]: 1 };
const DEAD_PATH = { [DOWN]: 1, ...UNREACHABLE, ...errors('peer-down') };
const DRAINED = { [`peer_drained{${PEER}}`]: 1 };
const NO_REPLICA = { raft_running: 0, ...errors('raft-not-running') };
const WRITES = 'raft_disk_write_duration_seconds_bucket';
const HEALTHY: Samples = {
  up: 1,
  ready: 1,
  raft_running: 1,
  raft_has_leader: 1,
  raft_missing_voters: 0,
  [DOWN]: 0,
  'routes{state="desired"}': 1,
  'routes{state="installed"}': 1,
  conntrack_entries: 1,
  conntrack_entries_limit: 100,
  subnets_free: 200,
  disk_stalled: 0,
  disk_free_bytes: 1e10,
  certificate_overdue_seconds: 0,
  docker_has_subnet: 1,
};

/** A case for each cause that the catalogue gives for a problem with an alert of its own. */
function causesOf(code: ProblemCode, samples: Samples, alert: string): readonly Case[] {
  const causes = entryOf(code).explainedBy ?? [];
  return causes.map((cause) => [`${code} by ${cause}`, { ...samples, ...errors(code, cause) }, [alert]]);
}

const CASES: readonly Case[] = [
  ...causesOf('peer-down', DEAD_PATH, 'PathDown'),
  ...causesOf('not-ready', { ready: 0 }, 'NotReady'),
  ...causesOf('forwarding-off', {}, 'PodNetworkBroken'),
  ...causesOf('route-missing', { 'routes{state="installed"}': 0 }, 'RoutesMissing'),
  ['a healthy host', {}, []],
  ['a warning', warning('unencrypted-traffic'), []],
  ['an error for one scrape', { 'problems{code="foreign-drop",severity="error"}': '_x14 1' }, []],
  ['a stopped agent', { up: 0 }, ['AgentDown']],
  ['no leader', { raft_has_leader: 0, ...errors('no-quorum') }, ['NoQuorum']],
  [
    'a voter with a full disk',
    { raft_missing_voters: 1, ...errors('voter-missing', 'peer-disk-unwritable') },
    ['VoterMissing'],
  ],
  [
    'a damaged database',
    { ...NO_REPLICA, ...errors('database-damaged', 'peer-database-damaged') },
    ['DatabaseDamaged'],
  ],
  ['a full disk', { ...NO_REPLICA, disk_free_bytes: 0, ...errors('disk-unwritable') }, ['DiskUnwritable']],
  ['a stalled disk', { ...NO_REPLICA, disk_stalled: 1, ...errors('disk-stalled') }, ['DiskStalled']],
  ['a nearly full disk', { disk_free_bytes: 2e8 }, ['DiskNearlyFull']],
  ['a slow disk', { [`${WRITES}{le="1"}`]: '0+9x99', [`${WRITES}{le="+Inf"}`]: '0+9x99' }, ['SlowDisk']],
  ['a dead path', DEAD_PATH, ['PathDown']],
  ['a path that has never replied', { ...DEAD_PATH, [DOWN]: 0 }, ['PathDown']],
  ['a learner that is cut off', { ...DEAD_PATH, ...errors('no-quorum') }, ['PathDown']],
  ['a peer that cannot be probed', { [`path_state{${PEER},state="unproven"}`]: 1 }, []],
  ['a drained peer that is off', { [DOWN]: 1, ...UNREACHABLE, ...DRAINED }, []],
  ['an ephemeral peer that is gone', { ...UNREACHABLE, [`peer_gone{${PEER}}`]: 1 }, []],
  ['a dead path and another fault', { ...DEAD_PATH, ...errors('foreign-drop') }, ['PathDown', 'Degraded']],
  ['two errors of one firewall', errors('foreign-drop', 'forwarding-blocked'), ['Degraded']],
  ['stale containers', warning('containers-stale'), ['ContainersStale']],
  ['constant repairs', { reconciler_repairs_total: '0+50x99' }, ['Contested']],
  [
    'a full conntrack table',
    { conntrack_entries: 100, ...errors('conntrack-full') },
    ['ConntrackNearlyFull'],
  ],
  ['no descriptor store', warning('descriptor-store-refused'), ['DescriptorStoreRefused']],
  ['few subnets', { subnets_free: 4 }, ['SubnetsRunOut']],
  [
    'Docker without the subnet',
    { docker_has_subnet: 0, ...warning('docker0-outside-lease') },
    ['DockerWithoutSubnet'],
  ],
  [
    'the same under an older agent',
    { docker_has_subnet: '_', ...warning('docker0-outside-lease') },
    ['DockerWithoutSubnet'],
  ],
  ['a container on docker0 beside the subnet', warning('docker0-outside-lease'), []],
  ['no API server', errors('kube-api-failed'), ['KubernetesApiFailing']],
  ['no CNI plugin', errors('cni-plugin-missing'), ['PodNetworkBroken']],
];
const SLOW_CASES: readonly Case[] = [
  ['a forgotten drain', DRAINED, ['StillDrained']],
  ['an overdue certificate', { certificate_overdue_seconds: 60 }, ['CertificateOverdue']],
];

/** Each case is a job of its own. */
function seriesOf([job, samples]: Case): readonly object[] {
  return Object.entries({ ...HEALTHY, ...samples }).map(([series, value]) => {
    const [name, labels = '}'] = series.split('{');
    return {
      series: `${name === 'up' ? name : `tsflannel_${name}`}{job="tsflannel: ${job}",instance="${job}",${labels}`,
      values: typeof value === 'number' ? `${value}+0x14` : value,
    };
  });
}

/** Evaluates the rules fifteen times, `interval` apart. */
async function expectPromtool(cases: readonly Case[], interval: string, checks: object): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), 'tsflannel-alerts-'));
  onTestFinished(() => rmSync(directory, { recursive: true }));
  const file = join(directory, 'tests.json');
  const tests = [{ interval, input_series: cases.flatMap(seriesOf), ...checks }];
  writeFileSync(file, JSON.stringify({ rule_files: [RULES], evaluation_interval: interval, tests }));

  const { code, stdout, stderr } = await tryRun([
    join(dirname(PROMETHEUS), 'promtool'),
    'test',
    'rules',
    file,
  ]);
  expect(code, stdout + stderr).toBe(0);
}

/** Some alerts have only one of the two labels. */
function firingIn(title: string): string {
  return `ALERTS{alertstate="firing",job="tsflannel: ${title}"} or ALERTS{alertstate="firing",instance="${title}"}`;
}

test.each([
  ['14m', '1m', CASES],
  ['14h', '1h', SLOW_CASES],
])('after %s, each fault fires its own alert and no other', async (time, interval, cases) => {
  const checks = cases.map(([title, , alerts]) => ({
    expr: `count by (alertname) (${firingIn(title)})`,
    eval_time: time,
    exp_samples: alerts.map((name) => ({ labels: `{alertname="Tsflannel${name}"}`, value: 1 })),
  }));
  await expectPromtool(cases, interval, { promql_expr_test: checks });
});

test('every error fires exactly one alert, also an error of a later version', async () => {
  const known = PROBLEM_CODES.filter((code) => examplesOf(code).some(({ severity }) => severity === 'error'));
  const codes = [...new Set([...known, ...Object.keys(ERROR_PROBLEMS), 'from-the-future'])];
  const checks = codes.map((code) => ({
    expr: `count(${firingIn(code)})`,
    eval_time: '14m',
    exp_samples: [{ labels: '{}', value: 1 }],
  }));
  await expectPromtool(
    codes.map((code) => [code, errors(code), []]),
    '1m',
    { promql_expr_test: checks },
  );
});

test('the alert of a degraded host names its errors', async () => {
  const alert = {
    exp_labels: { job: 'tsflannel: a', instance: 'a', severity: 'critical' },
    exp_annotations: {
      summary: 'a is degraded: bridge-broken foreign-drop.',
      description: 'Run "tsflannel status" on that host for the cause and the fix.',
    },
  };
  await expectPromtool([['a', errors('foreign-drop', 'bridge-broken'), []]], '1m', {
    alert_rule_test: [{ eval_time: '5m', alertname: 'TsflannelDegraded', exp_alerts: [alert] }],
  });
});

test('every rule has a case, and a row in the reference', () => {
  const names = new Set(rules.map(({ alert }) => alert));
  const tested = [...CASES, ...SLOW_CASES].flatMap(([, , alerts]) =>
    alerts.map((name) => `Tsflannel${name}`),
  );
  const reference = readFileSync(join(repository, 'docs/reference/metrics.md'), 'utf8');
  expect(new Set(tested)).toEqual(names);
  expect(new Set(reference.match(/(?<=^\| `)Tsflannel\w+/gm))).toEqual(names);
});

test('the rules name only codes of the catalogue', () => {
  const patterns = rules.flatMap(({ expr }) => expr.match(/(?<=code=~?")[^"]+/g) ?? []);
  const codes = patterns.flatMap((pattern) => pattern.split('|'));
  expect(codes).toContain('peer-down');
  expect(codes.filter((code) => !ALL_CODES.includes(code))).toEqual([]);
});
