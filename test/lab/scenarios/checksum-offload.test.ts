/**
 * A NIC that spoils the checksums which flannel.1 leaves to it. To simulate that, the receiver drops SYNs from the tunnel
 * whose checksum was never computed. It recognises them because the field then holds the sum of the pseudo-header, which
 * depends on addresses and length alone.
 */
import { describe, expect, test } from 'vitest';
import { ipToBytes, toIp } from '../../../src/lib/net/ip.ts';
import { becomes, readOnce, until } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import { fourHosts, type Hosts, routed } from '../../support/lab/cluster.ts';
import type { Host } from '../../support/lab/lab.ts';
import { ping } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

/** The length of a TCP SYN segment with the options that Linux sends. */
const SYN_BYTES = 40;

/** The sum of a SYN's pseudo-header, which the checksum field holds until the checksum is computed. */
function pseudoHeaderSum(from: string, to: string): string {
  const bytes = Buffer.concat([
    ipToBytes(toIp(from)),
    ipToBytes(toIp(to)),
    Buffer.from([0, 6, 0, SYN_BYTES]),
  ]);
  let sum = 0;
  for (let at = 0; at < bytes.length; at += 2) sum += bytes.readUInt16BE(at);
  return `0x${((sum & 0xffff) + (sum >> 16)).toString(16)}`;
}

async function offload(host: Host): Promise<boolean> {
  const features = await host.run(['ethtool', '-k', 'flannel.1']);
  return features.includes('tx-checksum-ip-generic: on');
}

async function drop(host: Host, match: string): Promise<void> {
  const chain = `type filter hook prerouting priority -400; iifname flannel.1 tcp flags syn ${match} counter drop`;
  await host.run(['nft', `table ip nic { chain c { ${chain}; }; }`]);
}

/** The number of SYNs that the one rule of a table has counted. */
async function matched(host: Host, table = 'nic'): Promise<number> {
  const rules = await host.run(['nft', 'list', 'table', 'ip', table]);
  return Number(/packets (\d+)/.exec(rules)?.[1]);
}

describe('two hosts with a tunnel between them', () => {
  let hosts: Hosts;
  let a: Agent;
  let b: Agent;
  let token: string;
  useLab(async (lab) => {
    hosts = await fourHosts(lab);
    // The simulation needs unfinished checksums to reach a.
    await hosts.near.run(['ethtool', '--offload', 'a-eth0', 'tx', 'on']);
    [a, b] = [new Agent(hosts.a), new Agent(hosts.b)];
    ({ token } = await a.init(['--backend', 'vxlan']));
    // Before the agents have tried anything: a policy on b that lets no SYN in, and a NIC of b that spoils them.
    await drop(hosts.b, '');
    await drop(hosts.a, `@th,128,16 ${pseudoHeaderSum('10.5.42.0', a.tunnelAddress)}`);
    await b.join(token, [hosts.a.address], ['--subnet', '10.5.42.0/24']);
    await routed([a, b]);
  });

  test('broken checksum offload is detected and turned off', async () => {
    await b.reports('checksum-offload-broken');
    await becomes('the offload of b', () => offload(hosts.b), false);
    expect(await matched(hosts.a)).toBeGreaterThan(0);
    // The SYN that was lost before arrives now. Ping is not affected either way.
    expect(await ping(hosts.b, a.tunnelAddress)).toMatchObject({ received: 1 });
    const refused = await hosts.b.tryRun([
      'bash',
      '--norc',
      '-c',
      `exec 3<>/dev/tcp/${a.tunnelAddress}/65000`,
    ]);
    expect(refused.stderr).toContain('Connection refused');
  });

  test('offload stays on when a firewall drops the test SYN', async () => {
    await until('a has asked, with offload and without', async () => (await matched(hosts.b)) >= 3);
    await until('the offload of a is as it was', async () => await offload(hosts.a));
    const { problems } = await readOnce(a.status());
    expect(problems.map(({ code }) => code)).not.toContain('checksum-offload-broken');
  });

  test('offload is turned off again on a recreated device', async () => {
    await hosts.b.ip('link delete flannel.1');
    await until('the offload is off again', async () => !(await offload(hosts.b)));
  });

  test('a working tunnel is tested once, and its device is left unchanged', async () => {
    const chain = 'type filter hook prerouting priority -400; ip saddr 10.5.43.0 tcp flags syn counter';
    await hosts.a.run(['nft', `table ip syns { chain c { ${chain}; }; }`]);
    await hosts.b.run(['nft', 'delete', 'table', 'ip', 'nic']);
    const c = new Agent(hosts.c);
    await c.join(token, [hosts.a.address], ['--subnet', '10.5.43.0/24']);
    await until('c has asked', async () => (await matched(hosts.a, 'syns')) > 0);
    await c.stop();
    expect(await offload(hosts.c)).toBe(true);
    expect(c.program.tail()).not.toContain('checksum-offload-broken');
  });
});
