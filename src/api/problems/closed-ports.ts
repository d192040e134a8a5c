/** Ports that other hosts need and this host's firewall drops, and all advice to open a port. */
import { type Cidr, cidrFamily, toCidr } from '../../lib/net/cidr.ts';
import type { Traits } from '../status.ts';
import { commandWord, define, list } from './definition.ts';
import { nowAndPermanently } from './firewalld.ts';
import { iptablesPosition, keepAdvice, nftPosition, type RulePlace } from './rule-place.ts';

export interface Port {
  readonly protocol: 'tcp' | 'udp';
  readonly port: number;
}

/** Ports to open on one interface. */
export interface Opening {
  readonly iface: string;
  /** The senders; null if their addresses are unknown or may change. */
  readonly from: Cidr | null;
  /**
   * Set if the senders reach the ports through the container network, as for forwarded ports. The ports then need not
   * be open to any other sender.
   */
  readonly isTransit?: true;
  readonly ports: readonly Port[];
}

/** The part of the firewall that drops the packets. Its kind decides how to open the ports. */
export type Obstacle =
  /** A zone of firewalld. `sourceZones` select senders by address, and might apply to the hosts instead of `zone`. */
  | { readonly kind: 'firewalld'; readonly zone: string; readonly sourceZones: readonly string[] }
  /** A rich rule or a policy, which an open port does not override. */
  | { readonly kind: 'firewalld-rule'; readonly rule: string }
  /** ufw. `isDenied` is true if a user's rule drops the packets, and not the default policy. */
  | { readonly kind: 'ufw'; readonly isDenied: boolean }
  | { readonly kind: 'rule'; readonly rule: string; readonly place: RulePlace };

export interface ClosedPorts {
  readonly obstacle: Obstacle;
  readonly openings: readonly Opening[];
}

/** The most openings in one piece of advice. The rest are shown once the user has applied these. */
const OPENINGS_MAX = 8;

const OPENINGS: readonly Opening[] = [
  {
    iface: 'eth0',
    from: toCidr('10.0.0.0/24'),
    ports: [
      { protocol: 'tcp', port: 6473 },
      { protocol: 'udp', port: 6473 },
      { protocol: 'udp', port: 8472 },
    ],
  },
];
const TRANSIT: Opening = {
  iface: 'flannel-wg',
  from: toCidr('10.5.0.0/16'),
  isTransit: true,
  ports: [{ protocol: 'udp', port: 8472 }],
};
const PLACE: RulePlace = { tool: 'nft', table: 'inet filter', chain: 'input', index: null };

export const CLOSED_PORT_PROBLEMS = {
  'host-firewall-closed': define<ClosedPorts>({
    title: 'Host firewall closes required ports',
    severity: 'warning',
    check: 'D11',
    examples: [
      { obstacle: { kind: 'firewalld', zone: 'public', sourceZones: [] }, openings: OPENINGS },
      { obstacle: { kind: 'firewalld', zone: 'public', sourceZones: ['internal'] }, openings: OPENINGS },
      { obstacle: { kind: 'firewalld-rule', rule: 'ip saddr 10.0.0.0/8 drop' }, openings: OPENINGS },
      { obstacle: { kind: 'ufw', isDenied: false }, openings: OPENINGS },
    ],
    traits: closedTraits,
    text: closedText,
    fix: openingAdvice,
  }),
  'host-firewall-limits-peers': define<ClosedPorts>({
    title: 'Host firewall drops packets that other hosts may send',
    severity: 'warning',
    isAdvisory: true,
    check: 'D11',
    examples: [
      {
        obstacle: { kind: 'rule', rule: 'nft inet filter: chain input policy drop', place: PLACE },
        openings: OPENINGS,
      },
      { obstacle: { kind: 'firewalld', zone: 'public', sourceZones: [] }, openings: [TRANSIT] },
    ],
    traits: closedTraits,
    text: closedText,
    fix: openingAdvice,
  }),
};

function closedTraits({ openings }: ClosedPorts): Traits {
  const ports = distinctPorts(openings.filter(({ isTransit }) => !isTransit));
  return { udpPorts: ports.filter(({ protocol }) => protocol === 'udp').map(({ port }) => port) };
}

function closedText({ obstacle, openings }: ClosedPorts): string {
  const ports = distinctPorts(openings).map(({ protocol, port }) => `${protocol.toUpperCase()} ${port}`);
  const ifaces = list([...new Set(openings.map(({ iface }) => iface))]);
  const purpose = openings.every(({ isTransit }) => isTransit) ? ', which forwarded ports need' : '';
  const closed = `does not allow ${ports.join(', ')} from other hosts on ${ifaces}`;
  switch (obstacle.kind) {
    case 'firewalld':
      return `firewalld is active and ${closed} (zone ${obstacle.zone})${purpose}.`;
    case 'firewalld-rule':
      return `firewalld is active and ${closed} (${obstacle.rule})${purpose}.`;
    case 'ufw':
      return `ufw is active and ${closed}${purpose}.`;
    case 'rule':
      return `A firewall rule (${obstacle.rule}) ${closed}${purpose}.`;
  }
}

/**
 * Starts the advice to open a port in a firewall whose rules are unknown, such as another host's or a
 * cloud's.
 *
 * @example openPort('UDP port 8472 on db-1', ['web-1'])
 */
export function openPort(portAndPlace: string, sources: readonly string[]): string {
  return `Open ${portAndPlace} for packets from ${list(sources)}`;
}

/** The sources of a port that every host needs. */
export const OTHER_HOSTS: readonly string[] = ["the cluster's other hosts"];

/** The advice, with commands, that opens the ports in a firewall of this host. */
export function openingAdvice({ obstacle, openings: all }: ClosedPorts): string {
  const openings = all.slice(0, OPENINGS_MAX);
  switch (obstacle.kind) {
    case 'firewalld':
      return zoneAdvice(obstacle.zone, obstacle.sourceZones, openings);
    case 'firewalld-rule':
      return 'Exempt the other hosts from that rich rule or policy. To find it, see "firewall-cmd --list-all-zones" and "firewall-cmd --list-all-policies".';
    case 'ufw':
      return runAdvice(openings.flatMap((opening) => ufwCommands(opening, obstacle.isDenied)));
    case 'rule': {
      const commands = openings.flatMap((opening) => ruleCommands(opening, obstacle.place));
      return `${runAdvice(commands)} ${keepAdvice(obstacle.place)}`;
    }
  }
}

/**
 * The commands that open the ports in a firewalld zone. They name ports, because firewalld knows tsflannel's service
 * only if its file was installed before the last reload.
 */
function zoneAdvice(zone: string, sourceZones: readonly string[], openings: readonly Opening[]): string {
  const options = openings.flatMap(({ from, ports }) =>
    ports.map(({ protocol, port }) =>
      from !== null
        ? `--add-rich-rule='rule family=ipv${cidrFamily(from)} source address=${from} port port=${port} protocol=${protocol} accept'`
        : `--add-port=${port}/${protocol}`,
    ),
  );
  const advice = nowAndPermanently([`--zone=${zoneWord(zone)} ${[...new Set(options)].join(' ')}`]);
  if (sourceZones.length === 0) return advice;
  return `${advice} If the other hosts are sources of another zone (${list(sourceZones)}), name that zone instead.`;
}

/** A zone's name for a command. Like `commandWord`, but firewalld also permits a slash. */
function zoneWord(zone: string): string {
  return /^[\w/-]+$/.test(zone) ? zone : 'ZONE';
}

function ufwCommands({ iface, from, ports }: Opening, isDenied: boolean): readonly string[] {
  const rule = `${isDenied ? 'prepend allow' : 'allow'} in on ${commandWord(iface, 'INTERFACE')}`;
  return ports.map(
    ({ protocol, port }) => `ufw ${rule} from ${from ?? 'any'} to any port ${port} proto ${protocol}`,
  );
}

function ruleCommands({ iface: name, from, ports }: Opening, place: RulePlace): readonly string[] {
  const iface = commandWord(name, 'INTERFACE');
  if (place.tool === 'nft') {
    const source = from === null ? '' : ` ${cidrFamily(from) === 4 ? 'ip' : 'ip6'} saddr ${from}`;
    const start = `${nftPosition(place)} iifname ${iface}${source}`;
    return ports.map(({ protocol, port }) => `${start} ${protocol} dport ${port} accept`);
  }
  const start = `${iptablesPosition(place)} -i ${iface}${from === null ? '' : ` -s ${from}`}`;
  return ports.map(({ protocol, port }) => `${start} -p ${protocol} --dport ${port} -j ACCEPT`);
}

function distinctPorts(openings: readonly Opening[]): readonly Port[] {
  const ports = openings.flatMap(({ ports }) => ports);
  return [...new Map(ports.map((each) => [`${each.port}/${each.protocol}`, each])).values()];
}

function runAdvice(commands: readonly string[]): string {
  return `Run ${[...new Set(commands)].map((command) => `"${command}"`).join(', ')}.`;
}
