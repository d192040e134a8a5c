/** The fast path's part of the agent, alone on a host with one container. */
import { dirname, join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { executable } from '../support/lab/agent.ts';
import type { Host } from '../support/lab/lab.ts';
import { useLab } from '../support/lab/use-lab.ts';

/** The command line of a program that starts the fast path as `running`, and then runs `script`. */
function withFastPath(script: string): readonly string[] {
  const module = join(dirname(executable()), 'dataplane/fast-path/running-fast-path.js');
  // Nothing is to be admitted, so the table and the sysctls are left out.
  const start = `const claim = { set() {} };
    const host = { tables: { 4: claim, 6: claim }, windowChecks: { suspend() {} } };
    const running = await (await import('${module}')).RunningFastPath.start(host);`;
  return [process.execPath, '--input-type=module', '-e', `${start} ${script}`];
}

describe('the fast path without an agent', () => {
  let host: Host;
  let ping: (address: string) => Promise<string>;

  useLab(async (lab) => {
    const l2 = await lab.l2('lan');
    host = await lab.host('a', { l2, address: '10.99.1.11/24' });
    const peer = await lab.host('b', { l2, address: '10.99.1.12/24', gateway: '10.99.1.11' });
    const container = await lab.container('box', host, {
      address: '10.5.1.2/24',
      gateway: '10.5.1.1/24',
      second: { address: 'fd05::2/64', gateway: 'fd05::1/64' },
    });
    await host.configure(['address add 2001:db8::11/64 dev eth0', 'route add 10.5.2.0/24 via 10.99.1.12']);
    await peer.configure([
      'address add 2001:db8::12/64 dev eth0',
      'address add 10.5.2.2/32 dev lo',
      'route add fd05::/64 via 2001:db8::11',
    ]);
    for (const key of ['net.ipv4.ip_forward', 'net.ipv6.conf.all.forwarding']) await host.sysctl(key, 1);
    ping = (address) => container.run(['ping', '-c1', '-w20', address]);
  });

  test('ignores IPv6 packets in a network without IPv6', async () => {
    const config = {
      families: [{ network: '10.5.0.0/16', bridge: 'docker0' }],
      peers: [{ subnet: '10.5.2.0/24', iface: 'eth0' }],
    };
    // A packet is counted only if it need not wait for a neighbour's address.
    await Promise.all(['10.5.2.2', '2001:db8::12'].map(ping));
    const program = host.start(
      withFastPath(`running.configure(${JSON.stringify(config)});
        process.on('SIGTERM', () => {
          console.log(running.status().ordinaryPackets + ' packets');
          process.exit();
        });
        while (running.status().interfaces.length < 2) await new Promise((resolve) => setTimeout(resolve, 10));
        console.log('attached');`),
    );
    await program.line(/attached/);
    for (const address of ['10.5.2.2', '2001:db8::12']) await ping(address);
    await program.stop('SIGTERM');
    expect(program.stdout).toMatch(/^2 packets$/m);
  });

  test('learns at its start that the kernel refuses requests about conntrack entries', async () => {
    // The kernel refuses them without CAP_NET_ADMIN, as it does without the module nf_conntrack_netlink.
    const module = join(dirname(executable()), 'linux/netlink/conntrack/conntrack-bypass.js');
    const script = `const { ConntrackBypass } = await import('${module}');
      try { new ConntrackBypass(); } catch (error) { console.log(error.message); }`;
    const withoutNetAdmin = ['setpriv', '--bounding-set', '-net_admin', '--inh-caps', '-all'];
    expect(
      await host.run([...withoutNetAdmin, process.execPath, '--input-type=module', '-e', script]),
    ).toMatch(/conntrack.*EPERM|EPERM.*conntrack/);
  });
});
