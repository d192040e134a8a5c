/** WireGuard's outer packets skip Docker's drops for each container, but no other rule. */
import { describe, expect, test } from 'vitest';
import { becomes } from '../support/eventually.ts';
import { Agent } from '../support/lab/agent.ts';
import { configFile, containers, DUAL_STACK, type Named, routed } from '../support/lab/cluster.ts';
import type { Container } from '../support/lab/lab.ts';
import { ping } from '../support/lab/probes.ts';
import { useLab } from '../support/lab/use-lab.ts';

const PORT = 51_820;
const MODES = [
  { Mode: 'ipv4', tool: 'iptables-nft', family: 0, address: '10.99.1.11/32' },
  { Mode: 'ipv6', tool: 'ip6tables-nft', family: 1, address: '2001:db8:1::11/128' },
] as const;

describe.each(MODES)('WireGuard over $Mode', ({ Mode, tool, family, address }) => {
  const BYPASS = `-A PREROUTING -d ${address} -p udp -m udp --dport ${PORT} -j TSFLANNEL-RAW`;
  let a: Agent;
  let box: Named<Container>;

  useLab(async (lab) => {
    const l2 = await lab.l2('x');
    const agentOn = async (name: string, number: number): Promise<Agent> => {
      const host = await lab.host(name, { l2, address: `10.99.1.${number}/24` });
      await host.ip(`address add 2001:db8:1::${number}/64 dev eth0`);
      return new Agent(host);
    };
    a = await agentOn('a', 11);
    const b = await agentOn('b', 12);

    const config = configFile(a.host, { ...DUAL_STACK, Encryption: 'wireguard', WireGuard: { Mode } });
    const { token } = await a.init(['--config', config, '--iface', 'eth0']);
    await b.join(token, [a.host.address], ['--iface', 'eth0']);
    await routed([a, b]);
    box = await containers(lab, [a, b]);
  });

  const raw = (line: string): Promise<string> => a.host.run([tool, '-t', 'raw', ...line.split(' ')]);
  const hasBypass = async (): Promise<boolean> => (await raw('-S PREROUTING')).includes(BYPASS);
  const isReached = async (): Promise<boolean> =>
    (await ping(box('b'), box('a').addresses[family] ?? '')).received === 1;

  test("the outer packets skip Docker's drops", async () => {
    const own = box('a').addresses[family] ?? '';
    for (const digit of [1, 2, 3, 4, 5]) await raw(`-A PREROUTING -d ${own}${digit} ! -i docker0 -j DROP`);
    await becomes('the tunnel bypass', hasBypass, true);
    await becomes('the way to the container', isReached, true);

    // An agent would move the bypass behind this counter.
    await a.stop();
    await raw(`-A PREROUTING -p udp --dport ${PORT}`);
    expect(await isReached()).toBe(true);
    expect(await raw('-v -S PREROUTING')).toMatch(new RegExp(`--dport ${PORT} -c 0 0$`, 'm'));
  });

  test('an appended drop of the outer packets holds once the agent is back', async () => {
    await raw(`-A PREROUTING -p udp --dport ${PORT} -j DROP`);
    await a.agent();
    await becomes('the tunnel bypass', hasBypass, false);
    expect(await isReached()).toBe(false);
  });
});
