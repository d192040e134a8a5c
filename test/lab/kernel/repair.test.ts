/** Every kind of damage on the real kernel. The benchmark `repair` measures how long each repair takes. */
import { afterAll, afterEach, beforeAll, describe, expect, test, vi } from 'vitest';
import { DamagedHost } from '../../support/lab/damaged-host.ts';
import { type Damage, damages } from '../../support/lab/kernel-damages.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const ROUNDS = 5;

describe('a dual-stack host whose network state other programs damage', () => {
  let damaged: DamagedHost;
  let foreignBefore: unknown;

  // Only the clock is fake. It is moved on between damages, so that the limit on the rate of passes makes no test wait.
  beforeAll(() => void vi.useFakeTimers({ toFake: ['performance'] }));
  useLab(async (lab) => {
    damaged = await DamagedHost.on(await lab.namespace('a'));
    expect(await damaged.difference()).toEqual([]);
    foreignBefore = await foreignEntries();
  });
  afterEach(async () => {
    expect([await damaged.difference(), damaged.problems]).toEqual([[], []]);
    expect(await foreignEntries()).toEqual(foreignBefore);
  });
  afterAll(async () => {
    await damaged[Symbol.asyncDispose]();
    vi.useRealTimers();
  });

  /** What `ip` shows of the routes, rules, devices and addresses of others. */
  async function foreignEntries(): Promise<readonly string[]> {
    const shown = await damaged.host.run([
      'sh',
      '-c',
      'ip route show table all; ip -4 rule; ip -6 rule; ip -d link show vxlan7; ip address show dev lo',
    ]);
    const isOurs = (line: string): boolean =>
      /flannel|eth0|peer0/.test(line) || (line.includes('proto 139') && !line.includes('other0'));
    return shown.split('\n').filter((line) => !isOurs(line));
  }

  async function repair(damage: Damage): Promise<void> {
    vi.advanceTimersByTime(1_000);
    await damaged.damagedAndBack(damage);
  }

  test.each(damages.map((damage) => [damage.what, damage] as const))(
    '%s: the agent repairs it',
    (_, damage) => repair(damage),
  );

  if (process.env['TSFLANNEL_TEST_LONG'] === '1')
    test('the agent repairs each of more than 200 consecutive faults', async () => {
      expect(ROUNDS * damages.length).toBeGreaterThan(200);
      for (let round = 0; round < ROUNDS; round++) for (const damage of damages) await repair(damage);
    });
});
