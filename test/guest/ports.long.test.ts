/**
 * Forwarded ports through WireGuard, to a host behind NAT whose link has an MTU of 1,200. The guest has no Docker.
 *
 *     client ── router ─┬─ vps 10.99.1.11
 *                       └─ home 10.99.1.20 ── nas 192.168.1.50
 */
import { expect, test } from 'vitest';
import { Agent } from '../support/lab/agent.ts';
import { configFile, routed } from '../support/lab/cluster.ts';
import { Publisher, RealServers, serveUdp, siteWithClient } from '../support/lab/forwarded-ports.ts';
import { Home } from '../support/lab/home.ts';
import type { Lab } from '../support/lab/lab.ts';
import { checkRealServers } from '../support/lab/port-checks.ts';
import { useLab } from '../support/lab/use-lab.ts';

let lab: Lab;

useLab(async (created) => {
  lab = created;
});

test('sshd and nginx behind NAT log the client, and nothing leaves the home beside the tunnel', {
  timeout: 500_000,
}, async () => {
  const site = await siteWithClient(lab);
  const home = await Home.create(lab, 'home', {
    wan: site.lan,
    gateway: '10.99.1.1',
    publicIp: '10.99.1.20',
  });
  const vps = new Agent(await site.host('vps', 11));
  await using nas = await Publisher.on(await home.host('nas', 50));
  await nas.host.ip('link set eth0 mtu 1200');
  const config = configFile(vps.host, { Network: '10.5.0.0/16', Encryption: 'wireguard' });
  const { token } = await vps.init(['--config', config]);
  await nas.join(token, [vps.host.address]);
  await routed([vps, nas]);

  const container = await nas.publish(lab, [22, 80, 7000]);
  const servers = await RealServers.create(nas.host);
  container.start(['sh', '-c', `mount --bind ${servers.directory}/passwd /etc/passwd; ${servers.script}`]);
  await serveUdp(container, 7000);
  const leaks = `table ip leaks { chain out { type filter hook forward priority 0; ip daddr != { ${vps.host.address}, ${nas.host.address} } counter; }; }`;
  await home.router.run(['nft', leaks]);

  await vps.json('port add 80 2222:22 7000/udp --on vps --to nas --timeout 120s'.split(' '));
  await checkRealServers(site.client, vps.host, nas.host, servers);
  await vps.prints(['why', 'vps:2222'], { conclusion: { kind: 'works' } });
  expect(await home.router.run(['nft', 'list table ip leaks'])).toContain('packets 0 ');
});
