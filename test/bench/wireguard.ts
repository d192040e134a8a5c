/**
 * The WireGuard tunnel of two agents beside one that is made by hand, in turns in one virtual machine. All four hosts have the
 * rules that Docker needs for its containers. The machine is emulated, so only the ratios mean something. The agents are
 * stopped first: packets do not pass them, and under emulation their probes would be most of the noise.
 */
import { join } from 'node:path';
import { repository } from '../support/packages.ts';
import { Machine } from '../vm/machine.ts';
import { type Summary, summary } from './statistics.ts';

/** A container, and the address of the container at the other end of its tunnel. */
type Path = readonly [from: string, to: string];

const OURS: Path = ['ca', '10.5.2.2'];
const BY_HAND: Path = ['cd', '10.5.5.2'];
const PING_PAIRS = 151;
const STREAM_PAIRS = 31;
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
    return {
      roundTripRatio: await ratios(PING_PAIRS, (path) => roundTripsPerSecond(machine, path)),
      throughputRatio: await ratios(STREAM_PAIRS, (path) => bitsPerSecond(machine, path)),
    };
  } finally {
    await machine.stop();
  }
}

/** The speed of our tunnel divided by that of the hand-made one. Each goes first in every other pair. */
async function ratios(pairs: number, speedOf: (path: Path) => Promise<number>): Promise<Summary | null> {
  const samples: number[] = [];
  for (let pair = 0; pair < pairs; pair++)
    samples.push(
      pair % 2 === 0
        ? (await speedOf(OURS)) / (await speedOf(BY_HAND))
        : 1 / ((await speedOf(BY_HAND)) / (await speedOf(OURS))),
    );
  return summary(samples);
}

/** Takes the median of the pings, because a single pause of the emulator would decide their mean. */
async function roundTripsPerSecond(machine: Machine, [from, to]: Path): Promise<number> {
  const output = await machine.shell(`ip netns exec ${from} ping -n -A -c 41 ${to} >pings; cat pings`);
  const rates = [...output.matchAll(/time=([\d.]+)/g)].map(([, ms]) => 1000 / Number(ms));
  return summary(rates)?.p50 ?? Number.NaN;
}

async function bitsPerSecond(machine: Machine, [from, to]: Path): Promise<number> {
  const output = await machine.shell(`ip netns exec ${from} iperf3 --json --time 2 --client ${to}`);
  return Number(JSON.parse(output).end.sum_received.bits_per_second);
}
