/** The backend `alloc`: leases and subnet.env for another program's data plane, and no tsflannel state in the kernel. */
import { expect, test } from 'vitest';
import { Agent } from '../../support/lab/agent.ts';
import { fourHosts, type Hosts } from '../../support/lab/cluster.ts';
import type { Host } from '../../support/lab/lab.ts';
import { KernelWatch } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

let hosts: Hosts;
useLab(async (lab) => {
  hosts = await fourHosts(lab);
});

/** Rules and settings, whose changes `ip monitor` does not show. */
async function firewall(host: Host): Promise<readonly string[]> {
  return [
    await host.run(['nft', 'list', 'ruleset']),
    await host.run(['iptables', '-S']),
    await host.sysctl('net.ipv4.ip_forward'),
    await host.sysctl('net.ipv4.conf.eth0.rp_filter'),
  ];
}

test('with the alloc backend, two hosts get leases and subnet.env, and their kernels are unchanged', async () => {
  const { a, b } = hosts;
  await a.sysctl('net.ipv4.conf.eth0.rp_filter', 1);
  const before = await firewall(a);
  const watch = await KernelWatch.start(a);
  const [first, second] = [new Agent(a), new Agent(b)];
  const { token } = await first.init(['--backend', 'alloc']);
  await second.join(token, [a.address]);
  expect(await watch.stop()).toEqual([]);
  expect(await firewall(a)).toEqual(before);
  await first.shows({
    health: 'healthy',
    problems: [],
    lease: { subnet: first.subnet },
    peers: [{ name: 'b' }],
  });
  expect(second.subnet).not.toBe(first.subnet);
});
