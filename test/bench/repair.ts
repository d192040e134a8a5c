/**
 * Measures how fast damage by other programs is repaired: each kind of damage to the data plane of a dual-stack host,
 * and a flush of the firewall with either variant of iptables. The repairs run in this process, which has nothing else
 * to do, so the figures leave out the delays of a busy host.
 */

import { monitorEventLoopDelay } from 'node:perf_hooks';
import { setTimeout as delay } from 'node:timers/promises';
import { TICK_MS, untilTick } from '../../raft/tick.ts';
import { NftSession } from '../../src/linux/firewall/nft/nft-session.ts';
import { RulesetWatch } from '../../src/linux/firewall/ruleset-watch.ts';
import { DamagedHost } from '../support/lab/damaged-host.ts';
import { inNamespace } from '../support/lab/in-namespace.ts';
import { damages } from '../support/lab/kernel-damages.ts';
import { Lab } from '../support/lab/lab.ts';
import { firewallOn, type IptablesVariant, labConfig, toolsOf } from '../support/lab/lab-firewall.ts';
import { type Summary, summary } from './statistics.ts';

/**
 * The time between two damages. The reconciler makes up to twenty passes a second without a pause, and some damages
 * take two.
 */
const PACE_MS = 120;

export interface Repair {
  /** Repair times for damage that one kernel operation does. */
  readonly operationsMs: Summary | null;
  /** Repair times for damage that commands do, the start of `ip` included. */
  readonly commandsMs: Summary | null;
  readonly kindsMs: Readonly<Record<string, Summary | null>>;
}

export async function measureRepair(rounds: number): Promise<Repair> {
  await using lab = await Lab.createPlain();
  await using damaged = await DamagedHost.on(await lab.namespace('a'));
  const times = new Map(damages.map((damage) => [damage, [] as number[]]));
  for (let round = 0; round < rounds; round++)
    for (const [damage, samples] of times) {
      const ms = await damaged.damagedAndBack(damage);
      samples.push(ms);
      await delay(Math.max(0, PACE_MS - ms));
    }
  const of = (isOperation: boolean): readonly number[] =>
    [...times].flatMap(([{ ops }, samples]) => ((ops !== undefined) === isOperation ? samples : []));
  return {
    operationsMs: summary(of(true)),
    commandsMs: summary(of(false)),
    kindsMs: Object.fromEntries([...times].map(([{ what }, samples]) => [what, summary(samples)])),
  };
}

/** The times from the start of the command that flushes the rules until the firewall has restored them. */
export interface FirewallRepair {
  readonly nftFlushMs: Summary | null;
  readonly iptablesNftMs: Summary | null;
  /**
   * The time with iptables-legacy, which sends no change events: the sizes of its tables are polled eight times a
   * second.
   */
  readonly iptablesLegacyMs: Summary | null;
  /** The longest time for which each repair held up the event loop. */
  readonly pauseMs: Summary | null;
}

export async function measureFirewallRepair(rounds: number): Promise<FirewallRepair> {
  const ruleset = await measureFlushes(rounds, 'nft', ['nft', 'flush', 'ruleset']);
  const nft = await measureFlushes(rounds, 'nft', ['iptables-nft', '-F']);
  const legacy = await measureFlushes(rounds, 'legacy', ['iptables-legacy', '-F']);
  return {
    nftFlushMs: summary(ruleset.map(({ ms }) => ms)),
    iptablesNftMs: summary(nft.map(({ ms }) => ms)),
    iptablesLegacyMs: summary(legacy.map(({ ms }) => ms)),
    pauseMs: summary([...ruleset, ...nft, ...legacy].map(({ pauseMs }) => pauseMs)),
  };
}

type Sample = Readonly<Record<'ms' | 'pauseMs', number>>;

async function measureFlushes(
  rounds: number,
  variant: IptablesVariant,
  flush: readonly string[],
): Promise<readonly Sample[]> {
  await using lab = await Lab.createPlain();
  const host = await lab.host('a', { l2: await lab.l2('x'), address: '10.99.1.11/24' });
  const watch = inNamespace(host.netns, () => RulesetWatch.open());
  const session = new NftSession(toolsOf(host, variant), host.command(['nft']));
  try {
    const { firewall } = firewallOn(host, variant, watch, null, session.exec);
    const config = labConfig('10.5.1.0/24', ['10.99.1.11', '10.99.1.12']);
    await firewall.apply(config);
    const samples: Sample[] = [];
    for (let round = 0; round < rounds; round++) {
      // The flushes are spread evenly over a tick, and so over the time between two polls of the legacy tables.
      await delay(untilTick(1_250) + (round * TICK_MS) / rounds);
      const changed = new Promise<void>((resolve) => {
        const stop = firewall.onChange(() => {
          stop();
          resolve();
        });
      });
      const start = performance.now();
      await host.run(flush);
      // Repairs as the agent does: on the change event, `apply` writes the rules that are missing.
      const pauses = monitorEventLoopDelay({ resolution: 1 });
      pauses.enable();
      await changed;
      if ((await firewall.apply(config)) === 'unchanged')
        throw new Error('nothing was missing after a flush');
      samples.push({ ms: performance.now() - start, pauseMs: pauses.max / 1e6 });
      pauses.disable();
    }
    return samples;
  } finally {
    session.close();
    watch.close();
  }
}
