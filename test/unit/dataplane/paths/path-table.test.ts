import { expect, test } from 'vitest';
import type { PathTarget } from '../../../../src/dataplane/paths/path-setup.ts';
import { PathTable, type Probe } from '../../../../src/dataplane/paths/path-table.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';

const subnet = toCidr('10.5.2.0/24');

function target(via: string): PathTarget {
  return { subnet, paths: [{ kind: 'direct', possible: true, via: toIp(via), mtu: 1500 }] };
}

test('probes of peers added at different times are soon sent together, with no other wake-ups', () => {
  const table = new PathTable(() => 0.5, 0);
  /** Answers every probe at once, and returns how often the table asked to be woken. */
  const run = (fromMs: number, untilMs: number): number => {
    let wakeUps = 0;
    for (let nowMs = fromMs; nowMs < untilMs; nowMs = table.step(nowMs).wakeAtMs) {
      for (const { id } of table.step(nowMs).probes) table.answered(id, nowMs);
      wakeUps++;
    }
    return wakeUps;
  };
  const first = target('10.99.1.12');
  table.setTargets([first], new Map(), 0);
  run(0, 1_200);
  table.setTargets([first, { ...target('10.99.1.13'), subnet: toCidr('10.5.3.0/24') }], new Map(), 1_200);
  run(1_200, 10_000);
  expect(run(10_000, 20_000)).toBeLessThanOrEqual(21);
});

test('the MTU is probed again after the peer has moved to another address', () => {
  const table = new PathTable(() => 0.5, 0);
  let nowMs = 0;
  const untilLong = (): Probe => {
    for (; nowMs < 60_000; nowMs += 50)
      for (const probe of table.step(nowMs).probes) {
        if (probe.length !== null) return probe;
        table.answered(probe.id, nowMs);
      }
    throw new Error('no long probe was sent');
  };
  table.setTargets([target('10.99.1.12')], new Map(), nowMs);
  const unanswered = untilLong();
  table.setTargets([target('10.99.1.13')], new Map(), nowMs);
  expect(untilLong().id).not.toBe(unanswered.id);
});

test('a request probes 40 idle peers at once, and then leaves them idle', () => {
  const table = new PathTable(() => 0.5, 0);
  const subnets = Array.from({ length: 40 }, (_, at) => toCidr(`10.5.${at}.0/24`));
  const probedBetween = (fromMs: number, untilMs: number): number => {
    const probed = new Set<string>();
    for (let nowMs = fromMs; nowMs < untilMs; nowMs += 50)
      for (const probe of table.step(nowMs).probes) {
        table.answered(probe.id, nowMs);
        probed.add(probe.subnet);
      }
    return probed.size;
  };
  table.setTargets(
    subnets.map((each) => ({ ...target('10.99.1.12'), subnet: each })),
    new Map(),
    0,
  );
  table.setBusy(new Set(), 0);
  probedBetween(0, 30_000);

  for (const each of subnets) table.request(each, 30_000);
  expect(probedBetween(30_000, 30_050)).toBe(40);
  expect(probedBetween(30_050, 50_000)).toBe(0);
});
