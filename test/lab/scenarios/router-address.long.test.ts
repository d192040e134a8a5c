/**
 * A home router with forwarded ports gets a new address, while the old one still leads to it. The server reconnects first,
 * so the session shows the old address. Runs only with TSFLANNEL_TEST_LONG.
 *
 *     vps 203.0.113.10 ── internet ── home 192.0.2.10 ── nas .50
 */
import { test } from 'vitest';
import { until } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import { UNENCRYPTED } from '../../support/lab/cluster.ts';
import { Home } from '../../support/lab/home.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { ping } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

let internet: Namespace;
let home: Home;
let vps: Agent;
let nas: Agent;

useLab(async (lab) => {
  const [rented, wan] = await Promise.all([lab.l2('rented'), lab.l2('wan')]);
  internet = await lab.router('internet', [
    { l2: rented, address: '203.0.113.1/24' },
    { l2: wan, address: '192.0.2.1/24' },
  ]);
  home = await Home.create(lab, 'home', { wan, gateway: '192.0.2.1', publicIp: '192.0.2.10' });
  vps = new Agent(await lab.host('vps', { l2: rented, address: '203.0.113.10/24', gateway: '203.0.113.1' }));
  nas = new Agent(await home.host('nas', 50));
  for (const port of [6473, 8472]) await home.forward(port, nas.host);
  const { token } = await vps.init(UNENCRYPTED);
  await nas.join(token, [vps.host.address], ['--iface', 'eth0', '--public-ip', home.publicIp]);
  await connected();
});

function connected(): Promise<void> {
  return until('a ping is answered', async () => (await ping(vps.host, nas.tunnelAddress)).received === 1);
}

/** Makes the server open the next session, which then outlasts the change of the address. */
async function changeAddress(publicIp: string): Promise<void> {
  const dropDials = 'chain out { type filter hook output priority 0; tcp dport 6473 reject with tcp reset; }';
  await nas.host.run(['nft', `table ip dials { ${dropDials}; }`]);
  await vps.restart();
  await until('the server has connected', async () => {
    const sockets = await nas.host.run(['ss', '-tnH', 'state', 'established', 'sport', '6473']);
    return sockets.includes(vps.host.address);
  });
  await nas.showsPeer('vps', { path: 'vxlan' });
  await nas.host.run(['nft', 'delete table ip dials']);
  await internet.ip(`route add ${home.publicIp}/32 via ${publicIp}`);
  await home.changeAddress(publicIp);
}

test('status and why name the new address of a host with --public-ip', async () => {
  await changeAddress('192.0.2.77');
  await nas.reports('public-ip-outdated', 'see it at 192.0.2.77');
  await nas.reports('peer-down', 'is seen at 192.0.2.77');
  await nas.prints(['why', 'vps'], /is seen at\s+192\.0\.2\.77/);
});

test('a host without --public-ip announces the new address', async () => {
  await nas.restart(['--public-ip=']);
  await nas.shows({ node: { publicIp: '192.0.2.77', behindNat: true } });
  await connected();
  await changeAddress('192.0.2.78');
  await nas.shows({ node: { publicIp: '192.0.2.78', behindNat: true } });
  await connected();
});
