/**
 * Measures the programming of ten thousand routes into an empty table, in turns by `ip -batch`, by our netlink messages
 * alone, and by a whole pass of the reconciler. Also measures a resync that finds all routes right.
 */
import { execFileSync } from 'node:child_process';
import { Reconciler } from '../../src/dataplane/kernel/reconciler.ts';
import { toCidr } from '../../src/lib/net/cidr.ts';
import { toIp } from '../../src/lib/net/ip.ts';
import { NOTHING_DESIRED, type Route } from '../../src/linux/desired-state.ts';
import type { Op } from '../../src/linux/kernel.ts';
import { NetlinkKernel } from '../../src/linux/netlink/routing/kernel.ts';
import { LAST_RESORT_METRIC, MAIN_TABLE, ROUTE_METRIC } from '../../src/linux/ownership.ts';
import { inNamespace } from '../support/lab/in-namespace.ts';
import { type Host, Lab } from '../support/lab/lab.ts';
import { round, type Summary, summary } from './statistics.ts';

const ROUTES = 10_000;
const NEXT_HOP = '10.99.1.12';

export interface RouteProgramming {
  readonly routes: number;
  /** The wall-clock time of `ip -batch`, including the start of the process. */
  readonly ipBatchMs: Summary | null;
  /** The time of our netlink messages alone, from the list of operations to the kernel's answers. */
  readonly applyMs: Summary | null;
  /** The apply time divided by the time of `ip -batch`, for each pair of runs; the budget is 0.5. */
  readonly applyToIpBatch: Summary | null;
  /**
   * The time of a whole pass: read the kernel, compare, plan, apply. It leaves out the later check of which routes the
   * kernel really uses, because nothing waits for that check.
   */
  readonly fromNothingMs: Summary | null;
  readonly fromNothingToIpBatch: Summary | null;
  /** The CPU time of a resync without changes, in user and kernel mode. */
  readonly resyncCpuMs: Summary | null;
  readonly resyncMs: Summary | null;
  /** The CPU time of the first resync after a change, which reads each route once more. */
  readonly resyncAfterChangeCpuMs: Summary | null;
}

export async function measureRouteProgramming(rounds: number): Promise<RouteProgramming> {
  await using lab = await Lab.createPlain();
  const host = await lab.host('a', { l2: await lab.l2('x'), address: '10.99.1.11/24' });
  const subnets = Array.from({ length: ROUTES }, (_, i) => `10.${32 + (i >> 8)}.${i & 0xff}.0/24`);
  const ip: number[] = [];
  const apply: number[] = [];
  const fromNothing: number[] = [];
  const resync: number[] = [];
  const resyncCpu: number[] = [];
  const afterChangeCpu: number[] = [];
  // The first round only warms up the code.
  for (let count = -1; count < rounds; count++) {
    const byIp = await withIp(host, subnets);
    const applied = await withKernel(host, subnets.map(route));
    const byUs = await withReconciler(host, subnets.map(route));
    if (count < 0) continue;
    ip.push(byIp);
    apply.push(applied);
    fromNothing.push(byUs.fromNothingMs);
    resync.push(byUs.resyncMs);
    resyncCpu.push(byUs.resyncCpuMs);
    afterChangeCpu.push(byUs.afterChangeCpuMs);
  }
  return {
    routes: ROUTES,
    ipBatchMs: summary(ip),
    applyMs: summary(apply),
    applyToIpBatch: summary(apply.map((ms, place) => ms / (ip[place] ?? 1))),
    fromNothingMs: summary(fromNothing),
    fromNothingToIpBatch: summary(fromNothing.map((ms, place) => ms / (ip[place] ?? 1))),
    resyncCpuMs: summary(resyncCpu),
    resyncMs: summary(resync),
    resyncAfterChangeCpuMs: summary(afterChangeCpu),
  };
}

function route(subnet: string): Route {
  return {
    ...{ table: MAIN_TABLE, dst: toCidr(subnet), type: 'unicast', via: toIp(NEXT_HOP), iface: 'eth0' },
    ...{ onlink: false, src: null, mtu: null, metric: ROUTE_METRIC },
  };
}

/** The unreachable route for the whole network, which every desired state has. */
const NETWORK: Route = {
  ...route('10.0.0.0/8'),
  ...{ type: 'unreachable', via: null, iface: null, metric: LAST_RESORT_METRIC },
};

async function withIp(host: Host, subnets: readonly string[]): Promise<number> {
  const lines = subnets.map((subnet) => `route replace ${subnet} via ${NEXT_HOP} dev eth0 metric 6473`);
  const input = `${lines.join('\n')}\n`;
  const start = performance.now();
  execFileSync('ip', ['-netns', host.netns, '-batch', '-'], { input });
  const ms = performance.now() - start;
  await host.ip('route flush metric 6473');
  return ms;
}

async function withKernel(host: Host, routes: readonly Route[]): Promise<number> {
  await using kernel = inNamespace(host.netns, () => NetlinkKernel.open());
  const start = performance.now();
  const failures = await kernel.apply(routes.map((one): Op => ({ kind: 'route-add', route: one })));
  const ms = performance.now() - start;
  if (failures.length > 0) throw new Error(`${failures.length} routes were refused`);
  await host.ip('route flush proto 139');
  return ms;
}

interface Passes {
  readonly fromNothingMs: number;
  readonly afterChangeCpuMs: number;
  readonly resyncMs: number;
  readonly resyncCpuMs: number;
}

async function withReconciler(host: Host, routes: readonly Route[]): Promise<Passes> {
  await using kernel = inNamespace(host.netns, () => NetlinkKernel.open());
  await using reconciler = new Reconciler({ kernel, nodeId: '0'.repeat(32) });
  const start = performance.now();
  reconciler.setDesired({ ...NOTHING_DESIRED, routes: [...routes, NETWORK] });
  await reconciler.synced;
  const fromNothingMs = performance.now() - start;
  const { installed, problems } = reconciler.stats;
  if (installed !== routes.length || problems.length > 0) throw new Error(`${installed} routes are there`);
  // This pass asks the kernel which route it uses for each destination, and is not measured.
  await reconciler.sync();
  const first = routes[0]?.dst ?? '';
  await host.ip(`route delete ${first} proto 139`);
  await reconciler.sync();
  const afterChange = await resync(reconciler);
  const unchanged = await resync(reconciler);
  await host.ip('route flush proto 139');
  return {
    fromNothingMs,
    afterChangeCpuMs: afterChange.cpuMs,
    resyncMs: unchanged.ms,
    resyncCpuMs: unchanged.cpuMs,
  };
}

async function resync(reconciler: Reconciler): Promise<{ readonly ms: number; readonly cpuMs: number }> {
  const cpu = process.cpuUsage();
  const start = performance.now();
  await reconciler.sync();
  const ms = performance.now() - start;
  const { user, system } = process.cpuUsage(cpu);
  return { ms, cpuMs: round((user + system) / 1000) };
}
