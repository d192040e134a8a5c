/** The iptables rules of the hosts that tsflannel is compared with, as input for `iptables-restore --noflush`. Pure. */
import { table } from './packet-docker-rules.ts';

/** Accepts traffic between the containers of `network`, and masquerades their other traffic. */
export function manualRules(network: string, hasDocker: boolean): string {
  const between = `-s ${network} -d ${network}`;
  return [
    table('filter', [`-I ${hasDocker ? 'DOCKER-USER' : 'FORWARD'} ${between} -j ACCEPT`]),
    table('nat', [`-I POSTROUTING ${between} -j RETURN`, `-A POSTROUTING -s ${network} -j MASQUERADE`]),
    // Docker 28 and later drop packets that are routed to a container.
    hasDocker ? table('raw', [`-I PREROUTING ${between} -j ACCEPT`]) : '',
  ].join('');
}

/** The rules of `flanneld --ip-masq` on the host with `subnet`, without their comments. */
export function flannelRules(network: string, subnet: string): string {
  const multicast = network.includes(':') ? 'ff00::/8' : '224.0.0.0/4';
  const masquerading = [
    '-m mark --mark 0x4000/0x4000 -j RETURN',
    `-s ${subnet} -d ${network} -j RETURN`,
    `-s ${network} -d ${subnet} -j RETURN`,
    `! -s ${network} -d ${subnet} -j RETURN`,
    `-s ${network} ! -d ${multicast} -j MASQUERADE --random-fully`,
    `! -s ${network} -d ${network} -j MASQUERADE --random-fully`,
  ];
  const filter = [
    ':FLANNEL-FWD - [0:0]',
    '-A FORWARD -j FLANNEL-FWD',
    `-A FLANNEL-FWD -s ${network} -j ACCEPT`,
    `-A FLANNEL-FWD -d ${network} -j ACCEPT`,
  ];
  const nat = [
    ':FLANNEL-POSTRTG - [0:0]',
    '-A POSTROUTING -j FLANNEL-POSTRTG',
    ...masquerading.map((rule) => `-A FLANNEL-POSTRTG ${rule}`),
  ];
  return table('filter', filter) + table('nat', nat);
}

/** flannel's rules, and the two accepts with which it works while Docker 28 keeps its protection. */
export function protectedFlannelRules(network: string, subnet: string): string {
  const accept = `-s ${network} -d ${network} -j ACCEPT`;
  return (
    flannelRules(network, subnet) +
    table('filter', [`-I DOCKER-USER ${accept}`]) +
    table('raw', [`-I PREROUTING ${accept}`])
  );
}
