/**
 * In a large cluster, only busy peers are probed often, and the firewall's counters tell which those are. A peer whose only
 * packets take the shortcut must count too, or the fallback to VXLAN would take a minute.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { afterAll, expect, test } from 'vitest';
import { ALL_BUSY_SUBNETS_MAX } from '../../../src/api/path-kinds.ts';
import { eventually } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import { countOf, nftRule, shell } from '../../support/lab/counting-rules.ts';
import type { Echo } from '../../support/lab/echo.ts';
import type { Container, L2 } from '../../support/lab/lab.ts';
import { CONTAINER_FRAMES, dropOnSwitch } from '../../support/lab/packet-drops.ts';
import { bypasses, openShortcut, routesBy, ShortcutHost } from '../../support/lab/shortcut.ts';
import { useLab } from '../../support/lab/use-lab.ts';

/** Longer than a peer stays busy after its last counted packet. */
const QUIET_SECONDS = 14;
const MEASURED_SECONDS = 8;

let l2: L2;
let a: ShortcutHost;
let b: ShortcutHost;
let client: Container;
let server: Container;

useLab(async (lab) => {
  ({ l2, a, b } = await ShortcutHost.pair(lab, 'p'));
  const token = await a.agent.createToken();
  for (let number = 0; number < ALL_BUSY_SUBNETS_MAX; number++) {
    const agent = new Agent(await lab.host(`idle${number}`, { l2, address: `10.99.1.${100 + number}/24` }));
    await agent.join(token, [a.host.address], ['--learner', '--iface', 'eth0']);
    await agent.kill();
  }
  [client, server] = await Promise.all([a.run(), b.run()]);
  await Promise.all([routesBy(a, server.address, 'eth0'), routesBy(b, client.address, 'eth0')]);
});
afterAll(() => Promise.all([a, b].map((host) => host[Symbol.asyncDispose]())));

async function talk(echo: Echo | null, seconds: number): Promise<void> {
  for (let second = 0; second < seconds; second++) await Promise.all([echo?.echoesTimes(1), delay(1_000)]);
}

/** How many probes host a sends to host b, once earlier packets have stopped counting. */
async function probesDuring(echo: Echo | null): Promise<number> {
  await talk(echo, QUIET_SECONDS);
  const match = `ip daddr ${b.agent.tunnelAddress} icmp type echo-request`;
  const rule = nftRule('bridge admin', 'type filter hook forward priority 0', match);
  await shell(l2, rule.add);
  await talk(echo, MEASURED_SECONDS);
  return await countOf(l2, rule, true);
}

test('a peer without traffic is rarely probed', async () => {
  expect(await probesDuring(null)).toBeLessThan(MEASURED_SECONDS / 2);
});

test('a peer whose only packets take the shortcut is probed as a busy one, and falls back to VXLAN', async () => {
  // On a busy machine the lease may end, after which the firewall counts the packets.
  const measure = async () => {
    const echo = await openShortcut([a, b], client, server);
    const probes = await probesDuring(echo);
    if ((await bypasses([a], echo)).every(Boolean)) return { echo, probes };
    echo[Symbol.dispose]();
    return undefined;
  };
  const measured = await eventually('a connection stays on the shortcut', measure, 180_000);
  using echo = measured.echo;
  expect(measured.probes).toBeGreaterThan(MEASURED_SECONDS);

  await dropOnSwitch(l2, CONTAINER_FRAMES);
  await Promise.all([routesBy(a, server.address, 'flannel.1'), routesBy(b, client.address, 'flannel.1')]);
  expect(await echo.echoesTimes(1)).toBe(true);
});
