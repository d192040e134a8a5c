/**
 * How soon what others break is whole again: the data plane of a dual stack host, each kind of damage many times, and
 * the firewall after a flush, with either kind of iptables. In this process and with nothing else to do: what a busy
 * host adds to it is the host's.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { RulesetWatch } from '../../src/firewall/ruleset-watch.ts';
import { firewallOn, type IptablesVariant, labConfig } from '../lab/firewall/lab-firewall.ts';
import { DamagedHost } from '../lab/kernel/damaged-host.ts';
import { damages } from '../lab/kernel/damages.ts';
import { Lab } from '../lab/lab.ts';
import { inNamespace } from '../support/in-namespace.ts';
import { type Summary, summary } from './statistics.ts';

/** Twenty passes a second are answered without a pause, and some damages take two. */
const PACE_MS = 120;

export interface Repair {
  /** Repair times for damage that one kernel operation does. */
  readonly operationsMs: Summary | null;
  /** Repair times for damage that commands do, the start of `ip` included. */
  readonly commandsMs: Summary | null;
  readonly kindsMs: Readonly<Record<string, Summary | null>>;
}

export async function measureRepair(rounds: number): Promise<Repair> {
  await using lab = await Lab.create();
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

/** From before the command that flushes until a look finds everything in place. */
export interface FirewallRepair {
  readonly nftFlushMs: Summary | null;
  readonly iptablesNftMs: Summary | null;
  /** Nobody tells of changes there: the sizes of the tables are asked for five times a second. */
  readonly iptablesLegacyMs: Summary | null;
}

export async function measureFirewallRepair(rounds: number): Promise<FirewallRepair> {
  return {
    nftFlushMs: await firewallBack(rounds, 'nft', ['nft', 'flush', 'ruleset']),
    iptablesNftMs: await firewallBack(rounds, 'nft', ['iptables-nft', '-F']),
    iptablesLegacyMs: await firewallBack(rounds, 'legacy', ['iptables-legacy', '-F']),
  };
}

async function firewallBack(
  rounds: number,
  variant: IptablesVariant,
  flush: readonly string[],
): Promise<Summary | null> {
  await using lab = await Lab.create();
  const host = await lab.host('a', { l2: await lab.l2('x'), address: '10.99.1.11/24' });
  const watch = inNamespace(host.netns, () => RulesetWatch.open());
  try {
    const { firewall } = firewallOn(host, variant, watch);
    const config = labConfig('10.5.1.0/24', ['10.99.1.11', '10.99.1.12']);
    await firewall.apply(config);
    const samples: number[] = [];
    for (let round = 0; round < rounds; round++) {
      // Not in step with the looks at the legacy tables.
      await delay(1_100 + ((round * 390) % 1_000));
      const changed = new Promise<void>((resolve) => {
        const stop = firewall.onChange(() => {
          stop();
          resolve();
        });
      });
      const start = performance.now();
      await host.run(flush);
      // As the agent does it: a look when it hears of a change, which writes what is missing.
      await changed;
      if (!(await firewall.apply(config))) throw new Error('nothing was missing after a flush');
      samples.push(performance.now() - start);
    }
    return summary(samples);
  } finally {
    watch.close();
  }
}
