/** What a removal leaves for the next boot, under a real systemd and beside a Docker without IPv6 firewall rules. */
import { expect, test } from 'vitest';
import { guessLocalBridges } from '../../src/dataplane/firewall/rules/main/local-bridges.ts';
import { BootFilters } from '../../src/dataplane/firewall/standby/boot-filters.ts';
import { toCidr } from '../../src/lib/net/cidr.ts';
import { DebianRoot, PROGRAM } from '../support/docker/debian-root.ts';
import { eventually } from '../support/eventually.ts';
import type { Host } from '../support/lab/lab.ts';
import { isBlocked } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { NFT_SAMPLES } from '../support/samples/rulesets.ts';
import { testsAreSteps } from '../support/steps.ts';

const DROP_IN = '/etc/systemd/system/docker.service.d/tsflannel-filter6.conf';
const NETWORK = '{"Network": "10.5.0.0/16", "EnableIPv6": true, "IPv6Network": "fd05::/48"}';

let root: DebianRoot;
let external: Host;

useLab(async (lab) => {
  const l2 = await lab.l2('x');
  root = await DebianRoot.start(lab, l2);
  external = await lab.host('o', { l2, address: '10.99.1.99/24' });
  await root.host.configure(['address add 2001:db8:1::11/64 dev eth0 nodad']);
  await external.configure([
    'address add 2001:db8:1::99/64 dev eth0 nodad',
    'route add fd05::/48 via 2001:db8:1::11',
  ]);
  await root.installProgram();
  await root.shell(`
    mkdir -p /etc/docker
    echo '{"ip6tables": false}' >/etc/docker/daemon.json
    echo '${NETWORK}' >/root/network.json
    systemctl --quiet enable --now docker
    tsflannel init --iface eth0 --config /root/network.json --docker --detach
    tar -C / -c bin/busybox | docker import - busybox
    docker run -d --restart always --network tsflannel busybox /bin/busybox httpd -f`);
});
testsAreSteps();

async function reboot(): Promise<void> {
  await root.cutPower();
  await root.host.sysctl('net.ipv6.conf.all.forwarding', 0);
  await root.boot();
}

async function expectClosed(): Promise<void> {
  const format = '{{range .NetworkSettings.Networks}}{{.GlobalIPv6Address}}{{end}}';
  const address = (await root.shell(`docker inspect --format '${format}' $(docker ps -aq)`)).trim();
  await eventually('the host reaches its container', () =>
    root.shell(`busybox nc -w 1 ${address} 80 </dev/null`),
  );
  expect(await root.shell('sysctl -n net.ipv6.conf.all.forwarding')).toBe('1\n');
  expect(await isBlocked(external, address, 80)).toBe(true);
}

test('the subnet stays closed after a boot on which the agent does not start', async () => {
  await eventually('the agent writes the drop-in', () => root.shell(`test -e ${DROP_IN}`));
  await root.shell('systemctl --quiet disable tsflannel');
  await reboot();
  await expectClosed();
});

test('it stays closed when the agent starts after Docker has turned forwarding on, and restarts', async () => {
  await root.shell(
    'systemctl start tsflannel && systemctl restart tsflannel && tsflannel status --wait healthy',
  );
  await expectClosed();
});

test('it stays closed after a purge of the Debian package without the program, and a boot', async () => {
  const said = await root.shell(`
    systemctl stop tsflannel
    rm /etc/systemd/system/tsflannel.service
    sh ${PROGRAM}/deploy/debian/postrm purge 2>&1`);
  expect(said).toContain(`Kept ${DROP_IN}`);
  await expectClosed();
  await reboot();
  await expectClosed();
});

test('down removes the filter and its drop-in once Docker no longer has the subnet', async () => {
  expect(await root.shell('tsflannel down')).toContain('nft delete table ip6 tsflannel');
  await root.shell('docker rm --force $(docker ps -q) && docker network rm tsflannel && tsflannel down');
  expect(await root.shell('nft list tables; ls -R /etc/systemd/system')).not.toMatch(
    /ip6 tsflannel$|filter6/m,
  );
});

test('uninstall closes docker0 for the containers that start later', async () => {
  await reboot();
  const said = await root.shell(`
    tsflannel init --iface eth0 --config /root/network.json --detach
    tsflannel docker-opts --format dropin --apply
    systemctl daemon-reload && systemctl restart docker
    tsflannel uninstall --yes
    docker run -d busybox /bin/busybox httpd -f`);
  expect(said).toContain(`"rm ${DROP_IN} && systemctl daemon-reload && nft delete table ip6 tsflannel"`);
  await expectClosed();
  await root.shell('docker rm --force $(docker ps -q)');
});

test("docker-opts and uninstall advise on Docker's nftables backend, and systemd runs the advised drop-in", async () => {
  await root.shell('systemctl --quiet disable docker docker.socket');
  await reboot();
  const said = await root.shell(`
    tsflannel init --iface eth0 --detach
    systemctl start docker
    echo '{"firewall-backend": "nftables"}' >/etc/docker/daemon.json
    tsflannel docker-opts --format dropin --apply 2>&1
    tsflannel uninstall --yes
    echo '{"ip-forward": false}' >/etc/docker/daemon.json`);
  expect(said).toMatch(/Warning: Docker's nftables backend .*\nSet "bridge-accept-fwmark"/);
  await root.shell(/^mkdir .*^END$/ms.exec(said)?.[0] ?? 'false');
  await reboot();
  await root.shell('systemctl start docker');

  expect(await root.shell('sysctl -n net.ipv4.ip_forward')).toBe('1\n');
  expect(await root.shell('nft list table ip no-lan-routing')).toContain(
    'iifname "eth0" oifname "eth0" drop',
  );
});

test('all six drop-ins load together at a boot, also the two that share a table', async () => {
  const filters = new BootFilters(root.pathOf('/'));
  const subnet = { network: toCidr('fd05::/48'), subnet: toCidr('fd05::/64'), bridges: ['docker0'] };
  await filters.sync('ingress', ['tsfl0']);
  await filters.sync('subnet', [subnet]);
  await filters.sync('bridge', { vxlan: { port: 8472, vni: 1 } });
  // Not every kernel can match frames by their bridge.
  const { restricted = [], 'restricted-by-address': frames = [] } = NFT_SAMPLES['tsflannel-restricted'];
  await filters.sync('restrictions', [...restricted.filter(({ family }) => family !== 'bridge'), ...frames]);
  await filters.sync('egress', NFT_SAMPLES['tsflannel-egress']['egress'] ?? []);
  await filters.sync('departure', { ranges: [toCidr('10.5.0.0/16')], bridges: guessLocalBridges([]) });
  await reboot();
  await root.shell('systemctl start docker');

  expect((await root.shell('nft list tables')).match(/(?<=^table )\S+ tsflannel.*/gm)?.sort()).toEqual([
    'bridge tsflannel-restricted',
    'ip tsflannel',
    'ip tsflannel-egress',
    'ip tsflannel-networks',
    'ip tsflannel-restricted',
    'ip tsflannel-traffic',
    'ip6 tsflannel',
    'ip6 tsflannel-egress',
    'ip6 tsflannel-restricted',
  ]);
  expect((await root.shell('nft list table ip6 tsflannel')).match(/(?<=chain )\S+/g)).toEqual([
    'tsf-subnet-filter',
    'tsf-forward',
  ]);
});
