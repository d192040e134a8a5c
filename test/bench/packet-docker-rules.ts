/** The rules of Docker 28.5 as input for `iptables-restore --noflush`, added in the steps in which Docker adds them. Pure. */
import { cidrOf } from '../../src/lib/net/cidr.ts';
import { type Family, ipOfCidr } from '../../src/lib/net/ip.ts';

export interface Bridge {
  readonly device: string;
  /** The bridge's addresses with prefix length, IPv4 first: `10.5.1.1/24`. */
  readonly gateways: readonly string[];
  /** Whether the gateway mode is nat-unprotected. */
  readonly isUnprotected: boolean;
  readonly masquerades: boolean;
}

const FILTER_CHAINS = ['', '-BRIDGE', '-CT', '-FORWARD', '-ISOLATION-STAGE-1', '-ISOLATION-STAGE-2', '-USER'];

/** The rules in a container on a user-defined network. They turn connection tracking on in its namespace. */
export const EMBEDDED_DNS_RULES: string = table('nat', [
  ':DOCKER_OUTPUT - [0:0]',
  ':DOCKER_POSTROUTING - [0:0]',
  '-A OUTPUT -d 127.0.0.11 -j DOCKER_OUTPUT',
  '-A POSTROUTING -d 127.0.0.11 -j DOCKER_POSTROUTING',
  ...['tcp', 'udp'].flatMap((protocol) => [
    `-A DOCKER_OUTPUT -d 127.0.0.11 -p ${protocol} --dport 53 -j DNAT --to-destination 127.0.0.11:35353`,
    `-A DOCKER_POSTROUTING -s 127.0.0.11 -p ${protocol} --sport 35353 -j SNAT --to-source :53`,
  ]),
]);

/** The rules of an engine without networks. It sets the policy of a family whose forwarding it turns on. */
export function engineRules(family: Family, turnsForwardingOn: boolean): string {
  const filter = [
    ...(turnsForwardingOn ? [':FORWARD DROP [0:0]'] : []),
    ...FILTER_CHAINS.map((suffix) => `:DOCKER${suffix} - [0:0]`),
    '-A FORWARD -j DOCKER-USER',
    '-A FORWARD -j DOCKER-FORWARD',
    '-A DOCKER-FORWARD -j DOCKER-CT',
    '-A DOCKER-FORWARD -j DOCKER-ISOLATION-STAGE-1',
    '-A DOCKER-FORWARD -j DOCKER-BRIDGE',
  ];
  const nat = [
    ':DOCKER - [0:0]',
    '-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER',
    `-A OUTPUT ! -d ${family === 4 ? '127.0.0.0/8' : '::1'} -m addrtype --dst-type LOCAL -j DOCKER`,
  ];
  return table('filter', filter) + table('nat', nat);
}

/** The rules for the one family of a bridge in which it has the address `gateway`. */
export function bridgeRules(bridge: Bridge, gateway: string): string {
  const { device, isUnprotected, masquerades } = bridge;
  const filter = table('filter', [
    `-A DOCKER ! -i ${device} -o ${device} -j ${isUnprotected ? 'ACCEPT' : 'DROP'}`,
    `-A DOCKER-BRIDGE -o ${device} -j DOCKER`,
    `-A DOCKER-CT -o ${device} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT`,
    `-A DOCKER-FORWARD -i ${device} -j ACCEPT`,
    `-A DOCKER-ISOLATION-STAGE-1 -i ${device} ! -o ${device} -j DOCKER-ISOLATION-STAGE-2`,
    `-I DOCKER-ISOLATION-STAGE-2 -o ${device} -j DROP`,
  ]);
  if (!masquerades) return filter;
  return filter + table('nat', [`-I ${masquerading(device, gateway)}`, `-I DOCKER -i ${device} -j RETURN`]);
}

/** The change of the rules when a masquerading bridge gets another address. */
export function renumberingRules(device: string, from: string, to: string): string {
  return table('nat', [`-D ${masquerading(device, from)}`, `-I ${masquerading(device, to)}`]);
}

/** The drops of packets that are routed to these containers of a protected bridge. */
export function containerRules(device: string, addresses: readonly string[]): string {
  return table(
    'raw',
    addresses.map((address) => `-A PREROUTING -d ${address} ! -i ${device} -j DROP`),
  );
}

export function table(name: string, lines: readonly string[]): string {
  return `*${name}\n${lines.join('\n')}\nCOMMIT\n`;
}

export function subnetOf(gateway: string): string {
  return cidrOf(ipOfCidr(gateway), Number(gateway.replace(/.*\//, '')));
}

function masquerading(device: string, gateway: string): string {
  return `POSTROUTING -s ${subnetOf(gateway)} ! -o ${device} -j MASQUERADE`;
}
