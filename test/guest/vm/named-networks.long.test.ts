/**
 * Named networks on a distribution's kernel, which has WireGuard and filters bridge ports, with the hosts of hosts.sh and
 * containers without Docker. Each test begins where the last one ended.
 */
import { join } from 'node:path';
import { afterAll, beforeAll, beforeEach, expect, onTestFailed, test } from 'vitest';
import { repository } from '../../support/repository.ts';
import { testsAreSteps } from '../../support/steps.ts';
import { Machine } from './machine.ts';

/** attach HOST CONTAINER N LAST-BYTE: connects a container to the network 10.N.0.0/16, and creates the bridge as Docker would. */
const ATTACH = `attach() {
  slice=10.$3.$(number $1)
  await on $1 sh -c "nft list set ip tsflannel-networks tsf-slices-24 | grep $slice.0"
  bridge=$(on $1 nft list set ip tsflannel-networks tsf-slices-24 | grep -o "tsfl-[0-9a-f]*. . $slice.0" | cut -c 1-15)
  if ip -n $1 link add name $bridge up type bridge 2>/dev/null; then ip -n $1 address add $slice.1/16 dev $bridge; fi
  test -e /run/netns/$2 || make_namespace $2
  ip -n $1 link add name $2-$3 up master $bridge type veth peer name eth$3 netns $2
  ip -n $2 link set eth$3 up mtu 1450
  ip -n $2 address add $slice.$4/16 dev eth$3
  ip -n $2 route replace default via $slice.1
}`;

let machine: Machine;
const shell = (script: string): Promise<string> => machine.shell(`. ./hosts.sh\n${ATTACH}\n${script}`);

testsAreSteps();
beforeAll(async () => {
  machine = await Machine.start();
  await machine.install();
  await machine.put(join(repository, 'test/guest/vm/hosts.sh'), 'hosts.sh');
  await shell(`
    systemctl stop docker.socket docker containerd
    make_hosts
    on a sysctl -qew net.bridge.bridge-nf-call-iptables=0
    token=$(on a tsflannel init --encryption wireguard --detach | grep -o 'tsf1[^ ]*' | head -n 1)
    on b tsflannel join $token 10.99.1.1 --learner --detach
    on a tsflannel network create shop --subnet 10.6.0.0/16
    on a tsflannel network create blog --subnet 10.7.0.0/16
    attach a shop-a 6 2; attach b shop-b 6 2; attach a blog-a 7 2; attach b blog-b 7 2`);
});
beforeEach(() =>
  onTestFailed(async () => void process.stderr.write(await shell('tail -n 15 /srv/*/run/agent.log'))),
);
afterAll(() => machine?.stop());

test('named networks go through WireGuard, also with packets that are too long for it, and stay apart', async () => {
  await shell('await on shop-a ping -c 1 -W 2 10.6.2.2; await on blog-b ping -c 1 -W 2 -s 1422 10.7.1.2');
  expect(await shell("capture wire 'net 10.6.0.0/15' on shop-a ping -c 2 10.6.2.2")).not.toContain('10.6.');
  await shell('unanswered blog-a 10.6.2.2; unanswered ca 10.6.2.2; unanswered b 10.6.1.2');
});

test('without br_netfilter, a container on two networks does not pass packets from one into the other', async () => {
  await shell(`
    attach a proxy 6 3; attach a proxy 7 3
    on proxy sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.eth7.rp_filter=0
    await on blog-a ping -c 1 -W 2 10.7.1.3
    ip -n blog-a route add 10.6.0.0/16 via 10.7.1.3
    ip -n blog-a address add 10.6.1.200/32 dev lo`);
  const pings = 'unanswered blog-a 10.6.1.2; unanswered blog-a -I 10.6.1.200 10.6.1.2';
  expect(await shell(`send() { ${pings}; }; capture shop-a icmp send`)).not.toContain('echo request');
});

test('without br_netfilter, a gateway container passes on replies, and nothing else from outside the cluster', async () => {
  const ping = 'unanswered proxy -I 192.0.2.1 10.6.1.2';
  await shell('ip -n proxy address add 192.0.2.1/32 dev lo');
  expect(await shell(`send() { ${ping}; }; capture shop-a icmp send`)).not.toContain('echo request');
  await shell('ip -n shop-a route add 192.0.2.1 via 10.6.1.3; await on shop-a ping -c 1 -W 2 192.0.2.1');
});

test("a container cannot answer ARP for another host's address", async () => {
  await shell(`
    ip -n proxy address add 10.6.2.99/32 dev eth6
    unanswered shop-a 10.6.2.99`);
});

test('the service raises the neighbour limits and installs the boot filter, and a purge undoes both', async () => {
  const dropIn = '/etc/systemd/system/docker.service.d/tsflannel-networks.conf';
  const limit = 'cat /proc/sys/net/ipv4/neigh/default/gc_thresh3';
  const before = await shell(limit);
  await shell(`
    tsflannel init --detach --timeout 300s
    tsflannel network create shop --subnet 10.6.0.0/16 --timeout 300s
    await test -e ${dropIn}
    await sh -c '${limit} | grep -x 32768'
    systemctl stop tsflannel
    tsflannel down
    test -e ${dropIn}
    tsflannel down --purge --yes`);
  expect(await shell(`${limit}; ls ${dropIn} 2>/dev/null || true`)).toBe(before);
});
