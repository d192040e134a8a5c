/**
 * The verdict of `status` on a foreign forward chain agrees with real packets. The examined host has one peer on the direct
 * path and one behind VXLAN. TSFLANNEL_TEST_RELEASE examines a release instead of this build.
 */
import { afterAll, expect, onTestFinished, test } from 'vitest';
import { Random } from '../../../../raft/sim/random.ts';
import type { Family } from '../../../../src/lib/net/ip.ts';
import { eventually, until } from '../../../support/eventually.ts';
import type { Agent } from '../../../support/lab/agent.ts';
import {
  addIpv6,
  configFile,
  containers,
  DUAL_STACK,
  directPaths,
  fourHosts,
  startCluster,
} from '../../../support/lab/cluster.ts';
import type { Container } from '../../../support/lab/lab.ts';
import { useLab } from '../../../support/lab/use-lab.ts';
import { type ReleasedBuild, unpackReleasedBuild } from '../../../support/releases/build.ts';
import { OLDEST_SUPPORTED } from '../../../support/releases/releases.ts';
import { SEED } from '../../../support/seed.ts';
import { flushConntrack } from '../verdicts/conntrack.ts';
import {
  type Chain,
  ESTABLISHED,
  generateChain,
  hasUnevaluatedCondition,
  PINGS,
  unnamedPorts,
} from './chains.ts';
import { ipsetScript, type Site, scriptsOf } from './dialects.ts';
import { addressOf, serve, tryTraffic } from './traffic.ts';

const IS_LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const CHAINS: Readonly<Record<Family, number>> = IS_LONG ? { 4: 300, 6: 100 } : { 4: 24, 6: 8 };
const TIMEOUT_MS = 120_000 + CHAINS[4] * 5_000;
const RELEASE = process.env['TSFLANNEL_TEST_RELEASE'];
/** Where some traffic passes, a host that this release calls healthy must stay so. */
const REFERENCE = OLDEST_SUPPORTED;

/** The chains on which a release, or this test, was wrong. */
const KNOWN: readonly Chain[] = [
  { tool: 'nft', policy: 'drop', rules: [ESTABLISHED, { protocols: ['tcp'], verdict: 'accept' }] },
  { tool: 'nft', policy: 'drop', rules: [ESTABLISHED, PINGS] },
  {
    tool: 'nft',
    policy: 'drop',
    rules: [ESTABLISHED, { src: 'set', protocols: ['tcp', 'udp', 'icmp'], verdict: 'accept' }],
  },
  {
    tool: 'nft',
    policy: 'drop',
    rules: [
      { src: 'container', protocols: ['tcp'], verdict: 'accept' },
      { dst: 'container', protocols: ['tcp'], verdict: 'accept' },
    ],
  },
];

interface Trial {
  readonly chain: Chain;
  readonly family: Family;
  readonly traffic: 'all' | 'some' | 'none';
  readonly passesAllTcp: boolean;
  readonly errors: readonly string[];
}

let examined: Agent;
let peers: readonly Agent[];
let local: Container;
/** A second container of the examined host, which no rule names. */
let neighbour: Container;
let remotes: readonly Container[];
const builds: ReleasedBuild[] = [];
const trials: Trial[] = [];
let rounds = 0;

useLab(async (lab) => {
  const hosts = await fourHosts(lab);
  await addIpv6(hosts);
  // The examined host is a learner, so that its restart needs no election.
  const cluster = await startCluster(
    [hosts.b, hosts.a, hosts.d],
    ['--config', configFile(hosts.b, DUAL_STACK)],
    {},
    undefined,
    ['--learner'],
  );
  examined = cluster.agent('a');
  peers = [cluster.agent('b'), cluster.agent('d')];
  const box = await containers(lab, cluster.agents);
  local = box('a');
  remotes = [box('b'), box('d')];
  neighbour = await examined.container(lab, 1);
  await Promise.all([local, neighbour, ...remotes].map(serve));
  await shell([siteOf(4), siteOf(6)].map(ipsetScript).join('\n'));
  if (RELEASE !== undefined) await restartWith(RELEASE);
  await directPaths(cluster.agents);
});

afterAll(async () => {
  for (const build of builds) await build[Symbol.asyncDispose]();
});

test.each([4, 6] as const)(
  `over IPv%i, status has no error where all traffic or all TCP passes, and one where no TCP or UDP does (seed ${SEED})`,
  { timeout: TIMEOUT_MS },
  async (family) => {
    await awaitOpenTraffic(family);
    const random = new Random(SEED + family);
    const chains = [...KNOWN, ...Array.from({ length: CHAINS[family] }, () => generateChain(random))];
    const own: Trial[] = [];
    for (const chain of chains) own.push(await examine(chain, family));
    trials.push(...own);

    const falseErrors = own.filter(
      ({ chain, traffic, passesAllTcp, errors }) =>
        errors.length > 0 && (traffic === 'all' || (passesAllTcp && !hasUnevaluatedCondition(chain))),
    );
    const missedErrors = own.filter(
      ({ chain, traffic, errors }) =>
        traffic === 'none' && !errors.includes('forwarding-blocked') && !hasUnevaluatedCondition(chain),
    );
    expect([...falseErrors, ...missedErrors].map(describeTrial)).toEqual([]);
    expect(new Set(own.map(({ traffic }) => traffic))).toEqual(new Set(['all', 'some', 'none']));
  },
);

test('status has no error where a drop policy lets all traffic pass untracked', async () => {
  await shell(`nft 'table ip untracked {
    chain raw { type filter hook prerouting priority raw; ip saddr 10.5.0.0/16 ip daddr 10.5.0.0/16 notrack; }
    chain forward { type filter hook forward priority 0; policy drop; ip protocol icmp accept; ct state untracked accept; }
  }'`);
  onTestFinished(() => shell('nft delete table ip untracked'));

  await awaitOpenTraffic(4);
  expect(await errorsOf(4)).toEqual([]);
});

test(`where some traffic passes, status has an error only if ${REFERENCE} has one`, {
  timeout: TIMEOUT_MS,
}, async () => {
  const reported = trials.filter(({ traffic, errors }) => traffic === 'some' && errors.length > 0);
  expect(reported).not.toEqual([]);

  await restartWith(REFERENCE);
  await directPaths([examined]);
  const newErrors: Trial[] = [];
  for (const trial of reported) {
    const errors = await under(trial.chain, trial.family, () => errorsOf(trial.family));
    if (errors.length === 0) newErrors.push(trial);
  }
  expect(newErrors.map(describeTrial)).toEqual([]);
});

/** Removes the marker of `errorsOf`, and waits until all traffic passes. */
async function awaitOpenTraffic(family: Family): Promise<void> {
  await shell('nft "table inet marker; delete table inet marker"');
  await until('all traffic passes', async () =>
    (await tryTraffic(local, remotes, family)).every(({ hasPassed }) => hasPassed),
  );
}

function examine(chain: Chain, family: Family): Promise<Trial> {
  return under(chain, family, async () => {
    flushConntrack(examined.host);
    // A chain that admits one container may cut off all others of its host.
    const namesContainer = chain.rules.some(({ src, dst }) => [src, dst].includes('container'));
    const locals = namesContainer ? [local, neighbour] : [local];
    const trying = Promise.all(locals.map((each) => tryTraffic(each, remotes, family)));
    const [ofLocals, errors] = await Promise.all([trying, errorsOf(family)]);
    const attempts = ofLocals.flat();
    const unnamed = unnamedPorts(chain);
    const isOpen = attempts.every(
      ({ port, hasPassed }) => hasPassed || (port !== null && !unnamed.includes(port)),
    );
    const isClosed = !attempts.some(({ protocol, hasPassed }) => hasPassed && protocol !== 'icmp');
    const passesAllTcp = attempts.every(({ protocol, hasPassed }) => hasPassed || protocol !== 'tcp');
    return { chain, family, errors, passesAllTcp, traffic: isOpen ? 'all' : isClosed ? 'none' : 'some' };
  });
}

async function under<T>(chain: Chain, family: Family, action: () => Promise<T>): Promise<T> {
  const { load, remove } = scriptsOf(chain, siteOf(family));
  await shell(load);
  await examined.ask('resync', {});
  const result = await action();
  await shell(remove);
  return result;
}

/**
 * The codes of the errors that `status` has for the present rules. Numbered drops in the other family mark the check that
 * has read them. They also keep both kinds of problem present, which spares the wait for a second check.
 */
async function errorsOf(family: Family): Promise<readonly string[]> {
  const marker = `round ${++rounds}.`;
  const other = family === 4 ? 'ipv6' : 'ipv4';
  await shell(`nft -f - <<'END'
    table inet marker
    delete table inet marker
    table inet marker {
      chain forward {
        type filter hook forward priority 0
        meta nfproto ${other} meta l4proto { icmp, ipv6-icmp } drop
        meta nfproto ${other} drop comment "${marker}"
      }
    }\nEND`);
  return await eventually(`the verdict of ${marker}`, async () => {
    // A wait for health starts a check at once, and then times out.
    await examined.ask('wait', { target: 'healthy' }, 100).catch(() => undefined);
    const errors = (await examined.status()).problems.filter(({ severity }) => severity === 'error');
    const others = errors.filter(({ text }) => !text.includes(marker));
    return others.length < errors.length ? others.map(({ code }) => code) : undefined;
  });
}

function siteOf(family: Family): Site {
  const subnetOf = ({ subnets }: Agent): string => subnets[family === 4 ? 0 : 1] ?? '';
  const [direct = '', tunnelled = ''] = peers.map(subnetOf);
  const ranges =
    family === 4
      ? { network: '10.5.0.0/16', elsewhere: '192.168.0.0/16' }
      : { network: 'fd05::/48', elsewhere: 'fd99::/48' };
  const own = { local: subnetOf(examined), container: addressOf(local, family) };
  return { family, addresses: { ...ranges, ...own, direct, tunnelled } };
}

async function restartWith(release: string): Promise<void> {
  const build = await unpackReleasedBuild(release);
  builds.push(build);
  await examined.stop();
  examined.executable = build.executable;
  await examined.agent();
}

function describeTrial({ chain, family, traffic, errors }: Trial): string {
  return `traffic: ${traffic}; errors: ${errors.join() || 'none'}\n${scriptsOf(chain, siteOf(family)).load}`;
}

async function shell(script: string): Promise<void> {
  await examined.host.run(['sh', '-ec', script]);
}
