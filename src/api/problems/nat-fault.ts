/** What users are told when NAT keeps two hosts of an encrypted cluster apart. peer-fault.ts has the other reasons. */
import { openPort } from './closed-ports.ts';

/** A member that could relay between two hosts, as one of the two sees it. */
export interface RelayCandidate {
  readonly host: string;
  /** Whether the member can relay. `refuses`: it runs with --no-relay. `down`: no path to it works. */
  readonly state: 'up' | 'down' | 'refuses';
}

interface Pair {
  readonly host: string;
  readonly peer: string;
  /** WireGuard's UDP port. */
  readonly port: number;
  /** A firewall rule on one of the hosts that may be what drops the packets. */
  readonly suspect: { readonly host: string; readonly rule: string } | null;
}

export interface NatFaults {
  /** `host` is behind NAT, and does not reach `peer`, which is not. */
  'public-port-closed': Pair;
  /** Like `public-port-closed`, but hosts behind other routers do reach `peer`. */
  'outgoing-udp-blocked': Pair;
  /** Both hosts are behind NAT. */
  'no-relay': Pair & { readonly candidates: readonly RelayCandidate[] };
}

/** The most hosts that one sentence names. */
const NAMES_MAX = 3;

export function publicPortClosed(fault: NatFaults['public-port-closed']): { text: string; fix: string } {
  const { host, peer, port } = fault;
  return {
    text: `Host ${host} is behind NAT, and its WireGuard packets do not reach UDP port ${port} of ${peer}, although both hosts are up.`,
    fix: `${openPort(`UDP port ${port} in the firewall and security group of ${peer}`, ['any address'])}. Host ${host} needs no open port, but its network must allow outgoing UDP.${suspected(fault)}`,
  };
}

export function outgoingUdpBlocked(fault: NatFaults['outgoing-udp-blocked']): { text: string; fix: string } {
  const { host, peer, port } = fault;
  return {
    text: `The network of ${host} seems to block outgoing UDP: its WireGuard packets do not reach port ${port} of ${peer}, which other hosts behind NAT reach.`,
    fix: `Allow outgoing UDP to port ${port} in the router or firewall in front of ${host}. If that is allowed already, check that ${peer} accepts the port from any address.${suspected(fault)}`,
  };
}

/**
 * The advice for a private join address. It mentions cloud machines because their public address is not on their
 * interface.
 */
export function privateAddress(address: string): string {
  return `${address} is a private address. A host that connects over the internet must join with the public address instead (for a cloud machine, see the provider's console).`;
}

export function noRelay(fault: NatFaults['no-relay']): { text: string; fix: string } {
  const { text, fix } = whyNoRelay(fault);
  const pair = [fault.host, fault.peer].sort().join(' and ');
  return {
    text: `Hosts ${pair} are both behind NAT and cannot connect directly, and ${text}.`,
    fix: `${fix}${suspected(fault)}`,
  };
}

function whyNoRelay({ host, peer, port, candidates }: NatFaults['no-relay']): { text: string; fix: string } {
  const inState = (state: RelayCandidate['state']): readonly string[] =>
    candidates.flatMap((each) => (each.state === state ? each.host : [])).sort();
  const [up, down, refusing] = [inState('up'), inState('down'), inState('refuses')];
  if (up.length > 0)
    return {
      text: `relaying through ${anyOf(up)} fails`,
      fix: `Run "tsflannel doctor" on ${up[0]}. A relay must reach both ${[host, peer].sort().join(' and ')}, run a version that relays, and forward packets from flannel-wg to flannel-wg.`,
    };
  const restart = `the agent on ${anyOf(refusing)} with --relay.`;
  if (down.length > 0)
    return {
      text: `no relay is reachable (${anyOf(down)})`,
      fix: `Run "tsflannel why ${down[0]}" to find the cause.${refusing.length > 0 ? ` Or restart ${restart}` : ''}`,
    };
  if (refusing.length > 0)
    return { text: 'every host that could relay runs with --no-relay', fix: `Restart ${restart}` };
  return {
    text: 'the cluster has no host with a public address to relay between them',
    fix: `Join such a host, or make UDP port ${port} of one of the two reachable: in its security group in a cloud, or by port forwarding.`,
  };
}

function anyOf(names: readonly string[]): string {
  return names.slice(0, NAMES_MAX).join(' or ');
}

function suspected({ suspect }: Pair): string {
  return suspect === null ? '' : ` This rule on ${suspect.host} may be the cause: ${suspect.rule}`;
}
