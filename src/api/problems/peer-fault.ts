/**
 * The reasons why no path to a peer works, and what users are told about each. `status`, `doctor` and `why` all take
 * their text from here; src/diagnose/peers/diagnosis.ts decides which reason applies.
 *
 * Texts name hosts and never say "this host", so that a fault which several hosts see has one text and is shown once.
 */
import { WIREGUARD_PORT } from '../../config/limits.ts';
import { type Family, type Ip, ipFamily } from '../../lib/net/ip.ts';
import { acceptAdvice, type OutgoingDrop } from './closed-output.ts';
import { type ClosedPorts, OTHER_HOSTS, openingAdvice, openPort } from './closed-ports.ts';
import { list } from './definition.ts';
import { conntrackFull } from './host-limits.ts';
import { type NatFaults, noRelay, outgoingUdpBlocked, publicPortClosed } from './nat-fault.ts';
import { DOCKER_TERMS, isKubernetes, type PlatformTerms } from './runtime-terms.ts';

export interface TunnelPort {
  /** The name of the protocol, such as `VXLAN`. */
  readonly name: string;
  readonly port: number;
}

/** A host whose announced address is not on its interface. */
export interface NatHost {
  readonly host: string;
  readonly local: Ip;
  readonly announced: Ip;
}

interface Blocked {
  host: string;
  peer: string;
  /** The address family that is affected, if the other one works. */
  only: Family | null;
}

interface Faults extends NatFaults {
  'link-down': { host: string; iface: string };
  'no-route': { host: string; peer: string; address: Ip };
  /** The peer was switched off, and another member has its address now. */
  'address-taken': { host: string };
  'conntrack-full': { host: string; limit: number };
  'no-key': { host: string };
  /** The configuration and the routes rule out every path. */
  'no-path': { host: string; reason: string; hasTunnel: boolean };
  'tunnel-rule': {
    host: string;
    tunnel: TunnelPort;
    rule: string;
    direction: 'in' | 'out';
    /** The address of the host at the other end; null if it may change. */
    other: Ip | null;
    /**
     * The ports that the firewall closes; null unless the diagnosis runs on `host`. Empty if the tunnel's port is open
     * but the rule targets the tunnel.
     */
    closed: readonly ClosedPorts[] | null;
    /** The rules that drop the tunnel's outgoing packets. Set only if the diagnosis runs on `host`. */
    drops?: readonly OutgoingDrop[];
  };
  /** A local network of the container runtime has the peer's address. See covered-hosts.ts. */
  'address-covered': { host: string } & Description;
  /** A rule drops the probes. With `isOutgoing`, it drops the probes that `host` sends, but no container traffic. */
  'probe-rule': { host: string; rule: string; isOutgoing?: true };
  /**
   * A host announces one address and is seen at another. `isLocal`: `seenAt` is on an interface of the host;
   * null if its agent has not said.
   */
  'wrong-address': {
    host: string;
    other: string;
    announced: Ip;
    local: Ip;
    seenAt: Ip;
    isLocal: boolean | null;
  };
  /**
   * The tunnel's packets are lost between the hosts. `suspect`: a rule on one of the hosts that may be what
   * drops the packets.
   */
  'tunnel-blocked': Blocked & {
    tunnel: TunnelPort;
    nat: readonly NatHost[];
    /** True if a host is behind NAT. Only an encrypted network works through NAT without a forwarded port. */
    needsEncryption?: boolean;
    suspect: { host: string; rule: string } | null;
  };
  'direct-blocked': Blocked;
  /**
   * The pings between the hosts get no reply. Only pings were tried, so either they or all packets are dropped.
   * `tunnel` is null if none is possible.
   */
  'no-ping-reply': Blocked & {
    tunnel: TunnelPort | null;
    /** The rule of the peer that drops its replies, if that is known. */
    replyRule?: string;
  };
  'host-down': { host: string; address: Ip | null };
  /** The hosts have not been examined, so the reason is unknown. */
  unexamined: { host: string; reason: string | null };
}

export type PeerFault = { [Kind in keyof Faults]: Readonly<{ kind: Kind } & Faults[Kind]> }[keyof Faults];
type FaultOf<Kind extends PeerFault['kind']> = Extract<PeerFault, { kind: Kind }>;

interface Description {
  readonly text: string;
  readonly fix: string;
}

export function describePeerFault(fault: PeerFault, terms: PlatformTerms = DOCKER_TERMS): Description {
  switch (fault.kind) {
    case 'link-down':
      return {
        text: `Interface ${fault.iface} of ${fault.host} is down.`,
        fix: `Bring it up with "ip link set ${fault.iface} up", and check its cable and network manager.`,
      };
    case 'no-route':
      return noRoute({ ...fault, peers: [fault.peer] });
    case 'address-taken':
      return {
        text: `Host ${fault.host} is not responding, and its last address now belongs to another host.`,
        fix: `Start the agent on ${fault.host}; it then announces its new address. If the host is permanently gone, ${isKubernetes(terms) ? 'delete its Node' : `run "tsflannel member rm ${fault.host}"`}.`,
      };
    case 'conntrack-full':
      return conntrackFull(fault.host, fault.limit);
    case 'no-key':
      return {
        text: `Host ${fault.host} has not announced its WireGuard key, so no traffic is sent to it.`,
        fix: `Start the agent on ${fault.host}.`,
      };
    case 'no-path':
      return {
        text: `There is no path to host ${fault.host}: ${fault.reason}.`,
        fix: fault.hasTunnel
          ? `Check that the agent on ${fault.host} is running. If it announces the wrong address, restart it with --iface.`
          : 'Hosts with a router between them need a tunnel: set "Fallback": "vxlan" in the network configuration. If a host announces the wrong address, restart its agent with --iface.',
      };
    case 'tunnel-rule':
      return tunnelRule(fault);
    case 'address-covered':
      return { text: fault.text, fix: fault.fix };
    case 'probe-rule':
      return {
        text: `A firewall rule on ${fault.host} drops the pings that verify paths, so container traffic may or may not work: ${fault.rule}`,
        fix: `On ${fault.host}, accept ICMP echo requests and replies from the container network before that rule.`,
      };
    case 'wrong-address':
      return wrongAddress(fault);
    case 'tunnel-blocked':
      return tunnelBlocked(fault);
    case 'public-port-closed':
      return publicPortClosed(fault);
    case 'outgoing-udp-blocked':
      return outgoingUdpBlocked(fault);
    case 'no-relay':
      return noRelay(fault);
    case 'direct-blocked':
      return {
        text: `The network between ${between(fault)} drops packets with container addresses, although the hosts are up.`,
        fix: 'Turn off the source/destination check (port security) of both hosts in the cloud or hypervisor, or set "Fallback": "vxlan" in the network configuration.',
      };
    case 'no-ping-reply':
      return noPingReply(fault);
    case 'host-down':
      return {
        text: `Host ${fault.host} (${fault.address ?? 'address unknown'}) is not responding: neither its agent nor its subnet is reachable.`,
        fix: `Check that ${fault.host} is up and connected to the network, and that its agent is running.`,
      };
    case 'unexamined':
      return {
        text: `Host ${fault.host} is unreachable${fault.reason === null ? '' : `: ${fault.reason}`}.`,
        fix: isKubernetes(terms)
          ? `Check that ${fault.host} is up, and run "tsflannel doctor" in the agent's pod there. Firewalls between the nodes must pass the tunnel's UDP port. If the machine no longer exists, delete its Node.`
          : `Run "tsflannel why ${fault.host}" to find the cause.`,
      };
  }
}

export interface MissingRoute {
  readonly host: string;
  readonly peers: readonly string[];
  /** The address of the first peer. */
  readonly address: Ip;
}

export function noRoute({ host, peers, address }: MissingRoute): Description {
  return {
    text: `Host ${host} has no route to ${list(peers)}, so their containers cannot reach each other.`,
    fix: `Restore the route to ${address} on ${host}, usually the default route: check "ip -${ipFamily(address)} route" and the network manager there.`,
  };
}

function tunnelRule(fault: FaultOf<'tunnel-rule'>): Description {
  const { host, tunnel, rule, direction } = fault;
  const packets = direction === 'in' ? 'incoming' : 'outgoing';
  return {
    text: `A firewall rule on ${host} drops ${packets} ${tunnel.name} packets (UDP port ${tunnel.port}): ${rule}`,
    fix: tunnelRuleAdvice(fault),
  };
}

function tunnelRuleAdvice({ host, tunnel, direction, other, closed, drops }: FaultOf<'tunnel-rule'>): string {
  if (drops !== undefined) return `Accept the packets on ${host}. ${acceptAdvice(drops)}`;

  const port = `UDP port ${tunnel.port}`;
  const others = other === null ? ['any address'] : [...OTHER_HOSTS, `such as ${other}`];
  if (direction === 'out')
    return `On ${host}, before that rule, accept outgoing ${port} to ${others.join(', ')}.`;

  if (closed === null)
    return `${openPort(`${port} on ${host}`, others)}. For the steps, run "tsflannel status" there.`;
  if (closed.length === 0) return `${openPort(`${port} on ${host}, before that rule,`, others)}.`;
  return `Open the ports on ${host}. ${closed.map(openingAdvice).join(' ')}`;
}

function wrongAddress({
  host,
  other,
  announced,
  local,
  seenAt,
  isLocal,
}: FaultOf<'wrong-address'>): Description {
  const publicIp = `--public-ip${ipFamily(seenAt) === 6 ? 'v6' : ''} ${seenAt}`;
  // Advise --public-ip here too, because the agent may have stored an earlier value, which applies until replaced.
  const withInterface = `"--iface ${seenAt} ${publicIp}"`;
  const withNat = `"--iface ${local} ${publicIp}"`;
  const restart = `Restart the agent on ${host} with`;
  const advice = {
    local: `${restart} ${withInterface}. If other hosts depend on ${announced}, give ${other} an --iface in that network instead.`,
    nat: `${restart} ${withNat}, because NAT translates its address.`,
    either: `${restart} ${withInterface} if one of its interfaces has that address, or with ${withNat} if the host is behind NAT.`,
  };
  return {
    text: `Host ${host} announces the address ${announced}, but is seen at ${seenAt}, so its container traffic is lost.`,
    fix: advice[isLocal === null ? 'either' : isLocal ? 'local' : 'nat'],
  };
}

export const ENCRYPT: string = `${openPort(`UDP port ${WIREGUARD_PORT} on the hosts with a public address`, OTHER_HOSTS)} (any address if one is behind NAT), then run "tsflannel config set Encryption=wireguard" on a voter.`;

function tunnelBlocked(fault: FaultOf<'tunnel-blocked'>): Description {
  const {
    tunnel: { name, port },
    nat,
    needsEncryption,
    suspect,
  } = fault;
  const advice = [
    ...(needsEncryption
      ? [`${ENCRYPT} Hosts behind NAT then need no forwarded port. Or, without encryption:`]
      : []),
    `${openPort(`UDP port ${port} in both directions in the firewalls and security groups`, [fault.host, fault.peer].sort())}.`,
    ...nat.map(
      ({ host, local, announced }) =>
        `Host ${host} is behind NAT: forward UDP port ${port} from ${announced} to ${local}.`,
    ),
    ...(suspect === null ? [] : [`This rule on ${suspect.host} may be the cause: ${suspect.rule}`]),
  ];
  return {
    text: `${name} packets (UDP port ${port}) between ${between(fault)} are dropped, although the hosts are up.`,
    fix: [...new Set(advice)].join(' '),
  };
}

function noPingReply(fault: FaultOf<'no-ping-reply'>): Description {
  if (fault.replyRule !== undefined)
    return {
      text: `The pings that verify paths between ${between(fault)} get no reply, because a firewall rule on ${fault.peer} drops its outgoing replies: ${fault.replyRule}`,
      fix: `On ${fault.peer}, accept outgoing ICMP echo replies to the container network before that rule.`,
    };

  const other =
    fault.tunnel === null ? 'a source/destination check' : `a filter on UDP port ${fault.tunnel.port}`;
  return {
    text: `The pings that verify paths between ${between(fault)} get no reply, although the hosts are up. Container traffic may or may not work.`,
    fix: `On both hosts, accept ICMP echo requests and replies from and to the container network, and check "sysctl -ar echo_ignore_all". If that does not help, look for ${other} between the hosts.`,
  };
}

function between({ host, peer, only }: Readonly<Blocked>): string {
  return `${[host, peer].sort().join(' and ')}${only === null ? '' : ` (IPv${only} only)`}`;
}

export interface MtuMismatch {
  readonly iface: string;
  readonly linkMtu: number;
  readonly pathMtu: number;
  /** The name or address of the host to which long packets are lost. */
  readonly to: string;
}

export function mtuTooLarge({ iface, linkMtu, pathMtu, to }: MtuMismatch): Description {
  // Advise 1500 if the path MTU is slightly higher, because switches allow those extra bytes for VLAN tags.
  const usable = pathMtu > 1_500 && pathMtu <= 1_522 ? 1_500 : pathMtu;
  return {
    text: `Interface ${iface} has MTU ${linkMtu}, but packets to ${to} that are longer than ${pathMtu} bytes are lost, which stalls connections between agents.`,
    fix: `Lower the MTU on the hosts ("ip link set ${iface} mtu ${usable}"), or raise it on the switches between them.`,
  };
}
