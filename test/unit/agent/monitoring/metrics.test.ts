/** The text of `/metrics`, and that the docs, the dashboard and the alert rules use only metrics that exist. */
import { readFileSync, writeFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { describe, expect, test } from 'vitest';
import { DurationHistogram } from '../../../../raft/runtime/counters.ts';
import { METRICS, type MetricDefinition } from '../../../../src/agent/monitoring/metric-definitions.ts';
import { type MetricInputs, metricsText } from '../../../../src/agent/monitoring/metrics.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { readExposition } from '../../../support/exposition.ts';
import { downPeer, healthy, peer, relayedPeer } from '../../../support/samples/status.ts';

const root = fileURLToPath(new URL('../../../../', import.meta.url));
const definitions: readonly MetricDefinition[] = Object.values(METRICS);

function histogram(...ms: readonly number[]): DurationHistogram {
  const made = new DurationHistogram();
  for (const one of ms) made.observeMs(one);
  return made;
}

const facts: MetricInputs = {
  agent: healthy,
  raft: {
    lastIndex: 816,
    leaderChanges: 2,
    proposals: 9,
    commits: histogram(0.4, 3, 10_000),
    writes: histogram(1),
    snapshotsMade: 1,
    snapshotsInstalled: 0,
    traffic: {
      datagram: { sentBytes: 10, receivedBytes: 20 },
      stream: { sentBytes: 30, receivedBytes: 40 },
    },
    lag: [{ node: { id: 'b'.repeat(32), name: 'host-b' }, entries: 3 }],
  },
  cluster: {
    members: 4,
    leases: { active: 3, absent: 1, draining: 0 },
    free: [{ family: 'ipv4', subnets: 252 }],
  },
  backupAgeSeconds: 60,
  dockerHasSubnet: true,
  disk: { freeBytes: 1e9, sizeBytes: 2e9 },
  certificate: { expiresAtSeconds: 1.8e9, overdueSeconds: 0 },
  pathSwitches: 5,
  probes: { direct: { sent: 7, answered: 6 }, vxlan: { sent: 3, answered: 3 } },
  passes: { count: 12, seconds: 0.5 },
  repairs: new Map([['route-add', 2]]),
  firewall: { count: 3, seconds: 0.1, repairs: 1 },
  conntrack: { entries: 12, limit: 65_536 },
  shortcutConnections: 4,
  questions: { answered: 5, passedOn: 7 },
  process: {
    nodeVersion: 'v20.20.0',
    cpuSeconds: 1.5,
    residentBytes: 7e7,
    heapBytes: 2e7,
    openFiles: 40,
    startedAtSeconds: 1.7e9,
    busySeconds: 1,
  },
};

function sampleOf(
  text: string,
  name: string,
  labels: Readonly<Record<string, string>> = {},
): number | undefined {
  const [family] = [...readExposition(text)]
    .filter(([known]) => name.startsWith(known))
    .map(([, one]) => one);
  return family?.samples.find(
    (sample) =>
      sample.name === name && Object.entries(labels).every(([key, value]) => sample.labels[key] === value),
  )?.value;
}

describe('/metrics', () => {
  test('exposes every metric with its type, help text and labels', () => {
    const peers = [...degraded.peers, { ...relayedPeer, id: 'd'.repeat(32), drained: true, gone: true }];
    const ports = [{ port: '80/tcp', state: 'served', reason: '', fix: '', targets: [] }] as const;
    const fastPath = { fastPackets: 9, ordinaryPackets: 1, interfaces: [], skipped: [] };
    const shortcut = { running: true, reason: null };
    const found = readExposition(
      metricsText({ ...facts, agent: { ...healthy, peers, relayedBytes: 0, fastPath, shortcut, ports } }),
    );
    expect([...found.keys()].sort()).toEqual(definitions.map(({ name }) => name).sort());
    for (const { name, kind, help, labels } of definitions) {
      expect(found.get(name), name).toMatchObject({ type: kind, help });
      for (const sample of found.get(name)?.samples ?? [])
        expect([name, Object.keys(sample.labels).filter((label) => label !== 'le')]).toEqual([name, labels]);
    }
  });

  test('reports values in base units', () => {
    const text = metricsText(facts);
    expect(sampleOf(text, 'tsflannel_path_rtt_seconds')).toBeCloseTo(0.00031);
    expect(sampleOf(text, 'tsflannel_raft_commit_duration_seconds_bucket', { le: '0.0005' })).toBe(1);
    expect(sampleOf(text, 'tsflannel_raft_commit_duration_seconds_bucket', { le: '0.005' })).toBe(2);
    expect(sampleOf(text, 'tsflannel_raft_commit_duration_seconds_bucket', { le: '+Inf' })).toBe(3);
    expect(sampleOf(text, 'tsflannel_raft_commit_duration_seconds_sum')).toBeCloseTo(10.0034);
    expect(sampleOf(text, 'tsflannel_raft_peer_lag_entries', { peer: 'host-b' })).toBe(3);
    expect(sampleOf(text, 'tsflannel_subnets_free', { family: 'ipv4' })).toBe(252);
    expect(sampleOf(text, 'tsflannel_path_state', { state: 'direct' })).toBe(1);
    expect(sampleOf(text, 'tsflannel_path_state', { state: 'down' })).toBe(0);
  });

  test('counts named networks by state', () => {
    const network = {
      id: '00000000aa',
      name: 'shop',
      subnet: toCidr('10.6.0.0/16'),
      internal: false,
      slice: null,
      gateway: null,
    };
    const networks = (['ready', 'failed', 'ready'] as const).map((state) => ({ ...network, state }));
    const text = metricsText({ ...facts, agent: { ...healthy, networks } });
    const counts = ['ready', 'failed', 'pending'].map((state) =>
      sampleOf(text, 'tsflannel_networks', { state }),
    );
    expect(counts).toEqual([2, 1, 0]);
  });

  test('names the relay of a relayed path only, and counts what this host relays', () => {
    const text = metricsText({ ...facts, agent: { ...healthy, peers: [relayedPeer], relayedBytes: 1_234 } });
    expect(sampleOf(text, 'tsflannel_path_relay', { peer: 'host-b', relay: 'vps' })).toBe(1);
    expect(sampleOf(text, 'tsflannel_relayed_bytes_total')).toBe(1_234);
    expect(metricsText(facts)).not.toMatch(/relay|behind_nat/);
  });

  test('counts problems by code, and omits unknown values', () => {
    const text = metricsText({
      ...facts,
      raft: null,
      cluster: null,
      agent: { ...healthy, ...degraded, raft: null },
    });
    expect(sampleOf(text, 'tsflannel_problems', { code: 'peer-down' })).toBe(2);
    expect(sampleOf(text, 'tsflannel_problems', { code: 'raft-not-running' })).toBe(1);
    expect(sampleOf(text, 'tsflannel_raft_running')).toBe(0);
    for (const name of ['tsflannel_raft_term', 'tsflannel_members']) expect(text).not.toContain(name);
    expect(sampleOf(metricsText(facts), 'tsflannel_problems')).toBeUndefined();
  });

  test('gives two hosts with the same name separate series, and escapes any name correctly', () => {
    const name = 'a "b"\\\nc';
    const peers = [peer, { ...peer, id: 'd'.repeat(32), name }, { ...peer, id: 'e'.repeat(32), name }];
    const found = readExposition(metricsText({ ...facts, agent: { ...healthy, peers } }));
    expect(found.get('tsflannel_path_loss_ratio')?.samples.map(({ labels }) => labels['peer'])).toEqual([
      'host-b',
      name,
      name,
    ]);
  });

  test("the tests' metrics parser rejects malformed output", () => {
    const good = '# HELP up Whether it runs.\n# TYPE up gauge\nup 1\n';
    expect(readExposition(good).size).toBe(1);
    for (const [bad, why] of [
      [good.repeat(2), /twice/],
      [good.replace(' 1\n', ' one\n'), /no sample/],
      [good.replace('gauge', 'counter'), /_total/],
      [good.slice(0, -1), /does not end/],
      [`${good}other 1\n`, /another family/],
    ] as const)
      expect(() => readExposition(bad)).toThrow(why);
  });
});

const degraded = {
  peers: [downPeer, { ...downPeer, id: 'c'.repeat(32) }],
} as const;

describe('the list of metrics', () => {
  test('gives every metric a prefix, a unit and a description', () => {
    for (const { name, kind, help, labels } of definitions) {
      expect(name).toMatch(/^(tsflannel|process|nodejs)_[a-z_]+$/);
      expect([name, name.endsWith('_total')]).toEqual([name, kind === 'counter']);
      expect(name).not.toMatch(/_(ms|milliseconds|kilobytes|percent)\b/);
      expect(help).toMatch(/^[A-Z1].*\.$/);
      expect(labels).not.toContain('le');
    }
  });

  test('matches the table in docs/reference/metrics.md', () => {
    const path = `${root}docs/reference/metrics.md`;
    const rows = definitions.map(
      ({ name, kind, labels, help }) =>
        `| \`${name}\` | ${kind} | ${labels.map((label) => `\`${label}\``).join(', ')} | ${help} |\n`,
    );
    const text = readFileSync(path, 'utf8').replace(/(^\| `.*\n)+/m, rows.join(''));
    if (process.env['UPDATE_GOLDEN'] === '1') writeFileSync(path, text);
    expect(readFileSync(path, 'utf8')).toBe(text);
    expect(text).toContain(rows.join(''));
  });
});

/** The names of the metrics in a PromQL expression. */
function metricsIn(expression: string): readonly string[] {
  return [...expression.replaceAll(/\{[^}]*\}|\[[^\]]*\]|"[^"]*"/g, '').matchAll(/\b[a-z]+_[a-z_]+\b/g)]
    .map(([word]) => word)
    .filter((word) => /^(tsflannel|process|nodejs)_/.test(word));
}

function isKnown(series: string): boolean {
  const suffixes = {
    gauge: [],
    counter: [],
    summary: ['_sum', '_count'],
    histogram: ['_bucket', '_sum', '_count'],
  };
  return definitions.some(({ name, kind }) => ['', ...suffixes[kind]].some((end) => series === name + end));
}

/** Expects that a PromQL expression uses at least one metric, and only such as exist. */
function expectKnownMetrics(expression: string): void {
  const series = metricsIn(expression);
  expect(series, expression).not.toEqual([]);
  expect(
    series.filter((one) => !isKnown(one)),
    expression,
  ).toEqual([]);
}

describe('the dashboard and alert rules', () => {
  const dashboard: Dashboard = JSON.parse(readFileSync(`${root}deploy/grafana/tsflannel.json`, 'utf8'));
  const rules = readFileSync(`${root}deploy/prometheus/tsflannel.rules.yaml`, 'utf8');

  test('the dashboard queries only existing metrics', () => {
    const panels = dashboard.panels.filter(({ type }) => type !== 'row');
    const expressions = panels.flatMap(({ targets = [] }) => targets.map(({ expr }) => expr));
    expect(expressions.length).toBeGreaterThan(15);
    for (const expression of expressions.filter((each) => !/^count[^{]*\(ALERTS\{/.test(each)))
      expectKnownMetrics(expression);
  });

  test('the dashboard is valid for Grafana', () => {
    const { uid, title, schemaVersion, panels, templating } = dashboard;
    expect([uid, title]).toEqual(['tsflannel', 'tsflannel']);
    expect(schemaVersion).toBeGreaterThanOrEqual(39);
    expect(new Set(panels.map(({ id }) => id)).size).toBe(panels.length);
    expect(templating.list.map(({ name }) => name)).toContain('datasource');
    for (const { id, title: name, gridPos, type, targets = [], datasource } of panels) {
      expect([id, name, type]).toEqual([
        expect.any(Number),
        expect.any(String),
        expect.stringMatching(/^[a-z]+$/),
      ]);
      expect(gridPos.x + gridPos.w).toBeLessThanOrEqual(24);
      if (type === 'row') continue;
      expect([name, datasource?.uid]).toEqual([name, `$\{datasource}`]);
      expect([name, new Set(targets.map(({ refId }) => refId)).size]).toEqual([name, targets.length]);
    }
    const overlaps = panels.filter((a) => panels.some((b) => a.id < b.id && overlap(a.gridPos, b.gridPos)));
    expect(overlaps.map(({ title: name }) => name)).toEqual([]);
  });

  test('the alert rules query only existing metrics, and say what to do', () => {
    const alerts = rules.split(/^ +- alert: /m).slice(1);
    const records = rules.matchAll(/- record: (\S+)\n +expr: (\w+)/g);
    const recorded = new Map([...records].map(([, name, metric]) => [name, metric]));
    expect(alerts.length).toBeGreaterThan(6);
    for (const alert of alerts) {
      const expression = /^ +expr: (.+?)^ +for: /ms.exec(alert)?.[1] ?? '';
      expectKnownMetrics(
        expression.replaceAll(
          /tsflannel:\w+:held/g,
          (name) => recorded.get(name) ?? 'tsflannel_not_recorded',
        ),
      );
      expect(alert).toMatch(/^ +severity: (critical|warning)$/m);
      expect(alert).toMatch(/^ +summary: ["'].+["']$/m);
      expect(alert).toMatch(/^ +description: ["'].+["']$/m);
    }
  });
});

interface Grid {
  readonly x: number;
  readonly y: number;
  readonly w: number;
  readonly h: number;
}

interface Dashboard {
  readonly uid: string;
  readonly title: string;
  readonly schemaVersion: number;
  readonly templating: { readonly list: readonly { readonly name: string }[] };
  readonly panels: readonly {
    readonly id: number;
    readonly title: string;
    readonly type: string;
    readonly gridPos: Grid;
    readonly datasource?: { readonly uid: string };
    readonly targets?: readonly { readonly refId: string; readonly expr: string }[];
  }[];
}

function overlap(a: Grid, b: Grid): boolean {
  return a.x < b.x + b.w && b.x < a.x + a.w && a.y < b.y + b.h && b.y < a.y + a.h;
}
