/** When a removal warns that Docker's nftables backend will lack IP forwarding. test/docker/teardown.test.ts follows the step. */
import { expect, test } from 'vitest';
import { foundFile } from '../../../../../src/agent/network/resources.ts';
import { forwardingNotices } from '../../../../../src/agent/operations/teardown/forwarding-notice.ts';
import { Records } from '../../../../../src/dataplane/firewall/drivers/records.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { FORWARDING } from '../../../../../src/linux/proc/sysctl.ts';
import { until } from '../../../../support/eventually.ts';
import { testCluster } from '../../../../support/in-process/test-cluster.ts';

const NFTABLES = { FirewallBackend: { Driver: 'nftables' } };
const DAEMON_JSON = '/etc/docker/daemon.json';
const UNIT = '/lib/systemd/system/docker.service';

test.each<[string, object, Readonly<Record<string, string>>, boolean]>([
  ['runs with nftables', NFTABLES, {}, true],
  ['runs with iptables', {}, {}, false],
  ['moves to nftables at its next start', {}, { [DAEMON_JSON]: '{"firewall-backend": "nftables"}' }, true],
  [
    'moves to iptables at its next start',
    NFTABLES,
    { [DAEMON_JSON]: '{"firewall-backend": "iptables"}' },
    false,
  ],
  ['does not check forwarding', NFTABLES, { [DAEMON_JSON]: '{"ip-forward": false}' }, false],
  [
    'finds forwarding on at the next boot',
    NFTABLES,
    { '/etc/sysctl.d/10-a.conf': 'net.ipv4.ip_forward = 1\n' },
    false,
  ],
  [
    'finds it turned off again by a later file',
    NFTABLES,
    {
      '/etc/sysctl.d/10-a.conf': 'net.ipv4.ip_forward=1\n',
      '/etc/sysctl.d/20-b.conf': 'net/ipv4/ip_forward=0\n# net.ipv4.ip_forward=1\n',
    },
    true,
  ],
  [
    'has the advised drop-in',
    NFTABLES,
    { [UNIT]: '[Service]\nExecStartPre=sysctl -w net.ipv4.ip_forward=1\n' },
    false,
  ],
])('down warns only if needed where Docker %s', async (_, info, files, warns) => {
  const { nas } = await testCluster(['nas']);
  nas.system.settings.set(FORWARDING[4], '0');
  await nas.restart();
  await until('the agent has turned forwarding on', () => nas.system.settings.get(FORWARDING[4]) === '1');
  await nas.stop();
  nas.docker.info = info;
  for (const [path, text] of Object.entries(files)) nas.system.writeFile(path, text);

  expect((await nas.text('down')).includes('net.ipv4.ip_forward=1')).toBe(warns);
});

test('with IPv6 on a bridge of Docker, the step keeps advertised routes and the traffic within a LAN bridge', async () => {
  const { vps } = await testCluster(['vps']);
  await vps.stop();
  vps.system.writeFile(DAEMON_JSON, '{"firewall-backend": "nftables"}');
  const changed = {
    'net/ipv4/ip_forward': '0',
    'net/ipv6/conf/all/forwarding': '0',
    'net/ipv6/conf/br0/accept_ra': '1',
    'net/ipv6/conf/flannel-v6.1/accept_ra': '1',
  };
  await new Records(foundFile(vps.runDir), vps.system.sysctls).storeFound({ sysctls: changed, filters: {} });
  const links = [
    { index: 1, name: 'br0', kind: 'bridge', master: null, loopback: false },
    { index: 2, name: 'eth0', kind: null, master: 1, loopback: false },
    { index: 3, name: 'docker0', kind: 'bridge', master: null, loopback: false },
  ];
  const addresses = [{ iface: 'docker0', ip: toIp('fd05::1'), prefixLength: 64, scope: 'global' as const }];

  const [text = ''] = await forwardingNotices(vps.system, vps.runDir, { links, addresses });
  expect(text).toContain('table inet no-lan-routing {');
  expect(text).toContain(
    'iifname "br0" oifname "br0" accept; iifname { "br0", "eth0" } oifname { "br0", "eth0" } drop;',
  );
  expect(text).toContain(
    "-e 'net/ipv6/conf/br0/accept_ra=2' net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1\n",
  );
});
