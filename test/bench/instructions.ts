/**
 * Counts the CPU instructions that packets between two containers cost on each kind of path: as the agents set it up,
 * with `--fast-path`, and made by hand. They are counted in a virtual machine, for both hosts, the switch and the
 * programs at the ends together. All hosts have the rules that Docker needs. The agents are killed first, because
 * packets do not pass through them.
 */
import { join } from 'node:path';
import { repository } from '../support/packages.ts';
import { Machine } from '../vm/machine.ts';
import { summary } from './statistics.ts';

interface Cost {
  /** The instructions for one byte over TCP and its answer. */
  readonly roundTrip: number;
  /** The instructions for 1,000 bytes of one TCP stream. */
  readonly kilobyte: number;
}

export type PathCosts = Readonly<Record<'fastPath' | 'byAgent' | 'byHand', Cost>>;
export type Instructions = Readonly<Record<'direct' | 'vxlan' | 'wireguard', PathCosts>>;

const STREAMS = 5;
/**
 * For each kind of path: the options of `init`, the device, and the commands that make the path from `$host` to `$peer`
 * by hand.
 */
const KINDS = {
  direct: ['', 'eth0', 'ip -n $host route add 10.5.$n.0/24 via 10.99.1.$n'],
  vxlan: [
    '--backend vxlan',
    'flannel.1',
    `ip -n $host link add name flannel.1 up address 2:0:0:0:0:$(number $host) type vxlan id 1 dstport 8472 dev eth0 nolearning
     ip -n $host address add 10.5.$(number $host).0/32 dev flannel.1
     ip -n $host neighbour add 10.5.$n.0 lladdr 2:0:0:0:0:$n dev flannel.1
     bridge -n $host fdb add 2:0:0:0:0:$n dev flannel.1 dst 10.99.1.$n
     ip -n $host route add 10.5.$n.0/24 via 10.5.$n.0 dev flannel.1 onlink`,
  ],
  wireguard: [
    '--encryption wireguard',
    'flannel-wg',
    'plain_wireguard $host $host.key peer $(wg pubkey <$peer.key) endpoint 10.99.1.$n:51820 allowed-ips 10.5.$n.0/24',
  ],
} as const;

export async function countInstructions(progress: (text: string) => void): Promise<Instructions> {
  progress('instructions in a virtual machine');
  const machine = await Machine.start(1, 'instructions');
  const shell = (script: string): Promise<string> => machine.shell(`. ./hosts.sh\n${script}`);
  const cost = async (from: string, to: string): Promise<Cost> => {
    const roundTrip = Number(await shell(`round_trips ${from} ${to} 500`));
    const samples: number[] = [];
    while (samples.length < STREAMS) {
      // With this window no queue overflows, so the machine never waits for a retransmission.
      const { end } = JSON.parse(
        await shell(`on ${from} iperf3 --json --time 1 --window 200K --client ${to}`),
      );
      samples.push(Math.round(8e12 / end.sum_received.bits_per_second));
    }
    return { roundTrip, kilobyte: summary(samples)?.p50 ?? Number.NaN };
  };
  const costs = async (kind: keyof Instructions): Promise<PathCosts> => {
    await shell(setup(kind));
    const fastPath = await cost('ca', '10.5.2.2');
    await shell(
      'for host in a b; do on $host nft "delete table ip tsflannel-fast; delete table netdev tsflannel-fast"; done',
    );
    const all = { fastPath, byAgent: await cost('ca', '10.5.2.2'), byHand: await cost('cd', '10.5.5.2') };
    await shell('kill $(ip netns pids cb) $(ip netns pids ce); ip -all netns delete; rm -r /srv/*');
    progress(`${kind} ${JSON.stringify(all)}`);
    return all;
  };
  try {
    await machine.install();
    await machine.put(join(repository, 'test/vm/hosts.sh'), 'hosts.sh');
    await shell('systemctl stop docker.socket docker containerd; wg genkey >d.key; wg genkey >e.key');
    return {
      direct: await costs('direct'),
      vxlan: await costs('vxlan'),
      wireguard: await costs('wireguard'),
    };
  } finally {
    await machine.stop();
  }
}

/** The script that connects the hosts a and b by agents, and d and e by hand. */
function setup(kind: keyof Instructions): string {
  const [options, device, byHand] = KINDS[kind];
  return `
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
    token=$(on a tsflannel init ${options} --fast-path --detach | grep -o 'tsf1[^ ]*')
    on b tsflannel join $token 10.99.1.1 --fast-path --detach
    await sh -c 'ip -n a route get 10.5.2.2 | grep ${device} && ip -n b route get 10.5.1.2 | grep ${device}'
    for host in a b; do await on $host nft list table ip tsflannel-fast; done
    await on ca ping -c 1 10.5.2.2
    kill -9 $(cat /srv/a/run/agent.pid /srv/b/run/agent.pid)
    . /srv/a/subnet.env
    for container in ca cb cd ce; do ip -n $container link set eth0 mtu $FLANNEL_MTU; done
    for host in d e; do
      peer=$(echo $host | tr de ed); n=$(number $peer)
      ${byHand}
    done
    for container in cb ce; do on $container iperf3 --server --daemon; serve_echo $container; done
    await on cd ping -c 1 10.5.5.2`;
}
