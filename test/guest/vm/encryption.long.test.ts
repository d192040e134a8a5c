/** Encryption on a kernel that has WireGuard, with the three hosts of hosts.sh. Each test begins where the last one ended. */
import { join } from 'node:path';
import { afterAll, beforeAll, beforeEach, expect, onTestFailed, test } from 'vitest';
import type { PeerStatus } from '../../../src/api/status.ts';
import { becomes, passes } from '../../support/eventually.ts';
import { repository } from '../../support/repository.ts';
import { testsAreSteps } from '../../support/steps.ts';
import { Machine } from './machine.ts';

const NETWORK = { Network: '10.5.0.0/16', EnableIPv6: true, IPv6Network: 'fd05::/48' };
const ENCRYPTED = { Encryption: 'wireguard' };
const PSK = Buffer.alloc(32, 7).toString('base64');
/** A tcpdump filter for all packets except those of the agents, of neighbour discovery and of multicast. */
const PAYLOAD = '(ip or ip6) and not port 6473 and not net ff00::/8 and not (icmp6 and ip6[40] >= 133)';
const SLOW_MS = 180_000;

let machine: Machine;
const shell = (script: string): Promise<string> => machine.shell(`. ./hosts.sh\n${script}`);
/** Runs a command with --json and returns its output, whatever the exit code. */
const json = async (host: string, command: string) =>
  JSON.parse(await shell(`on ${host} tsflannel ${command} --json || true`));
const lines = (text: string): string[] => text.split('\n').filter(Boolean);
const onTheWire = async (command: string) => lines(await shell(`capture wire '${PAYLOAD}' ${command}`));
const clearText = (packets: string[]) =>
  packets.filter((packet) => !/\.5182\d > \S+\.5182\d: UDP|port 6473 unreachable/.test(packet));

async function configure(keys: object) {
  await shell(`echo '${JSON.stringify({ ...NETWORK, ...keys })}' >network.json`);
  return await json('a', 'config set network.json');
}

/** Repeats a change while it is refused because an agent did not respond within its few seconds, as emulated ones may not. */
async function whileHostsAreSlow(change: () => ReturnType<typeof json>) {
  const endMs = performance.now() + SLOW_MS;
  let document = await change();
  while (document.error?.code === 'hosts-would-miss-change' && performance.now() < endMs)
    document = await change();
  return document;
}

/** The same for a change that must succeed. */
async function onceAllRespond(change: () => ReturnType<typeof json>) {
  const document = await whileHostsAreSlow(change);
  expect(document.error).toBeUndefined();
  return document;
}

/** Repeats a read-only command on host a until its JSON document matches. */
async function prints(command: string, expected: object): Promise<void> {
  await becomes(`tsflannel ${command}`, () => json('a', command), expected, SLOW_MS);
}

/** Waits until host a has these paths to b and c. */
function pathsAre(...paths: string[]): Promise<void> {
  return prints('status', { peers: paths.map((path) => ({ path })) });
}

testsAreSteps();
beforeAll(async () => {
  machine = await Machine.start();
  await machine.install();
  await machine.put(join(repository, 'test/guest/vm/hosts.sh'), 'hosts.sh');
  await shell(
    `systemctl stop docker.socket docker containerd; make_hosts; echo '${JSON.stringify(NETWORK)}' >network.json`,
  );
  const { token } = await json('a', 'init --config network.json --encryption none --detach');
  await shell(`
    for host in b c; do on $host tsflannel join ${token} 10.99.1.1 --learner --detach; done
    all_talk
    # One connection, which has to outlive all changes. Each line that is appended to "sent" goes from ca to cc.
    touch sent
    ip netns exec cc busybox nc -l -p 7000 -e sh -c 'cat >received' >/dev/null 2>&1 &
    await on cc sh -c 'ss -ltn | grep :7000'
    ip netns exec ca sh -c 'tail -f sent | busybox nc 10.5.3.2 7000' >/dev/null 2>&1 &`);
  await connectionLives('before');
});
beforeEach(() =>
  onTestFailed(async () => void process.stderr.write(await shell('tail -n 15 /srv/*/run/agent.log'))),
);
afterAll(() => machine?.stop());

async function connectionLives(word: string): Promise<void> {
  await shell(`echo ${word} >>sent; await grep -x ${word} received`);
}

test('without encryption, container traffic is visible on the wire', async () => {
  await pathsAre('direct', 'vxlan');
  expect(clearText(await onTheWire('all_talk')).join('\n')).toContain('10.5.1.2 > 10.5.3.2');
});

test('hosts whose kernel has no WireGuard are named before anything changes', async () => {
  await shell('echo "install wireguard false" >/etc/modprobe.d/none.conf');
  const { error } = await configure(ENCRYPTED);
  await shell('rm /etc/modprobe.d/none.conf');
  expect(error).toMatchObject({
    exitCode: 7,
    text: expect.stringContaining('The kernel of a, b, c has no WireGuard'),
  });
});

test('config set encrypts a running network: containers stay connected, and only WireGuard is on the wire', async () => {
  expect(await onceAllRespond(() => configure(ENCRYPTED))).toMatchObject({ revision: 2 });
  const peer = { path: 'wireguard', mtu: 1440 };
  await prints('status', { peers: [peer, peer] });
  await connectionLives('encrypted');
  const packets = await onTheWire('all_talk');
  expect(packets.length).toBeGreaterThan(24);
  expect(clearText(packets)).toEqual([]);
});

test('large packets, long TCP streams and host traffic pass encrypted, and why and doctor find no fault', async () => {
  await shell(`
    on ca ping -c 1 -M do -s 1412 10.5.3.2
    on ca ping -c 1 -s 4000 -M dont 10.5.3.2
    on a ping -c 1 10.5.3.2
    on a ping -c 1 -I 10.99.1.1 10.5.2.2
    on cb iperf3 --server --daemon
    await on cb sh -c 'ss -ltn | grep :5201'
    on ca timeout 60 iperf3 --client fd05:0:0:2::2 --bytes 2M`);
  for (const address of ['10.5.3.2', 'fd05:0:0:2::2'])
    await prints(`why ${address}`, { conclusion: { kind: 'works', text: /Path: wireguard/ } });
  await passes('doctor has one finding', async () => {
    const checks: { findings: object[] }[] = await json('a', 'doctor');
    expect(checks.flatMap(({ findings }) => findings)).toMatchObject([{ code: 'voter-alone' }]);
  });
});

test("a peer cannot use another host's addresses, and nobody gets in without the tunnel", async () => {
  const arrived = await shell(`
    forge() {
      ip -n b address add 10.5.3.9/32 dev lo
      unanswered b -I 10.5.3.9 10.5.1.2
      ip -n b address del 10.5.3.9/32 dev lo
      ip -n wire route add 10.5.1.0/24 via 10.99.1.1
      for source in 10.5.2.9 10.99.2.3; do
        ip -n wire address add $source/32 dev lo
        unanswered wire -I $source 10.5.1.2
        ip -n wire address del $source/32 dev lo
      done
      ip -n wire route del 10.5.1.0/24
      on cb ping -c 2 10.5.1.2
    }
    capture ca 'icmp[0] = 8' forge`);
  expect(new Set(arrived.match(/[\d.]+(?= >)/g))).toEqual(new Set(['10.5.2.2']));
});

test('a blocked WireGuard port is reported, and traffic does not fall back to clear text', async () => {
  await shell(
    `on wire nft 'table bridge swallow { chain forward { type filter hook forward priority filter; udp dport 51820 drop; }; }'`,
  );
  await pathsAre('down', 'wireguard');
  // Unlike `status`, `why` waits until both hosts have been examined.
  expect((await json('a', 'why 10.5.2.2')).conclusion).toMatchObject({
    code: 'network-drops',
    fix: expect.stringContaining('51820'),
  });
  await prints('status', { problems: [{ code: 'peer-down', fix: /Open UDP port 51820/ }] });
  expect(clearText(await onTheWire('unanswered ca 10.5.2.2'))).toEqual([]);
  await shell('on wire nft delete table bridge swallow');
  await pathsAre('wireguard', 'wireguard');
});

test('a device that has the port is named with a free one; if that is blocked, config set says so and can be undone', async () => {
  await shell(`
    ip -n b link add name wg0 up type wireguard
    on b wg set wg0 listen-port 51900
    on wire nft 'table inet provider { chain forward { type filter hook forward priority filter; udp dport 51821 drop; }; }'`);
  const { error } = await whileHostsAreSlow(() => json('a', 'config set WireGuard.ListenPort=51900'));
  expect(error.text).toContain('in use on b, by the WireGuard device wg0');
  const [, advised = ''] = /"tsflannel (config set .*?)"/.exec(error.fix) ?? [];
  const { revision, unreachable, silentHosts } = await onceAllRespond(() => json('a', advised));
  expect(unreachable.pairs).toContainEqual(['a', 'c']);
  // Only b and c know their path, and emulated hosts may be too slow for every query.
  expect([...unreachable.pairs, silentHosts]).toContainEqual(expect.arrayContaining(['b', 'c']));
  await prints('why 10.5.3.2', { conclusion: { code: 'network-drops', fix: /Open UDP port 51821/ } });
  await onceAllRespond(() => json('a', `config rollback ${revision - 1}`));
  await shell(`
    all_talk
    ip -n b link delete wg0
    on wire nft delete table inet provider`);
});

test('init names the device that has the port, and the printed option avoids it', async () => {
  await shell(
    'make_host e near 1; ip -n e link add name wg0 up type wireguard; on e wg set wg0 listen-port 51820',
  );
  const { error } = await json('e', 'init --encryption wireguard --detach');
  expect(error).toMatchObject({ exitCode: 7, text: expect.stringContaining('WireGuard device wg0') });
  await shell(
    `on e tsflannel init --encryption wireguard --detach ${/"(--wireguard-port \d+)"/.exec(error.fix)?.[1]}`,
  );
  expect(await shell('on e wg show flannel-wg listen-port')).toBe('51821\n');
  await shell('on e tsflannel down --purge --yes');
});

test.each([
  ['the device is deleted', 'ip link delete flannel-wg'],
  ['a peer is removed', 'wg set flannel-wg peer "$(on b wg show flannel-wg public-key)" remove'],
  [
    'a peer gets more addresses',
    'wg set flannel-wg peer "$(on b wg show flannel-wg public-key)" allowed-ips 0.0.0.0/0',
  ],
  ['key and port are changed', 'wg set flannel-wg listen-port 51829 private-key /dev/null'],
  ['600 non-members are added as peers', 'wg addconf flannel-wg strangers'],
])('the agent repairs the WireGuard setup when %s', async (_, damage) => {
  await shell(`
    printf '[Peer]\\nPublicKey = %042dA=\\n' $(seq 600) >strangers
    settings() { on a wg showconf flannel-wg | sort; }
    is_as_before() { [ "$(settings)" = "$before" ]; }
    before=$(settings)
    on a ${damage}
    await is_as_before
    all_talk`);
});

test("rekey replaces a host's key without breaking an open connection", async () => {
  const before = (await shell('on c wg show flannel-wg public-key')).trim();
  const { publicKey } = await onceAllRespond(() => json('c', 'rekey'));
  await shell(`await on a sh -c 'wg show flannel-wg peers | grep -F ${publicKey}'`);
  await connectionLives('rekeyed');
  expect(await shell('on c wg show flannel-wg public-key')).toBe(`${publicKey}\n`);
  await passes('a has dropped the former key', async () => {
    expect(await shell('on a wg show flannel-wg peers')).not.toContain(before);
  });
});

test('a host without its agent stays connected and encrypted, and blocks a change that it would miss', async () => {
  await shell('kill -9 "$(cat /srv/b/run/agent.pid)"; all_talk');
  for (const { error } of [await json('a', 'rekey'), await configure({})])
    expect(error).toMatchObject({ exitCode: 9, text: expect.stringContaining('agent on b is unreachable') });
  await shell('ip -n b route flush proto 139');
  expect(clearText(await onTheWire('unanswered cb 10.5.1.2'))).toEqual([]);
  await shell('on b tsflannel agent --detach; all_talk');
});

test('with "sites" only packets that leave the L2 are encrypted, here over IPv6 and with a preshared key', async () => {
  const WireGuard = { Mode: 'ipv6', ListenPort: 51821, PSK, PersistentKeepaliveInterval: 25 };
  const changed = await onceAllRespond(() => configure({ Encryption: 'sites', WireGuard }));
  expect(JSON.stringify(changed)).not.toContain(PSK);
  const tunnel = { path: 'wireguard', mtu: 1420, wireguard: { endpoint: '[2001:db8:2::3]:51821' } };
  await prints('status', { peers: [{ path: 'direct' }, tunnel] });
  await connectionLives('sites');
  const clear = clearText(await onTheWire('all_talk')).join('\n');
  expect(clear).toContain('10.5.1.2 > 10.5.2.2');
  expect(clear).not.toMatch(/10\.5\.3\.|fd05:0:0:3:/);
  expect(await shell('on c wg showconf flannel-wg')).toContain(`PresharedKey = ${PSK}`);
  expect(await shell('on a tsflannel doctor --bundle bundle || true; zcat -f bundle')).not.toContain(PSK);
});

test('encryption can be turned off without breaking an open connection', async () => {
  await onceAllRespond(() => configure({}));
  await pathsAre('direct', 'vxlan');
  await connectionLives('clear');
  await shell('all_talk');
  await becomes('the WireGuard devices', () => shell('ip -n a link show type wireguard'), '', SLOW_MS);
});

test('a host with plain wg and the settings of "paths --json" is reached like any other', async () => {
  await onceAllRespond(() => configure(ENCRYPTED));
  await pathsAre('wireguard', 'wireguard');
  const tunnel = { path: 'wireguard', wireguard: { endpoint: /:51820$/ } };
  const peers: PeerStatus[] = await becomes(
    'the paths of c',
    () => json('c', 'paths'),
    [tunnel, tunnel],
    SLOW_MS,
  );
  const settings = peers.map(
    ({ wireguard: peer }) =>
      `peer ${peer?.publicKey} endpoint ${peer?.endpoint} allowed-ips ${peer?.allowedIps}`,
  );
  await shell(`
    on c wg show flannel-wg private-key >c.key
    on c tsflannel down --yes
    plain_wireguard c c.key ${settings.join(' ')}
    all_talk`);
  await pathsAre('wireguard', 'wireguard');
});

test('a host without WireGuard support is rejected at join, and does not become a member', async () => {
  // All hosts share one kernel, so the obstacle is a name in use and not a missing module. The same check finds both.
  await shell('make_host d near 1; ip -n d link add name flannel-wg type bridge');
  const { token } = await json('a', 'token create');
  const { error } = await json('d', `join ${token} 10.99.1.1 --learner --detach`);
  expect(error).toMatchObject({ code: 'wireguard-unavailable', exitCode: 7 });
  expect(await json('a', 'members')).toHaveLength(3);
});

test("hosts move from flannel's wireguard backend one by one, and keep their keys", async () => {
  const keys = lines(
    await shell(`
    for host in a b c; do on $host tsflannel down --purge --yes >&2; wg genkey | tee $host.key | wg pubkey; done
    ip -n c link delete flannel-wg`),
  );
  const hosts = keys.map((PublicKey, place) => {
    const [number, site] = [place + 1, place === 2 ? 2 : 1];
    const addresses = { PublicIP: `10.99.${site}.${number}`, PublicIPv6: `2001:db8:${site}::${number}` };
    const lease = JSON.stringify({ ...addresses, BackendType: 'wireguard', BackendData: { PublicKey } });
    return {
      entry: `/coreos.com/network/subnets/10.5.${number}.0-24&fd05:0:0:${number}::-64\n${lease}`,
      peer: `peer ${PublicKey} preshared-key psk endpoint ${addresses.PublicIP}:51820 allowed-ips 10.5.${number}.0/24,fd05:0:0:${number}::/64`,
    };
  });
  const config = JSON.stringify({ ...NETWORK, Backend: { Type: 'wireguard', Mode: 'ipv4', PSK } });
  await shell(`
    echo '${['/coreos.com/network/config', config, ...hosts.map(({ entry }) => entry)].join('\n')}' >dump
    echo ${PSK} >psk
    for host in b c; do plain_wireguard $host $host.key ${hosts.map(({ peer }) => peer).join(' ')}; done`);
  expect((await json('a', 'init --import-flannel dump --detach')).error).toMatchObject({
    code: 'flannel-key-missing',
  });
  const { token } = JSON.parse(
    await shell(
      'on a env WIREGUARD_KEY_FILE=/root/a.key tsflannel init --import-flannel dump --detach --json',
    ),
  );
  const key = await shell(`
    all_talk
    ip -n b link delete flannel-wg # as flanneld does when it is stopped
    on b env WIREGUARD_KEY_FILE=/root/b.key tsflannel join ${token} 10.99.1.1 --adopt-flannel --detach >&2
    all_talk
    on b wg show flannel-wg public-key`);
  expect(key.trim()).toBe(keys[1]);
});
