/**
 * What is known of an address when `tsflannel why` asks about it: who holds it, how this host treats a packet to it,
 * and how the holder's host does. Plain data. What another host sends is hostile until `parseHostView` has checked it.
 */
import {
  array,
  boolean,
  cidr,
  DecodeError,
  either,
  Fields,
  integer,
  ip,
  nullable,
  number,
  oneOf,
  optional,
  type Parser,
  shape,
  string,
  text,
} from '../config/strict-json.ts';
import type { Ruling } from '../firewall/packet-ruling.ts';
import type { Cidr } from '../net/cidr.ts';
import type { Ip } from '../net/ip.ts';
import { type PeerStatus, pathStatus, wireguardStatus } from '../observe/status.ts';
import { PATH_STATES } from '../path/path-selection.ts';

export type RpFilter = 'off' | 'strict' | 'loose';

/** What one host asks another about packets between two addresses. */
export interface HostQuestion {
  /**
   * One of the two addresses lies in the lease of the host that is asked, the other one elsewhere in the container
   * network.
   */
  readonly src: Ip;
  readonly dst: Ip;
  /** The path by which packets of the other host arrive. `vxlan` stands for the tunnel, whatever its protocol. */
  readonly way: 'direct' | 'vxlan';
}

/** How a host forwards a packet between one of its containers and another host. */
export interface Passage {
  /** The interface by which the packet comes in; null if there is none. */
  readonly iface: string | null;
  /** Whether forwarding is on for that interface. */
  readonly forwards: boolean | null;
  /** The rp_filter that is in effect for that interface. */
  readonly rpFilter: RpFilter | null;
  readonly route: {
    readonly dst: Cidr;
    readonly type: 'unicast' | 'local' | 'unreachable' | 'other';
    readonly iface: string | null;
    readonly gateway: Ip | null;
    readonly ours: boolean;
    readonly mtu: number | null;
  } | null;
  /** The errno with which the kernel refuses to forward the packet; null if it does not. */
  readonly refused: string | null;
  readonly neighbour: 'answers' | 'stale' | 'fixed' | 'failed' | 'none' | null;
  readonly neighbourMac: string | null;
  /** The host to which the tunnel sends the packet; null without a tunnel. */
  readonly behind: Ip | null;
  readonly ruling: Ruling;
}

/** Whether the address in question exists on the host that holds its subnet. */
export type Presence =
  | 'answers'
  /** Something has the address, but does not answer a ping from its own host. */
  | 'present'
  | 'absent'
  /** The address is the host's own: that of the bridge, or the base address of the lease. */
  | 'host'
  | 'unknown';

export interface HostView {
  readonly host: string;
  readonly uplink: { readonly name: string; readonly up: boolean; readonly mtu: number } | null;
  /** The bridge with an address of the lease, to which containers are connected; null if there is none. */
  readonly bridge: { readonly name: string; readonly up: boolean; readonly mtu: number } | null;
  readonly forwarding: boolean | null;
  /** The rp_filter that is in effect for the uplink. */
  readonly rpFilter: RpFilter | null;
  /** Packets from its container to the other host, and packets back. */
  readonly out: Passage;
  readonly in: Passage;
  /** What the firewall does to the tunnel's outer packets; null if the tunnel is not used. */
  readonly tunnel: Ruling | null;
  readonly presence: Presence;
}

export type Owner =
  | { readonly kind: 'outside'; readonly networks: readonly Cidr[] }
  | { readonly kind: 'none'; readonly reservedFor: string | null }
  | { readonly kind: 'own'; readonly subnet: Cidr; readonly state: LeaseWord }
  | {
      readonly kind: 'peer';
      readonly id: string;
      readonly name: string;
      readonly publicIp: Ip | null;
      readonly subnet: Cidr;
      readonly state: LeaseWord;
      readonly reserved: boolean;
    };
/** The state of a lease. */
export type LeaseWord = 'active' | 'absent' | 'draining';

/** The paths to the host that holds the address, as `status` shows them. */
export type PathFacts = Required<Pick<PeerStatus, 'path' | 'reason' | 'mtu' | 'direct' | 'vxlan'>> &
  Pick<PeerStatus, 'wireguard'>;

export type PeerAnswer =
  | { readonly kind: 'view'; readonly view: HostView }
  /**
   * `silent`: no answer. `apart`: neither host votes, so they have no connection, and no voter passed the question on.
   * `old`: an older version, which does not know the question. `busy`: asked too often.
   */
  | { readonly kind: 'silent' | 'apart' | 'old' | 'busy' };

export interface WhyFacts {
  readonly ip: Ip;
  readonly from: Ip | null;
  readonly host: string;
  readonly owner: Owner;
  readonly path: PathFacts | null;
  readonly here: HostView | null;
  /** What the other host answered; null if no other host is involved. */
  readonly there: PeerAnswer | null;
  /** The result of a ping from the base address of this host's lease; null if none was sent. */
  readonly ping: { readonly answered: boolean; readonly rttMs: number | null } | null;
}

const WORDS_MAX = 400;
const word: Parser<string> = text(/^[\x20-\x7e]{0,400}$/);
/** Names of hosts and interfaces: any text without control characters, which a terminal would obey. */
const name: Parser<string> = text(/^\P{Cc}{0,255}$/u);

const mtu = integer(0, 2 ** 31 - 1);

function link(value: unknown): { readonly name: string; readonly up: boolean; readonly mtu: number } {
  const fields = new Fields(value);
  return { name: fields.get('name', name), up: fields.get('up', boolean), mtu: fields.get('mtu', mtu) };
}

function ruling(value: unknown): Ruling {
  const fields = new Fields(value);
  return {
    verdict: fields.get('verdict', oneOf('pass', 'drop', 'unsure', 'unknown')),
    rule: fields.get('rule', nullable(word)),
  };
}

function route(value: unknown): NonNullable<Passage['route']> {
  const fields = new Fields(value);
  return {
    dst: fields.get('dst', cidr),
    type: fields.get('type', oneOf('unicast', 'local', 'unreachable', 'other')),
    iface: fields.get('iface', nullable(name)),
    gateway: fields.get('gateway', nullable(ip)),
    ours: fields.get('ours', boolean),
    mtu: fields.get('mtu', nullable(mtu)),
  };
}

function passage(value: unknown): Passage {
  const fields = new Fields(value);
  return {
    iface: fields.get('iface', nullable(name)),
    forwards: fields.get('forwards', nullable(boolean)),
    rpFilter: fields.get('rpFilter', nullable(oneOf('off', 'strict', 'loose'))),
    route: fields.get('route', nullable(route)),
    refused: fields.get('refused', nullable(word)),
    neighbour: fields.get('neighbour', nullable(oneOf('answers', 'stale', 'fixed', 'failed', 'none'))),
    neighbourMac: fields.get('neighbourMac', nullable(word)),
    behind: fields.get('behind', nullable(ip)),
    ruling: fields.get('ruling', ruling),
  };
}

/** Cuts a rule to what `parseHostView` accepts. */
export function sendable(ruling: Ruling): Ruling {
  const rule = ruling.rule?.replace(/[^\x20-\x7e]/g, '?').slice(0, WORDS_MAX) ?? null;
  return { ...ruling, rule };
}

/** Takes only known fields, because another host may have sent the view. */
const hostView: Parser<HostView> = (value) => {
  const fields = new Fields(value);
  return {
    host: fields.get('host', name),
    uplink: fields.get('uplink', nullable(link)),
    bridge: fields.get('bridge', nullable(link)),
    forwarding: fields.get('forwarding', nullable(boolean)),
    rpFilter: fields.get('rpFilter', nullable(oneOf('off', 'strict', 'loose'))),
    out: fields.get('out', passage),
    in: fields.get('in', passage),
    tunnel: fields.get('tunnel', nullable(ruling)),
    presence: fields.get('presence', oneOf('answers', 'present', 'absent', 'host', 'unknown')),
  };
};

/** Checks the view that another host has sent. Undefined if it is not valid. */
export function parseHostView(value: unknown): HostView | undefined {
  try {
    return hostView(value);
  } catch (error) {
    if (error instanceof DecodeError) return undefined;
    throw error;
  }
}

const leaseWord: Parser<LeaseWord> = oneOf('active', 'absent', 'draining');
const owner: Parser<Owner> = either<Owner>(
  shape<Extract<Owner, { kind: 'outside' }>>({ kind: oneOf('outside'), networks: array(cidr) }),
  shape<Extract<Owner, { kind: 'none' }>>({ kind: oneOf('none'), reservedFor: nullable(string) }),
  shape<Extract<Owner, { kind: 'own' }>>({ kind: oneOf('own'), subnet: cidr, state: leaseWord }),
  shape<Extract<Owner, { kind: 'peer' }>>({
    kind: oneOf('peer'),
    id: string,
    name: string,
    publicIp: nullable(ip),
    subnet: cidr,
    state: leaseWord,
    reserved: boolean,
  }),
);
const peerAnswer: Parser<PeerAnswer> = either<PeerAnswer>(
  shape<Extract<PeerAnswer, { kind: 'view' }>>({ kind: oneOf('view'), view: hostView }),
  shape<Exclude<PeerAnswer, { kind: 'view' }>>({ kind: oneOf('silent', 'apart', 'old', 'busy') }),
);

/** The parser with which the command line reads the agent's answer. */
export const whyFacts: Parser<WhyFacts> = shape<WhyFacts>({
  ip,
  from: nullable(ip),
  host: string,
  owner,
  path: nullable(
    shape<PathFacts>({
      path: oneOf(...PATH_STATES),
      reason: nullable(string),
      mtu: nullable(number),
      direct: nullable(pathStatus),
      vxlan: nullable(pathStatus),
      wireguard: optional(wireguardStatus),
    }),
  ),
  here: nullable(hostView),
  there: nullable(peerAnswer),
  ping: nullable(shape<NonNullable<WhyFacts['ping']>>({ answered: boolean, rttMs: nullable(number) })),
});
