/** `--fast-path` on a kernel that has flowtables, with the three hosts of hosts.sh. Each test begins where the last ended. */
import { join } from 'node:path';
import { afterAll, beforeAll, expect, test } from 'vitest';
import type { Status } from '../../src/api/status.ts';
import { repository } from '../support/packages.ts';
import { testsAreSteps } from '../support/steps.ts';
import { Machine } from './machine.ts';

const NETWORK = { Network: '10.5.0.0/16', EnableIPv6: true, IPv6Network: 'fd05::/48' };
/**
 * Leases of hosts that do not exist. They give the agent so many peers that it counts packets, and probes busy peers
 * often.
 */
const ABSENT = [21, 22, 23, 24, 25].map((n) => {
  const lease = { PublicIP: `10.99.2.${n}`, PublicIPv6: `2001:db8:2::${n}`, BackendType: 'host-gw' };
  return `/coreos.com/network/subnets/10.5.${n}.0-24&fd05:0:0:${n}::-64\n${JSON.stringify(lease)}\n`;
});
/**
 * The remote addresses of four connections of container ca, which last through all tests: each kind of path in each
 * family.
 */
const ENDS = ['10.5.2.2', 'fd05:0:0:2::2', '10.5.3.2', 'fd05:0:0:3::2'];
const FUNCTIONS = `
  . ./hosts.sh
  send() { word=$(date +%s%N); echo $word >>sent-$1; }
  echoes() { send $1; await grep -x $word received-$1; }
  forwarded() { on a nft list counter inet admin forwarded; }
  skips_rules() { before=$(forwarded); echoes $1 && [ "$(forwarded)" = "$before" ]; }
  all_fast() { for to in ${ENDS.join(' ')}; do await skips_rules $to; done; }
  dropped() { [ "$(on a nft list chain inet admin closed | grep -oP 'packets \\K[0-9]+')" -ge $1 ]; }
  stop_agent() { kill $(cat /srv/a/run/agent.pid); await test ! -e /srv/a/run/agent.pid; }
  route_is() { ip -n $1 route get $2 | grep "dev $3"; }
  `;

let machine: Machine;
const shell = (script: string) => machine.shell(FUNCTIONS + script);

testsAreSteps();
beforeAll(async () => {
  machine = await Machine.start();
  await machine.install();
  await machine.put(join(repository, 'test/vm/hosts.sh'), 'hosts.sh');
  const config = JSON.stringify({ ...NETWORK, Backend: { Type: 'host-gw' } });
  await shell(`
    systemctl stop docker.socket docker containerd; make_hosts
    echo '/coreos.com/network/config\n${config}\n${ABSENT.join('')}' >dump
    on a nft 'table inet admin { counter forwarded {}; chain closed { type filter hook forward priority 5; };
      chain seen { type filter hook forward priority 0; meta l4proto tcp counter name forwarded; }; }'
    token=$(on a tsflannel init --import-flannel dump --fast-path --detach | grep -o 'tsf1[^ ]*')
    for host in b c; do on $host tsflannel join $token 10.99.1.1 --learner --fast-path --detach; done
    all_talk; serve_echo cb; serve_echo cc
    for to in ${ENDS.join(' ')}; do
      touch sent-$to
      ip netns exec ca sh -c "tail -f sent-$to | busybox nc $to 7" >received-$to 2>&1 &
    done`);
});
afterAll(() => machine?.stop());

test('established connections bypass the firewall rules, and status and why report no problem', async () => {
  await shell('await route_is a 10.5.2.2 eth0; all_fast; on a tsflannel why 10.5.2.2');
  const { problems }: Status = JSON.parse(await shell('on a tsflannel status --json || true'));
  expect(problems.filter(({ code }) => /fast-path|firewall|foreign/.test(code))).toEqual([]);
});

test.each(['saddr', 'daddr'])(
  'a new rule that drops one direction (%s) cuts the connection',
  async (side) => {
    const last = await shell(`
    on a nft add rule inet admin closed ip ${side} 10.5.2.2 counter drop
    is_cut() { send 10.5.2.2; dropped 1; }
    await is_cut
    send 10.5.2.2; cut=$word
    await dropped 4
    grep -c $cut received-10.5.2.2 || true
    on a nft flush chain inet admin closed
    all_fast`);
    expect(last).toBe('0\n');
  },
);

test('a connection that the administrator marks skips the fast path and traverses all rules', async () => {
  const skipped = await shell(`
    on a nft add rule inet admin closed ip saddr 10.5.2.2 meta mark set 1
    meets_rules() { ! skips_rules 10.5.2.2; }
    await meets_rules
    for turn in 1 2 3 4 5; do meets_rules || echo skipped; done
    on a nft flush chain inet admin closed
    all_fast`);
  expect(skipped).toBe('');
});

test('packets of a fast-path connection from a different MAC are dropped', async () => {
  const arrived = await shell(`
    on wire nft 'table bridge forge { chain c { type filter hook prerouting priority -300;
      ip saddr 10.5.2.2 tcp sport 7 ether saddr set 02:00:00:00:00:99 counter; }; }'
    send 10.5.2.2
    await sh -c '! ip netns exec wire nft list table bridge forge | grep "packets [012] "'
    grep -c $word received-10.5.2.2 || true
    on wire nft delete table bridge forge
    all_fast`);
  expect(arrived).toBe('0\n');
});

test('fast-path packets are counted per peer, and connections fail over when the direct path fails', async () => {
  const count = async () => {
    const set = await shell('await skips_rules 10.5.2.2; on a nft list set netdev tsflannel-fast peers-24');
    return Number(/10\.5\.2\.0 counter packets (\d+)/.exec(set)?.[1]);
  };
  expect(await count()).toBeLessThan(await count());
  await shell(`
    all_fast
    on wire nft 'table bridge cloud { chain c { type filter hook prerouting priority -300;
      ip daddr 10.5.0.0/16 drop; ip6 daddr fd05::/48 drop; }; }'
    all_fast`);
  expect(await shell('ip -n a route get 10.5.2.2')).toContain('dev flannel.1');
});

test('the fast path is restored after the tunnel device is recreated or the table is flushed', async () => {
  await shell('ip -n a link delete flannel.1; all_fast; on a nft delete table ip tsflannel-fast; all_fast');
  expect(await shell('on a nft list flowtables ip')).toContain('flannel.1');
});

test('with encryption, a route that bypasses the tunnel carries no clear text', async () => {
  const packets = await shell(`
    on wire nft delete table bridge cloud
    echo '${JSON.stringify({ ...NETWORK, Encryption: 'wireguard' })}' >network.json
    on a tsflannel config set network.json --yes >&2
    for host in b c; do await route_is $host 10.5.1.2 flannel-wg; done
    await route_is a 10.5.2.2 flannel-wg; all_fast
    divert() {
      ip -n a route add 10.5.2.2 via 10.99.1.2
      for turn in 1 2 3 4 5; do send 10.5.2.2; echoes 10.5.3.2; done
      ip -n a route delete 10.5.2.2
      all_fast
    }
    capture wire 'tcp port 7' divert`);
  expect(packets.trim()).toBe('');
});

test('the fast path is removed when the agent stops, or by down after a kill', async () => {
  const tables = await shell(`
    stop_agent
    echoes 10.5.2.2
    kill -9 $(cat /srv/c/run/agent.pid); on c tsflannel down --yes >&2
    on a nft list tables; on c nft list tables`);
  expect(tables).toContain('table ip tsflannel');
  expect(tables).not.toContain('fast');
});
