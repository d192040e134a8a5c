/** Large rulesets of other programs, in the shape that kube-proxy and blocklists give them. Each Service has three endpoints. */
import { ipAdd, toIp } from '../../../src/lib/net/ip.ts';
import { transaction } from '../../../src/linux/firewall/iptables/iptables-text.ts';

export interface ForeignRules {
  /** The command that takes the scripts. */
  readonly tool: string;
  readonly load: readonly string[];
  /** The script for a moved endpoint or a new ban. `turn` counts from 1. */
  change(turn: number): string;
}

const ENDPOINTS = [0, 1, 2];
/** iptables-nft takes quadratic time for the chains of one transaction. */
const SERVICES_PER_LOAD = 100;

const numbers = (length: number): readonly number[] => Array.from({ length }, (_, number) => number);
const clusterIp = (service: number): string => ipAdd(toIp('10.96.1.0'), service);
const podIp = (service: number, endpoint: number): string =>
  ipAdd(toIp('10.129.0.0'), 4 * service + endpoint);
const bannedIp = (number: number): string => ipAdd(toIp('240.0.0.0'), 4 * number);
const hashOf = (number: number): string => `${number}`.padStart(16, 'A');
const emptied = (...chains: readonly string[]): readonly string[] =>
  chains.map((chain) => `:${chain} - [0:0]`);

/** Service 0 has the node port 30000, which each change moves up. */
export function iptablesServices(count: number, variant: 'nft' | 'legacy'): ForeignRules {
  const step = variant === 'nft' ? SERVICES_PER_LOAD : count;
  const chains = numbers(Math.ceil(count / step)).map((piece) => {
    const services = numbers(count).slice(piece * step, (piece + 1) * step);
    return transaction('nat', [
      ...emptied('KUBE-MARK-MASQ'),
      ...services.flatMap((service) => serviceChains(service, 0)),
    ]);
  });
  const jumps =
    transaction('filter', [...emptied('KUBE-KUBELET-CANARY'), '-A FORWARD -j KUBE-FORWARD']) +
    transaction('nat', [
      '-A PREROUTING -j KUBE-SERVICES',
      '-A OUTPUT -j KUBE-SERVICES',
      '-A POSTROUTING -j KUBE-POSTROUTING',
    ]);
  return {
    tool: `iptables-${variant}-restore --noflush --wait`,
    load: [...chains, iptablesSync(count, 0), jumps],
    change: (turn) => iptablesSync(count, turn),
  };
}

/** A sync rewrites the shared chains of both tables, and those of the Service that has changed. */
function iptablesSync(count: number, turn: number): string {
  const dispatch = (service: number): string =>
    `-A KUBE-SERVICES -d ${clusterIp(service)} -p tcp --dport 80 -m comment --comment "shop/app-${service}:http cluster IP" -j KUBE-SVC-${hashOf(service)}`;
  const filter = [
    ...emptied('KUBE-FORWARD'),
    '-A KUBE-FORWARD -m conntrack --ctstate INVALID -j DROP',
    '-A KUBE-FORWARD -m mark --mark 0x4000/0x4000 -j ACCEPT',
  ];
  const nat = [
    ...emptied('KUBE-SERVICES', 'KUBE-NODEPORTS', 'KUBE-POSTROUTING', 'KUBE-MARK-MASQ'),
    ...serviceChains(0, turn),
    ...numbers(count).map(dispatch),
    '-A KUBE-SERVICES -m addrtype --dst-type LOCAL -j KUBE-NODEPORTS',
    `-A KUBE-NODEPORTS -p tcp --dport ${30_000 + turn} -j KUBE-SVC-${hashOf(0)}`,
    '-A KUBE-MARK-MASQ -j MARK --or-mark 0x4000',
    '-A KUBE-POSTROUTING -m mark --mark 0x4000/0x4000 -j MASQUERADE',
  ];
  return transaction('filter', filter) + transaction('nat', nat);
}

function serviceChains(service: number, turn: number): readonly string[] {
  const chain = `KUBE-SVC-${hashOf(service)}`;
  const endpoints = ENDPOINTS.flatMap((endpoint) => {
    const target = `KUBE-SEP-${hashOf(4 * service + endpoint)}`;
    const ip = podIp(service + turn, endpoint);
    return [
      ...emptied(target),
      `-A ${target} -s ${ip} -j KUBE-MARK-MASQ`,
      `-A ${target} -p tcp -j DNAT --to-destination ${ip}:8080`,
      `-A ${chain} -m statistic --mode random --probability ${1 / (ENDPOINTS.length - endpoint)} -j ${target}`,
    ];
  });
  return [...emptied(chain), `-A ${chain} ! -s 10.128.0.0/11 -j KUBE-MARK-MASQ`, ...endpoints];
}

export function nftablesServices(count: number): ForeignRules {
  const chainOf = (service: number): string => `service-${hashOf(service)}-shop/app/tcp/http`;
  const chains = (service: number, turn: number): string => {
    const ips = ENDPOINTS.map((endpoint) => podIp(service + turn * count, endpoint));
    const targetOf = (ip: string): string => `endpoint-${hashOf(service)}-shop/app/tcp/http__${ip}/8080`;
    const choices = ips.map((ip, index) => `${index} : goto ${targetOf(ip)}`);
    return [
      ...ips.map(
        (ip) =>
          `chain ${targetOf(ip)} { ip saddr ${ip} jump masquerading; meta l4proto tcp dnat to ${ip}:8080; }`,
      ),
      `chain ${chainOf(service)} { numgen random mod 3 vmap { ${choices.join()} }; }`,
    ].join('\n');
  };
  const elements = numbers(count).map(
    (service) => `${clusterIp(service)} . tcp . 80 : goto ${chainOf(service)}`,
  );
  const table = `table ip kube-proxy {
    chain masquerading { mark set mark or 0x4000; }
    ${numbers(count)
      .map((service) => chains(service, 0))
      .join('\n')}
    map service-ips { type ipv4_addr . inet_proto . inet_service : verdict; elements = { ${elements.join()} }; }
    chain nat-prerouting { type nat hook prerouting priority -100; ip daddr . meta l4proto . th dport vmap @service-ips; }
  }\n`;
  return {
    tool: 'nft -f -',
    load: [table],
    change: (turn) =>
      `flush chain ip kube-proxy ${chainOf(0)}\ntable ip kube-proxy {\n${chains(0, turn)}\n}\n`,
  };
}

/** A set as CrowdSec keeps it, or with `interval` one of ranges, as for countries. */
export function blocklistSet(count: number, flag: 'timeout' | 'interval'): ForeignRules {
  const table = `table inet blocklist {
    set banned { type ipv4_addr; flags ${flag}; elements = { ${numbers(count).map(bannedIp).join()} }; }
    chain arriving { type filter hook input priority -10; ip saddr @banned drop; }
  }\n`;
  return {
    tool: 'nft -f -',
    load: [table],
    change: (turn) => `add element inet blocklist banned { ${bannedIp(count + turn)} }\n`,
  };
}

/** A rule for each address, as fail2ban writes them. */
export function blocklistChain(count: number): ForeignRules {
  const ban = (number: number): string => `-A f2b-sshd -s ${bannedIp(number)} -j REJECT`;
  return {
    tool: 'iptables-nft-restore --noflush',
    load: [
      transaction('filter', [
        ...emptied('f2b-sshd'),
        '-A INPUT -p tcp --dport 22 -j f2b-sshd',
        ...numbers(count).map(ban),
      ]),
    ],
    change: (turn) => transaction('filter', [ban(count + turn)]),
  };
}
