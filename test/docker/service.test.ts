/**
 * Docker and the agent as services of a real systemd: each starts, stops and stays stopped as its administrator says,
 * and Docker has the lease for as long as the host does.
 */
import { fileURLToPath } from 'node:url';
import { expect, test } from 'vitest';
import type { Program } from '../support/command.ts';
import { DebianRoot } from '../support/docker/debian-root.ts';
import { ENGINES, pathOf } from '../support/docker/docker-engine.ts';
import { becomes, eventually, passes, until } from '../support/eventually.ts';
import { containing } from '../support/expected.ts';
import { addPod } from '../support/lab/cni.ts';
import type { Host } from '../support/lab/lab.ts';
import type { Namespace } from '../support/lab/namespace.ts';
import { listen, seenAs } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { SHIPPED_DROP_IN } from '../support/releases/first-release.ts';

const CLIENT = fileURLToPath(new URL('../../dist/test/support/dns-client.js', import.meta.url));
const DROP_IN = '/etc/systemd/system/docker.service.d/tsflannel.conf';
const CNI_CONFIG = '/etc/cni/net.d/10-tsflannel.conflist';
const SNAP = 'snap.docker.dockerd.service';
const SNAP_DROP_INS = `/etc/systemd/system/${SNAP}.d`;
const SNAP_CONFIGURATION = '/var/snap/docker/current/config/daemon.json';
/** Options that would break tsflannel's networks, and one that is the administrator's choice. */
const DEFAULT_OPTIONS = {
  'com.docker.network.bridge.gateway_mode_ipv4': 'nat-unprotected',
  'com.docker.network.bridge.gateway_mode_ipv6': 'isolated',
  'com.docker.network.bridge.enable_icc': 'false',
  'com.docker.network.bridge.inhibit_ipv4': 'true',
  'com.docker.network.enable_ipv4': 'false',
  'com.docker.network.enable_ipv6': 'true',
  'com.docker.network.bridge.host_binding_ipv4': '127.0.0.1',
};
const ON_LEASE = '--bip=10.5.1.1/24 --mtu=1500';

let root: DebianRoot;
let external: Host;
let pod: Namespace;
let setupOutput: string;

useLab(async (lab) => {
  const l2 = await lab.l2('x');
  root = await DebianRoot.start(lab, l2);
  external = await lab.host('o', { l2, address: '10.99.1.99/24' });
  pod = await lab.namespace('pod');
  await root.installProgram();
  setupOutput = await root.shell(`
    systemctl --quiet enable docker
    echo TSFLANNEL_PORT=7100 >>/etc/default/tsflannel
    tsflannel init --iface eth0 --detach
    tsflannel docker-opts --format dropin --apply
    systemctl daemon-reload`);
});

const isActive = async (unit: string): Promise<boolean> =>
  (await root.tryRun(['systemctl', 'is-active', unit])).stdout === 'active\n';

async function stores(count: number): Promise<void> {
  await becomes(
    'the number of stored descriptors',
    () => root.unitProperty('NFileDescriptorStore'),
    `${count}`,
  );
}

async function isLogged(options: string, text: string | RegExp): Promise<void> {
  await becomes('the journal', () => root.shell(`journalctl --quiet ${options}`), containing(text));
}

/** The options that dockerd has beyond those of the distribution's unit; null if it does not run. */
async function docker(): Promise<string | null> {
  return (await isActive('docker'))
    ? (await root.dockerCommand()).replace(/.*containerd\.sock/, '').trim()
    : null;
}

/** Whether containers' packets for other hosts are kept off the default route. */
async function filtersDepartures(): Promise<boolean> {
  return (await root.shell('nft list chains')).includes('tsf-departures');
}

test('init prints the port from /etc/default/tsflannel, on which the service listens', async () => {
  expect(setupOutput).toMatch(/ join tsf1\S+ \S+:7100/);
  expect(await root.shell('ss -Hltn')).toContain(':7100 ');
});

test.each([
  ['restart', 'systemctl restart --no-block tsflannel'],
  ['crash', 'systemctl kill --kill-who=main --signal=KILL tsflannel'],
])('a DNS query that is sent once, between two agents, is answered after a %s', async (_, end) => {
  // The socket, the maps and the link.
  await stores(5);
  const { node } = JSON.parse(await root.shell('tsflannel status --json || true'));
  let client: Program | undefined;
  await root.betweenAgents(end, () => {
    client = root.host.start([
      process.execPath,
      CLIENT,
      '127.0.0.1',
      `${node.name}.tsflannel.internal`,
      '1',
      '0',
    ]);
    return until('the query waits in the socket', async () =>
      /^\S+ +12 +\d+ +0+ +[1-9]/m.test(await root.host.run(['cat', '/proc/net/netlink'])),
    );
  });
  expect(await client?.line(/answers/)).toContain(root.host.address);
});

test('a frozen agent is killed without a core dump, and the next one reports a store that refuses descriptors', async () => {
  const problems = (): Promise<string> => root.shell('tsflannel status --json || true');
  const dropIn = '/run/systemd/system/tsflannel.service.d';
  expect(await root.unitProperty('WatchdogUSec')).toBe('30s');
  expect(await root.shell('journalctl --quiet --unit=tsflannel')).not.toContain('descriptor-store-refused');
  // The test shortens the limit in the frozen agent's place, so that no slow agent is ever killed.
  await root.shell(`
    mkdir ${dropIn}
    printf '[Service]\\nFileDescriptorStoreMax=0\\n' >${dropIn}/test.conf
    systemctl daemon-reload
    pid=$(systemctl show --property=MainPID --value tsflannel)
    kill -STOP $pid
    NOTIFY_SOCKET=/run/systemd/notify systemd-notify --pid=$pid WATCHDOG_USEC=100000`);
  await isLogged('--unit=tsflannel', /Watchdog timeout.*status=9\/KILL/s);
  await passes('the next agent warns', async () =>
    expect(await problems()).toContain("kept 0 of the agent's 5"),
  );
  await root.shell(`rm -r ${dropIn}; systemctl daemon-reload`);
});

test('turning DNS off, and stopping the service, leave nothing in the descriptor store', async () => {
  await root.shell('tsflannel config set Names=false');
  await stores(0);
  await root.shell('tsflannel config set Names=true');
  await stores(5);
  await root.shell('systemctl stop tsflannel');
  await stores(0);
  expect(await root.unitProperty('Result')).toBe('success');
  await passes('the socket is closed', async () =>
    expect(await root.host.run(['cat', '/proc/net/netfilter/nfnetlink_log'])).toBe(''),
  );
});

test("Docker starts on the host's subnet, and does not start a stopped agent", async () => {
  await root.shell('systemctl stop tsflannel; systemctl restart docker');
  expect([await docker(), await isActive('tsflannel')]).toEqual([ON_LEASE, false]);
  // Docker logs as dockerd, although a shell starts it.
  await isLogged('--identifier=dockerd', 'API listen on ');
});

test("an added and a removed override each take effect at Docker's next start", async () => {
  const override = DROP_IN.replace('tsflannel', 'override');
  const restart = 'systemctl daemon-reload; systemctl reset-failed docker; systemctl restart docker';
  const command = 'dockerd -H fd:// --containerd=/run/containerd/containerd.sock -H unix:///run/api.sock';
  await root.shell(`printf '[Service]\nExecStart=\nExecStart=${command}\n' >${override}; ${restart}`);
  expect(await docker()).toBe(`-H unix:///run/api.sock ${ON_LEASE}`);
  await root.shell(`rm ${override}; ${restart}`);
  expect(await docker()).toBe(ON_LEASE);
});

test('the service has enough privileges to detect a running flanneld', async () => {
  await root.shell(`
    cp /bin/sleep /usr/local/bin/flanneld
    systemd-run --quiet --unit=flanneld flanneld infinity`);
  const { code, stdout } = await root.tryRun([
    ...['setpriv', '--bounding-set=-all,+net_admin,+net_raw', '--inh-caps=-all'],
    ...['tsflannel', 'init', '--adopt-flannel', '--json', '--iface', 'eth0', '--port', '7000'],
    ...['--data-dir', '/root/data', '--run-dir', '/root/run', '--subnet-file', '/root/subnet.env'],
  ]);
  await root.shell('systemctl stop flanneld');
  expect([code, JSON.parse(stdout)]).toMatchObject([7, { error: { code: 'flanneld-runs' } }]);
});

test('after a boot Docker waits for the agent, but can also start without it', async () => {
  await root.shell('rm /var/lib/tsflannel/subnet.env');
  await root.boot();
  expect([await docker(), await isActive('tsflannel')]).toEqual([ON_LEASE, true]);
  expect(await filtersDepartures()).toBe(false);
  await root.shell('systemctl --quiet disable tsflannel');
  const { stderr } = await root.tryRun(['tsflannel', 'docker-opts', '--format', 'dropin', '--apply']);
  expect(stderr).toContain('run "systemctl enable tsflannel"');
  await root.powerCycle();
  expect([await docker(), await isActive('tsflannel')]).toEqual([ON_LEASE, false]);
  expect(await filtersDepartures()).toBe(true);
});

test("Docker waits for the agent if the host's subnet is not yet in Docker's options file", async () => {
  await root.shell('systemctl stop docker docker.socket; rm /var/lib/tsflannel/subnet.env');
  await root.shell('systemctl start --no-block docker');
  await eventually('Docker waits', () => root.run(['pgrep', '--full', 'status --wait lease']));
  // The second command waits for the start that is under way.
  await root.shell('systemctl start tsflannel; systemctl start docker');
  expect([await docker(), await filtersDepartures()]).toEqual([ON_LEASE, false]);
});

test("Docker keeps using the host's subnet after down, and after tsflannel is uninstalled", async () => {
  expect(await root.run(['tsflannel', 'down'])).not.toContain(DROP_IN);
  await root.shell('mv /usr/local/bin/tsflannel /root/; systemctl --quiet enable tsflannel');
  await root.boot();
  expect([await docker(), await isActive('tsflannel')]).toEqual([ON_LEASE, false]);
  // systemd does not try to start the missing program every second.
  await becomes('the state of the service', () => root.unitProperty('ActiveState'), 'failed');
  await root.shell('mv /root/tsflannel /usr/local/bin/');
});

test('the drop-in of the first release still works, and is removed when the lease is released', async () => {
  await root.shell(`cat >${DROP_IN} <<'END'\n${SHIPPED_DROP_IN}END`);
  await root.shell('systemctl daemon-reload; systemctl restart docker');
  expect([await docker(), await isActive('tsflannel')]).toEqual([ON_LEASE, true]);
  expect(await root.run(['tsflannel', 'down', '--purge', '--yes'])).toMatch(
    /docker\.service\.d\/tsflannel\.conf.*\nDocker no longer starts with /,
  );
  await root.shell('systemctl restart docker');
  expect([await docker(), await isActive('tsflannel')]).toEqual(['', false]);
  await root.boot();
  expect([await docker(), await isActive('tsflannel')]).toEqual(['', false]);
  expect(await filtersDepartures()).toBe(false);
});

/** The plugins run outside the root's mounts, so they need another path to the agent's readiness file. */
async function keptCniConfig(): Promise<string> {
  return (await root.shell(`cat ${CNI_CONFIG}`)).replace('/run/tsflannel', root.pathOf('/run/tsflannel'));
}

test('the service keeps a CNI configuration in a new folder, and pods keep their way out after a flush', async () => {
  await root.shell(`
    rm -rf /etc/cni
    tsflannel init --iface eth0 --network 10.244.0.0/16 --detach
    tsflannel docker-opts --format cni --apply`);
  expect(await root.unitProperty('Before')).toContain('nomad.service');
  await addPod(root.host, pod, await keptCniConfig());
  expect(await pod.ip('route show 10.244.0.0/16')).toContain('via 10.244.1.1');
  await listen(external);
  await root.shell('nft flush ruleset');
  await becomes('the rules', () => root.shell('nft list ruleset'), containing('masquerade'));
  expect(await seenAs(pod, external.address)).toBe(root.host.address);
});

test('after down and a boot no pod starts until the agent runs, and a purge removes the configuration', async () => {
  await root.shell('systemctl --quiet disable --now tsflannel; tsflannel down --yes');
  await root.boot();
  await pod.tryRun(['ip', 'link', 'delete', 'eth0']);
  await expect(addPod(root.host, pod, await keptCniConfig())).rejects.toThrow('no IP ranges');
  await root.shell('rm -r /etc/cni; systemctl start tsflannel');
  await eventually('the configuration is back', () => root.shell(`grep 10.244.1.0/24 ${CNI_CONFIG}`));
  expect(await root.shell('tsflannel down --purge --yes')).toContain(CNI_CONFIG);
});

test('stopping the service logs no error and leaves no directory of drop-ins', async () => {
  expect(await root.shell('journalctl --quiet --unit tsflannel')).not.toContain('rmdir');
  expect(await root.shell('find /etc/systemd/system -name "*.d"')).toBe('');
});

test("Ubuntu's Docker snap is found, gets its networks and boot filters, and starts after the agent", async () => {
  const [newest] = ENGINES.slice(-1).map(pathOf);
  await root.shell(`
    systemctl --quiet disable --now docker.socket docker
    rm -r /usr/sbin/dockerd /var/lib/docker /run/docker.sock
    ip link delete docker0
    mkdir -p $(dirname ${SNAP_CONFIGURATION})
    echo '${JSON.stringify({ 'default-network-opts': { bridge: DEFAULT_OPTIONS } })}' >${SNAP_CONFIGURATION}
    cat >/etc/systemd/system/${SNAP} <<END
[Service]
Environment=PATH=${newest}
ExecStart=/usr/bin/env dockerd --exec-root=/run/snap.docker --pidfile=/run/snap.docker/docker.pid --config-file=${SNAP_CONFIGURATION}
RuntimeDirectory=snap.docker
KillSignal=SIGKILL
[Install]
WantedBy=multi-user.target
END`);
  expect((await root.tryRun(['tsflannel', 'init', '--docker'])).stderr).toContain(
    'snap start --enable docker',
  );
  await root.shell(`systemctl --quiet enable --now ${SNAP}; tsflannel init --iface eth0 --docker`);
  expect(await root.shell('tsflannel network create shop --timeout 60s')).toContain('ready on 1 of 1 host');
  expect(await root.shell(`ls ${SNAP_DROP_INS}`)).toBe(
    'tsflannel-guard.conf\ntsflannel-networks.conf\ntsflannel-traffic.conf\n',
  );
  expect(await root.shell(`systemctl show --property=After ${SNAP}`)).toContain('tsflannel.service');
});

test("default-network-opts in daemon.json do not break tsflannel's networks", async () => {
  const wanted = {
    EnableIPv6: false,
    Options: { 'com.docker.network.bridge.host_binding_ipv4': '127.0.0.1' },
  };
  expect(JSON.parse(await root.shell('docker network inspect tsflannel shop'))).toMatchObject([
    wanted,
    wanted,
  ]);
  expect(await root.shell('ip -brief -4 address')).toMatch(/10\.5\.1\.1\/24.*10\.6\.1\.1\/16/s);
  await passes('no problem is left', async () =>
    expect(JSON.parse(await root.shell('tsflannel status --json')).problems).toEqual([]),
  );
  expect(await root.shell('journalctl --quiet --unit tsflannel')).not.toContain('Removed Docker network');
});

test('the network tsflannel returns after a prune, but not after "docker network rm"', async () => {
  await root.shell('docker system prune --force');
  await eventually('both networks are back', () => root.shell('docker network inspect tsflannel shop'));
  await root.shell('docker network rm tsflannel');
  await eventually('the agent forgets the network', () =>
    root.shell('test ! -e /var/lib/tsflannel/managed-network'),
  );
  expect(await root.shell('tsflannel docker-opts --apply --json')).toMatch(/"changed": ?true/);
});

test('the boot filters of 0.2.0 are rewritten, and load after a boot without the program', async () => {
  await root.shell(`
    systemctl stop tsflannel
    cd ${SNAP_DROP_INS}
    for name in guard networks; do printf '[Service]\nExecStartPre=-nft -f %s\n' $PWD/tsflannel-$name.nft >tsflannel-$name.conf; done
    cat >tsflannel-guard.nft <<'END'
oifname { "a'$b%n", "tsfl0" } iifname != { "a'$b%n", "tsfl0" } ct state new ct status ! dnat drop
END
    touch tsflannel-networks.nft
    systemctl start tsflannel
    rm /usr/local/bin/tsflannel`);
  expect(await root.shell('find /etc/systemd/system -name "*.nft"')).toBe('');
  await root.powerCycle();
  expect(await root.shell('nft list table ip6 tsflannel')).toMatch(/oifname \{ .*"a'\$b%n".* drop/);
  expect(await root.shell('nft list table ip tsflannel-networks')).toContain('iifname "tsfl-*"');
});

test('a purge of the Debian package loads the same rules', async () => {
  const tables = 'nft list table ip tsflannel; nft list table ip tsflannel-networks';
  const atBoot = await root.shell(tables);
  await root.shell('sh /usr/local/lib/node_modules/tsflannel/deploy/debian/postrm purge');
  expect(await root.shell(tables)).toBe(atBoot);
  expect(await root.shell(`nft list tables; ls ${SNAP_DROP_INS}`)).not.toContain('tsflannel-traffic');
});

test('a boot filter that cannot be loaded is logged as an error, and Docker starts', async () => {
  await root.shell(`rm /usr/sbin/nft; systemctl restart ${SNAP}; journalctl --sync`);
  expect(await isActive(SNAP)).toBe(true);
  await isLogged('--priority=err', 'Cannot load the nftables table tsflannel-networks');
});
