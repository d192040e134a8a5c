/**
 * The WireGuard tunnel of two agents beside one that is made by hand, in turns in one virtual machine. All four hosts have the
 * rules that Docker needs for its containers. The machine is emulated, so only the ratios mean something. The agents are
 * stopped first: packets do not pass them, and under emulation their probes would be most of the noise.
 */
import { join } from 'node:path';
import { repository } from '../support/packages.ts';
import { Machine } from '../vm/machine.ts';
import { type Summary, summary } from './statistics.ts';

const PAIRS = 31;
const SETUP = `
  . ./hosts.sh
  systemctl stop docker.socket docker containerd
  make_hosts; make_host d near 1; make_host e near 1
  for host in a b d e; do
    on $host sysctl -qw net.ipv4.ip_forward=1
    on $host iptables-restore <<END
*filter
:DOCKER-USER -
-A FORWARD -j DOCKER-USER
-A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A FORWARD -i docker0 -j ACCEPT
COMMIT
*nat
-A POSTROUTING -s 10.5.0.0/16 ! -d 10.5.0.0/16 -j MASQUERADE
COMMIT
END
  done
  token=$(on a tsflannel init --encryption wireguard --detach | grep -o 'tsf1[^ ]*')
  on b tsflannel join $token 10.99.1.1 --detach
  await on a nft list set ip tsflannel mtu-1440
  await on ca ping -c 1 10.5.2.2
  kill $(cat /srv/a/run/agent.pid) $(cat /srv/b/run/agent.pid)
  wg genkey >d.key; wg genkey >e.key
  plain_wireguard d d.key peer $(wg pubkey <e.key) endpoint 10.99.1.5:51820 allowed-ips 10.5.5.0/24
  plain_wireguard e e.key peer $(wg pubkey <d.key) endpoint 10.99.1.4:51820 allowed-ips 10.5.4.0/24
  for container in cb ce; do on $container iperf3 --server --daemon; done
  await on cd ping -c 1 10.5.5.2`;

/** Both ratios are 1 where the agents' tunnel is as fast as the one made by hand, and less where it is slower. */
export interface WireguardFigures {
  readonly throughputRatio: Summary | null;
  readonly roundTripRatio: Summary | null;
}

export async function measureWireguard(progress: (text: string) => void): Promise<WireguardFigures> {
  progress('WireGuard in a virtual machine');
  const machine = await Machine.start(1);
  try {
    await machine.install();
    await machine.put(join(repository, 'test/vm/hosts.sh'), 'hosts.sh');
    await machine.shell(SETUP);
    const [throughput, roundTrip]: [number[], number[]] = [[], []];
    for (let pair = 0; pair < PAIRS; pair++) {
      const ours = await measure(machine, 'ca', '10.5.2.2');
      const byHand = await measure(machine, 'cd', '10.5.5.2');
      throughput.push(ours.bitsPerSecond / byHand.bitsPerSecond);
      roundTrip.push(byHand.rttMs / ours.rttMs);
    }
    return { throughputRatio: summary(throughput), roundTripRatio: summary(roundTrip) };
  } finally {
    await machine.stop();
  }
}

async function measure(machine: Machine, from: string, to: string) {
  const output = await machine.shell(
    `ip netns exec ${from} sh -ec 'ping -q -f -c 200 ${to}; iperf3 --json --time 2 --client ${to}'`,
  );
  return {
    rttMs: Number(/mdev = [\d.]+\/([\d.]+)/.exec(output)?.[1]),
    bitsPerSecond: Number(JSON.parse(output.slice(output.indexOf('{'))).end.sum_received.bits_per_second),
  };
}
