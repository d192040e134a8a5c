/** Evaluates the shipped alert rules and the dashboard's queries with promtool. Each case lists all alerts that fire in it. */
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { describe, expect, onTestFinished, test } from 'vitest';
import { parse } from 'yaml';
import { entryOf, examplesOf, PROBLEM_CODES, type ProblemCode } from '../../src/api/problems/catalogue.ts';
import { ERROR_PROBLEMS } from '../../src/api/problems/errors.ts';
import { tryRun } from '../support/command.ts';
import { PROMETHEUS } from '../support/docker/discovery.ts';
import { repository } from '../support/repository.ts';

const RULES = join(repository, 'deploy/prometheus/tsflannel.rules.yaml');
const rules: readonly { alert?: string; expr: string }[] = parse(readFileSync(RULES, 'utf8')).groups[0].rules;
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
  ['a container on docker0 beside the subnet', warning('docker0-outside-lease'), []],
  ...['names-unavailable', 'docker-unreadable', 'port-not-served', 'backup-failed'].map(
    (code): Case => [code, warning(code), ['FeatureUnavailable']],
  ),
  ['a frozen Docker on a drained host', { 'drained{node="1"}': 1, ...warning('docker-unreadable') }, []],
  [
    'no backup on a full disk',
    { ...errors('disk-unwritable'), ...warning('backup-failed') },
    ['DiskUnwritable'],
  ],
  ['no API server', errors('kube-api-failed'), ['KubernetesApiFailing']],
  ['no CNI plugin', errors('cni-plugin-missing'), ['PodNetworkBroken']],
];
const SLOW_CASES: readonly Case[] = [
  ['a forgotten drain', DRAINED, ['StillDrained']],
  ['an overdue certificate', { certificate_overdue_seconds: 60 }, ['CertificateOverdue']],
];

/** Has a digit for each scrape, which is 0 if it fails. A failed scrape ends all other series. */
function scraped(pattern: string, samples: Samples = {}): Samples {
  const series = Object.entries({ ...HEALTHY, ...samples }).map(([name, value]) => {
    const values = [...pattern].map((up) => (up === '1' ? value : 'stale'));
    return [name, typeof value === 'number' ? values.join(' ') : value];
  });
  return { ...Object.fromEntries(series), up: [...pattern].join(' ') };
}

/** Fifteen minutes with a scrape every fifteen seconds. The host is up apart from this pattern, which starts after five. */
const outage = (pattern: string, samples: Samples = {}): Samples =>
  scraped(`${'1'.repeat(20)}${pattern}`.padEnd(61, '1'), samples);
const OWN_DRAIN = { 'drained{node="1"}': 0, 'peer_drained{node="1",peer="a"}': '1+0x60' };
const STALE_CONTAINERS = 'problems{code="containers-stale",severity="warning"}';

/** Each case lists the alerts that fire at any time. */
const OUTAGES: readonly Case[] = [
  ['down for half of each minute', outage('0011'.repeat(10)), ['AgentFlapping']],
  ['up for one scrape in two minutes', outage('00000001'.repeat(5)), ['AgentFlapping']],
  ['restarts between scrapes', outage('', { process_start_time_seconds: '0+15x60' }), ['AgentFlapping']],
  ['down for ten minutes', outage('0'.repeat(40)), ['AgentDown']],
  ['one restart', outage('0', { process_start_time_seconds: '0x20 300x40' }), []],
  ['a reboot of 105 seconds', outage('0000000'), []],
  ['three short restarts', outage('011101110'), []],
  ['three restarts of a new host', scraped('101010'.padEnd(61, '1')), []],
  ['a drained host that keeps rebooting', outage('0011'.repeat(10), OWN_DRAIN), []],
  ['a drained host that is off', outage('0'.repeat(40), OWN_DRAIN), []],
  ['a problem of 45 seconds', outage('', { [STALE_CONTAINERS]: '_x17 1 1 1 stale' }), []],
  [
    'a problem in the last scrape before a reboot',
    outage('0000000', { [STALE_CONTAINERS]: '_x19 1 stale' }),
    [],
  ],
  ['a problem of 30 seconds before a restart', outage('0000', { [STALE_CONTAINERS]: '_x18 1 1 stale' }), []],
  [
    'an error through a restart of 30 seconds',
    scraped('111111111111111100'.repeat(4), errors('foreign-drop')),
    ['Degraded'],
  ],
];

/** Each case is a job of its own. */
function seriesOf([job, samples]: Case): readonly object[] {
  return Object.entries({ ...HEALTHY, ...samples }).map(([series, value]) => {
    const [name = '', labels = '}'] = series.split('{');
    return {
      series: `${/^(up$|process_)/.test(name) ? name : `tsflannel_${name}`}{job="tsflannel: ${job}",instance="${job}",${labels}`,
      values: typeof value === 'number' ? `${value}+0x14` : value,
    };
  });
}

/** Scrapes and evaluations are `interval` apart. A constant lasts for fifteen of them. */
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

function alertSamples(alerts: readonly string[]): readonly object[] {
  return alerts.map((name) => ({ labels: `{alertname="Tsflannel${name}"}`, value: 1 }));
}

function firesAt(time: string, [title, , alerts]: Case): object {
  return {
    expr: `count by (alertname) (${firingIn(title)})`,
    eval_time: time,
    exp_samples: alertSamples(alerts),
  };
}

test.each([
  ['14m', '1m', CASES],
  ['14h', '1h', SLOW_CASES],
])('after %s, each fault fires its own alert and no other', async (time, interval, cases) => {
  await expectPromtool(cases, interval, { promql_expr_test: cases.map((each) => firesAt(time, each)) });
});

test('a failed scrape every four minutes resets no alert', async () => {
  const cases = CASES.filter(([, { up }]) => up === undefined).map(
    ([title, samples, alerts]): Case => [title, scraped('110111011101110', samples), alerts],
  );
  await expectPromtool(cases, '1m', { promql_expr_test: cases.map((each) => firesAt('14m', each)) });
});

test('outages of an agent fire an alert, but not single restarts or drained hosts', async () => {
  const checks = OUTAGES.map(([title, , alerts]) => ({
    expr: `group by (alertname) (last_over_time(ALERTS{alertstate="firing",instance="${title}"}[15m]))`,
    eval_time: '15m',
    exp_samples: alertSamples(alerts),
  }));
  await expectPromtool(OUTAGES, '15s', { promql_expr_test: checks });
});

test('an agent that is down at every other scrape of one a minute fires an alert', async () => {
  const flapping: Case = ['a', scraped('101010101010101'), ['AgentFlapping']];
  await expectPromtool([flapping], '1m', { promql_expr_test: [firesAt('14m', flapping)] });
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
  const names = new Set(rules.flatMap(({ alert }) => alert ?? []));
  const tested = [...CASES, ...SLOW_CASES, ...OUTAGES].flatMap(([, , alerts]) =>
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

interface Panel {
  readonly title: string;
  readonly type: string;
  readonly targets?: readonly { readonly expr: string }[];
  readonly fieldConfig?: {
    readonly defaults: {
      readonly thresholds?: { readonly steps: readonly { color: string; value: number | null }[] };
    };
  };
}

describe('the dashboard', () => {
  const panels: readonly Panel[] = JSON.parse(
    readFileSync(join(repository, 'deploy/grafana/tsflannel.json'), 'utf8'),
  ).panels;

  /** A panel, the case that it shows, and its number and colour then. */
  const READINGS: readonly (readonly [panel: string, samples: Samples, value: number, colour: string])[] = [
    ['Agents down', {}, 0, 'green'],
    ['Agents down', { up: 0 }, 1, 'red'],
    ['Agents down', { up: 0, ...OWN_DRAIN }, 0, 'green'],
    ['Firing alerts', {}, 0, 'green'],
    ['Firing alerts', { raft_has_leader: 0, ready: 0 }, 2, 'red'],
    ['Problems: errors', warning('backup-failed'), 0, 'green'],
    ['Problems: errors', errors('foreign-drop'), 1, 'red'],
    ['Problems: warnings', {}, 0, 'green'],
    ['Problems: warnings', warning('backup-failed'), 1, 'yellow'],
    ['Hosts ready', {}, 1, 'text'],
    ['Hosts ready', { ready: 0 }, 0, 'red'],
    ['Hosts not ready', {}, 0, 'green'],
    ['Hosts not ready', { ready: 0 }, 1, 'red'],
    ['Without a leader', {}, 0, 'green'],
    ['Without a leader', { raft_has_leader: 0 }, 1, 'red'],
    ['Paths down', { ...DEAD_PATH, ...DRAINED }, 0, 'green'],
    ['Paths down', DEAD_PATH, 1, 'red'],
    ['Paths down', UNREACHABLE, 1, 'red'],
    ['Free subnets', { subnets_free: 252 }, 252, 'green'],
    ['Free subnets', { subnets_free: 4 }, 4, 'orange'],
    ['Free subnets', { subnets_free: 0 }, 0, 'red'],
  ];

  const panelOf = (title: string): Panel | undefined => panels.find((panel) => panel.title === title);
  const queryFor = (expr: string, job: string): string =>
    expr.replaceAll('$job', `tsflannel: ${job}`).replaceAll('$instance', job);

  test('has valid queries, and its numbers follow the faults', async () => {
    const readings = READINGS.map(([title, , value], index) => ({
      expr: queryFor(panelOf(title)?.targets?.[0]?.expr ?? '', `${index}`),
      eval_time: '14m',
      exp_samples: [{ labels: '{}', value }],
    }));
    const graphs = panels
      .flatMap(({ type, targets = [] }) => (type === 'timeseries' ? targets : []))
      .map(({ expr }) => ({ expr: queryFor(expr, 'absent'), eval_time: '14m', exp_samples: [] }));
    const cases = READINGS.map(([, samples], index): Case => [`${index}`, samples, []]);
    await expectPromtool(cases, '1m', { promql_expr_test: [...readings, ...graphs] });
  });

  // Grafana takes the last step that the value has reached. Without steps, it shows green below 80 and red from there.
  test('colours every number by whether it is good or bad', () => {
    for (const [title, , value, colour] of READINGS) {
      const steps = panelOf(title)?.fieldConfig?.defaults.thresholds?.steps;
      const reached = steps?.findLast((step) => step.value === null || value >= step.value);
      expect([title, value, reached?.color]).toEqual([title, value, colour]);
    }
    const numbers = panels.filter(({ type }) => type === 'stat').map(({ title }) => title);
    expect(new Set(READINGS.map(([title]) => title))).toEqual(new Set(numbers));
  });
});
