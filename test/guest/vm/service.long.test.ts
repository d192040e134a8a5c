/**
 * The Debian package on a machine with a real systemd and Docker, from its installation to its purge. The network is
 * encrypted, so that the agent has to get a kernel module loaded with the few rights of its unit. Each test begins where
 * the last one ended.
 */

import { join } from 'node:path';
import { afterAll, beforeAll, beforeEach, expect, onTestFailed, test } from 'vitest';
import { becomes, eventually } from '../../support/eventually.ts';
import { repository } from '../../support/repository.ts';
import { testsAreSteps } from '../../support/steps.ts';
import { Machine } from './machine.ts';

const SLOW_MS = 300_000;

let machine: Machine;
/** The address that docker0 has from the lease, such as 10.5.1.1/24. */
let gateway: string;
let publicKey: string;

const shell = async (script: string): Promise<string> => (await machine.shell(script)).trim();
const property = (unit: string, name: string) => shell(`systemctl show --value --property ${name} ${unit}`);

testsAreSteps();
beforeAll(async () => {
  machine = await Machine.start(1);
  await machine.install();
  await shell('tar -C /bin -c busybox | docker import - busybox');
});
beforeEach(() =>
  onTestFailed(
    async () => void process.stderr.write(await shell('journalctl -b -n 60 -u tsflannel -u docker')),
  ),
);
afterAll(() => machine?.stop());

async function containerIsOnLease(): Promise<void> {
  const routes = await eventually('the container', () => shell('docker exec web /busybox ip route'), SLOW_MS);
  expect(routes).toContain(`default via ${gateway.replace('/24', '')} `);
}

/**
 * Checks that the container is on the lease, that it and the host resolve its name, and that the host is healthy and
 * has its key.
 */
async function allIsWell(): Promise<void> {
  await containerIsOnLease();
  const ask = async () => {
    expect(JSON.parse(await shell('tsflannel status --json || true'))).toMatchObject({
      health: 'healthy',
      problems: [],
    });
    return await shell(
      'docker exec web /busybox ping -c 1 web >&2; getent hosts web >&2; wg show flannel-wg public-key',
    );
  };
  expect(await eventually('a healthy host', ask, SLOW_MS)).toBe(publicKey);
}

async function agentCameFirst(): Promise<void> {
  const ready = Number(await property('tsflannel', 'ActiveEnterTimestampMonotonic'));
  expect(ready).toBeGreaterThan(0);
  expect(Number(await property('docker', 'ExecMainStartTimestampMonotonic'))).toBeGreaterThan(ready);
}

test("installation starts nothing, init --detach starts the service, and Docker gets the host's subnet", async () => {
  expect(await property('tsflannel', 'ActiveState')).toBe('inactive');
  await shell(`
    tsflannel init --encryption wireguard --detach --timeout 300s
    systemctl is-enabled tsflannel
    systemctl is-active tsflannel
    tsflannel docker-opts --format dropin --apply
    systemctl daemon-reload
    systemctl restart docker
    docker run --detach --name web --restart always --stop-signal KILL busybox /busybox sleep 100000`);
  gateway = await shell('. /run/flannel/subnet.env; echo $FLANNEL_SUBNET');
  publicKey = await shell('wg show flannel-wg public-key');
  expect(gateway).toMatch(/^10\.5\.\d+\.1\/24$/);
  await allIsWell();
});

test('after a reboot Docker starts after the agent, on the same subnet', async () => {
  await machine.reboot();
  await allIsWell();
  await agentCameFirst();
});

test("a stopped Docker stays stopped, and uses the host's subnet when started", async () => {
  await shell('systemctl stop docker; tsflannel status');
  expect(await property('docker', 'ActiveState')).toBe('inactive');
  await shell('systemctl restart docker');
  await allIsWell();
});

test('an upgrade restarts the agent and leaves Docker alone', async () => {
  const [agent, docker] = [await property('tsflannel', 'MainPID'), await property('docker', 'MainPID')];
  await shell('dpkg --install tsflannel.deb');
  await allIsWell();
  expect(await property('tsflannel', 'MainPID')).not.toBe(agent);
  expect(await property('docker', 'MainPID')).toBe(docker);
});

test('the host works after a reboot with iptables-legacy', async () => {
  await shell(
    'for tool in iptables ip6tables; do update-alternatives --set $tool /usr/sbin/$tool-legacy; done',
  );
  await machine.reboot();
  await allIsWell();
  await agentCameFirst();
  await becomes(
    'the chain DOCKER-USER',
    () => shell('iptables-legacy -S DOCKER-USER'),
    /-j TSFLANNEL-FORWARD/,
    SLOW_MS,
  );
});

test('the host recovers from a reboot with no network for the first minute', async () => {
  // As on hosts where nothing waits for the network: the interface stays down until a timer sets it up.
  await shell(`
    cd /etc/systemd
    mkdir network/10-wire.network.d
    printf '[Link]\\nActivationPolicy=manual\\n' >network/10-wire.network.d/late.conf
    wire=$(ip route show default | cut -d ' ' -f 5)
    printf '[Service]\\nExecStart=sh -c "sleep 60; ip link set %s up"\\n[Install]\\nWantedBy=multi-user.target\\n' $wire >system/late.service
    systemctl enable late
    systemctl mask systemd-networkd-wait-online`);
  await machine.reboot();
  await shell(
    'rm -r /etc/systemd/network/10-wire.network.d; systemctl disable late; systemctl unmask systemd-networkd-wait-online',
  );
  await allIsWell();
});

test("Docker boots on the host's subnet after the package is removed, and a reinstall resumes", async () => {
  await shell('dpkg --remove tsflannel');
  await machine.reboot();
  await containerIsOnLease();
  await shell('dpkg --install tsflannel.deb');
  await allIsWell();
});

test('join --detach starts the service, and the other host reaches the container through the tunnel', async () => {
  await machine.put(join(repository, 'test/guest/vm/hosts.sh'), 'hosts.sh');
  const output = await shell(`
    . ./hosts.sh
    make_namespace b
    ip link add name to-b up type veth peer name eth0 netns b
    ip address add 10.99.1.254/24 dev to-b
    on b sh -ec 'ip link set eth0 up; ip address add 10.99.1.2/24 dev eth0; ip route add default via 10.99.1.254'
    # The only voter cannot leave, so this machine becomes the second host of another cluster, on the same subnet.
    tsflannel down --purge --yes
    token=$(on b tsflannel init --encryption wireguard --subnet-min 10.5.0.0 --detach | grep -o 'tsf1[^ ]*')
    tsflannel join $token 10.99.1.2 --detach --timeout 300s
    systemctl is-active tsflannel
    tsflannel docker-opts --format dropin --apply
    web=$(docker inspect --format '{{.NetworkSettings.IPAddress}}' web)
    await on b ping -c 1 $web
    ip -n b route get $web`);
  expect(output).toMatch(/^10\.5\.1\.\d+ dev flannel-wg/m);
});

test('after leave and a reboot Docker runs alone, and a purge leaves no file', async () => {
  await shell('tsflannel leave --yes --timeout 300s');
  expect(await shell('ip link show type wireguard; ip route show table all proto 139')).toBe('');
  await machine.reboot();
  expect([await property('tsflannel', 'ActiveState'), await property('docker', 'ActiveState')]).toEqual([
    'inactive',
    'active',
  ]);
  expect(await shell('nft list tables; iptables -S')).not.toMatch(/tsflannel/i);
  await shell('dpkg --purge tsflannel; systemctl restart docker; docker exec web /busybox true');
  expect(await shell("find /etc /usr /var/lib /run -xdev -name '*tsflannel*'")).toBe('');
});
