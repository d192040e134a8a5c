/**
 * Compares every signal with real packets. After a fault, pings between containers either pass again by themselves, or
 * `status`, `doctor`, the upgrade's check, a shipped alert and the log all report it. The regular suite has a few
 * faults on the direct path. TSFLANNEL_TEST_SIGNALS selects faults by a regular expression.
 */
import { describe, expect, test } from 'vitest';
import { messageOf } from '../../../src/lib/errors.ts';
import { becomes, until } from '../../support/eventually.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { BEHIND_PROBES, FAULTS, type Fault, HARMLESS } from './faults.ts';
import { isSound, type Pair, type Path, pingsPass, shellOf, startContainers, startPair } from './pair.ts';
import { logsRecovery, passesUpgradeCheck, watchSignals } from './signals.ts';

const IS_LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const PATHS: readonly Path[] = IS_LONG ? ['direct', 'vxlan'] : ['direct'];
const SELECTED = new RegExp(process.env['TSFLANNEL_TEST_SIGNALS'] ?? '');
const MATRIX_MS = 1_800_000;

/** Waits for what should follow the fault, and describes it. */
async function observe(pair: Pair, fault: Fault, apply: () => Promise<unknown>): Promise<string> {
  const awaitReport = watchSignals(pair);
  await apply();

  if (!fault.cuts.includes(pair.path)) {
    await until('pings pass again', () => pingsPass(pair));
    return 'pings pass';
  }

  if (await pingsPass(pair)) throw new Error('the fault cuts nothing off');
  const { errors, alerts } = await awaitReport();
  return `${errors.join(', ')} | ${alerts.join(', ')}`;
}

/** The upgrade's check comes first, because it makes the agent repeat its checks. */
async function raisesNothing(pair: Pair): Promise<void> {
  expect(await passesUpgradeCheck(pair.victim.agent, '60s')).toBe(true);
  await isSound(pair);
  expect(await pair.prometheus.firedAlerts()).toEqual([]);
}

describe.each(PATHS)('on the path %s', (path) => {
  let pair: Pair;

  useLab(async (lab) => {
    pair = await startPair(lab, path);
  });

  test("doctor --fix turns forwarding on where the cluster's packets arrive, and nowhere else", async () => {
    const { agent } = pair.victim;
    const shell = await shellOf(pair);
    await shell(
      'cd /proc/sys/net/ipv4/conf; for link in eth0 eth1 docker0 $SHOP_BRIDGE; do echo 0 >$link/forwarding; done',
    );

    await agent.doctor(['--fix']);
    expect(await pingsPass(pair)).toBe(true);
    expect(await agent.host.sysctl('net.ipv4.conf.eth0.forwarding')).toBe(path === 'direct' ? '1' : '0');
    expect(await agent.host.sysctl('net.ipv4.conf.eth1.forwarding')).toBe('0');

    await agent.host.sysctl('net.ipv4.conf.eth0.forwarding', 1);
    await isSound(pair);
  });

  if (IS_LONG) {
    test('harmless changes and a restart fire no alert', async () => {
      const shell = await shellOf(pair);
      await shell(HARMLESS.apply);
      await raisesNothing(pair);

      await pair.victim.agent.restart();
      await raisesNothing(pair);
      await shell(HARMLESS.undo ?? '');
    });

    test.each(BEHIND_PROBES)("the upgrade's check fails right after a restart with $name", async (fault) => {
      const { agent } = pair.victim;
      const shell = await shellOf(pair);
      await agent.stop();
      await shell(fault.apply);

      await agent.agent();
      expect(await passesUpgradeCheck(agent, '5s')).toBe(false);

      await shell(fault.undo ?? '');
      await isSound(pair);
    });

    test('a drained reboot fires no alert', async () => {
      const { peer, victim, prometheus } = pair;
      const shell = await shellOf(pair);
      await peer.agent.json(['member', 'drain', 'b', '--timeout', '60s']);

      await victim.engine.stop();
      await victim.agent.stop();
      await shell('ip link set eth0 down; nft flush ruleset');
      await shell('for link in flannel.1 docker0 $SHOP_BRIDGE; do ip link delete $link; done');
      await peer.agent.showsPeer('b', { path: 'down' });
      await becomes('the active alerts', () => prometheus.activeAlerts(), ['TsflannelStillDrained']);

      await shell('ip link set eth0 up; ip route replace default via $ROUTER');
      await victim.agent.agent();
      pair.victim = await startContainers(victim.agent);
      await peer.agent.json(['member', 'resume', 'b', '--timeout', '60s']);
      await raisesNothing(pair);
    });
  }

  test('each fault is repaired, or reported by every signal', { timeout: MATRIX_MS }, async () => {
    const shell = await shellOf(pair);
    const faults = FAULTS.filter(({ name, isRegular }) => (IS_LONG || isRegular) && SELECTED.test(name));
    const missed: string[] = [];

    for (const fault of faults) {
      const outcome = await observe(pair, fault, () => shell(fault.apply)).catch((error: unknown) => {
        missed.push(`${fault.name}: ${messageOf(error)}`);
        return `MISSED: ${messageOf(error)}`;
      });
      if (IS_LONG) process.stdout.write(`${path} | ${fault.name} | ${outcome}\n`);

      await shell(fault.undo ?? '');
      await isSound(pair);
      await logsRecovery(pair);
    }

    expect(missed).toEqual([]);
  });
});
