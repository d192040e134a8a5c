/**
 * Aggregates the conntrack entries of one host into flows, in bounded memory. It keeps what concerns a container, and the
 * host's own connections to other hosts, which may end at a published port. Pure.
 */

import { FAILURE_SECONDS, type Outcome, type Protocol } from '../../api/applications.ts';
import { type Flow, type LocalKind, youngest } from '../../api/flow.ts';
import type { Drop } from '../../dataplane/firewall/drivers/read-drops.ts';
import { type Cidr, cidrFamily, cidrLast } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';
import {
  type ConntrackEntry,
  CT_STATUS,
  PROTOCOL_NAMES,
  TCP_STATE,
} from '../../linux/netlink/conntrack/conntrack.ts';
import { isProbePort } from '../../linux/probes/probe-ports.ts';
import { type AddressBook, type Location, PrefixMap } from './address-book.ts';

/** The most flows with the same outcome that a table holds. */
export const TABLE_FLOWS_MAX = 8_192;
/** The most external addresses that are listed for one local address, port and outcome. Further ones are combined. */
export const EXTERNALS_MAX = 8;
const ENDS_MAX = 65_536;

export interface HostAddresses {
  readonly book: AddressBook;
  /** The addresses of this host's interfaces. */
  readonly own: readonly Ip[];
  /** The subnets of this host's containers, on all networks. */
  readonly subnets: readonly Cidr[];
  /** The ports of agents and tunnels. */
  readonly clusterPorts: ReadonlySet<number>;
  /** The timeouts in seconds with which the kernel starts an entry that awaits a reply. */
  readonly timeouts: Readonly<Record<Protocol, number>>;
}

interface End {
  readonly ip: Ip;
  readonly kind: Location['kind'] | 'broadcast';
  readonly local: LocalKind;
}

type Tally = { -readonly [K in keyof Flow]: Flow[K] };
type Attempt = Pick<Flow, 'protocol' | 'port' | 'published' | 'outcome' | 'count' | 'ageSeconds'>;

const MULTICAST: RegExp = /^(22[4-9]\.|2[3-5]\d\.|ff[\da-f]{2}:)/;

export class FlowTable {
  /** False once a flow was left out for lack of room. */
  isComplete = true;
  readonly #host: HostAddresses;
  readonly #own: ReadonlySet<Ip>;
  readonly #subnets = new PrefixMap<Cidr>();
  readonly #ends = new Map<Ip, End>();
  readonly #flows: Readonly<Record<Outcome, Map<string, Tally>>> = {
    established: new Map(),
    'no-reply': new Map(),
    refused: new Map(),
    dropped: new Map(),
    unresolved: new Map(),
  };
  /**
   * How many external addresses are listed individually, keyed by the outcome and the key of the combined flow that
   * takes those beyond `EXTERNALS_MAX`.
   */
  readonly #externals = new Map<string, number>();

  constructor(host: HostAddresses) {
    this.#host = host;
    this.#own = new Set(host.own);
    for (const subnet of host.subnets) this.#subnets.set(subnet, subnet);
  }

  /** Adds an entry of the conntrack table. */
  addEntry(entry: ConntrackEntry): void {
    const protocol = PROTOCOL_NAMES.get(entry.original.protocol);
    if (protocol === undefined) return;
    if ((entry.status & CT_STATUS.seenReply) !== 0) {
      this.#addTracked(entry, protocol, 'established', null);
      return;
    }
    const ageSeconds = Math.max(0, this.#host.timeouts[protocol] - 1 - (entry.timeout ?? 0));
    // Skip a SYN that is less than a second old, because its reply may still come. Also skip unanswered TCP entries in
    // other states, which are stray packets of earlier connections.
    if (protocol === 'tcp' && (entry.tcpState !== TCP_STATE.synSent || ageSeconds === 0)) return;
    if (ageSeconds < FAILURE_SECONDS) this.#addTracked(entry, protocol, 'no-reply', ageSeconds);
  }

  /** Records a deleted, unanswered conntrack entry as a refused connection, if an RST ended it. */
  addDeleted(entry: ConntrackEntry): void {
    if (entry.tcpState === TCP_STATE.close) this.#addTracked(entry, 'tcp', 'refused', 0);
  }

  addDrop(
    { src, dst, protocol: number, port, published, packets: count, ageSeconds }: Drop,
    outcome: Outcome = 'dropped',
  ): void {
    const protocol = PROTOCOL_NAMES.get(number);
    if (protocol === undefined) return;
    const attempt = { protocol, port: protocol === 'icmp' ? null : port, count, ageSeconds };
    this.#add(this.#end(src), this.#end(dst), { ...attempt, published: published ?? null, outcome });
  }

  /** Adds a flow of an earlier table. */
  addFlow(flow: Flow): void {
    const { client, server } = flow;
    if (client === null || server === null) this.#count(keyOf(client, server, flow), flow);
    else this.#add(this.#end(client), this.#end(server), flow);
  }

  get flows(): readonly Flow[] {
    const { established, 'no-reply': unreplied, refused, dropped } = this.#flows;
    // Leave out unanswered UDP and ICMP if the same flow also got replies: the reply is under way, or was lost by
    // chance.
    const failed = [...unreplied].filter(
      ([key, { protocol }]) => protocol === 'tcp' || !established.has(key),
    );
    return [
      ...dropped.values(),
      ...failed.map(([, flow]) => flow),
      ...refused.values(),
      ...established.values(),
    ];
  }

  #addTracked(
    { original, reply, status }: ConntrackEntry,
    protocol: Protocol,
    outcome: Outcome,
    ageSeconds: number | null,
  ): void {
    const [client, server] = [this.#end(original.src), this.#end(reply.src)];
    if (server.kind === 'broadcast' || client.kind === 'broadcast') return;
    // Leave out tsflannel's own probes: those that test the paths between hosts, and those of `tsflannel why`.
    if (protocol === 'icmp' && client.kind === 'host') return;
    const mayProbe = protocol === 'udp' ? client.kind === 'host' : client.kind !== 'external';
    if (mayProbe && isProbePort(original.srcPort)) return;
    if (client.local !== 'container' && server.local !== 'container') {
      const isToCluster = client.local === 'host' && server.local === null && server.kind !== 'external';
      if (!isToCluster || (server.kind === 'host' && this.#host.clusterPorts.has(original.dstPort))) return;
    }
    const isTranslated = (status & CT_STATUS.dstNat) !== 0 && protocol !== 'icmp';
    this.#add(client, server, {
      protocol,
      port: protocol === 'icmp' ? null : reply.srcPort,
      published: isTranslated ? { address: original.dst, port: original.dstPort } : null,
      outcome,
      count: 1,
      ageSeconds,
    });
  }

  #add(client: End, server: End, attempt: Attempt): void {
    const flows = this.#flows[attempt.outcome];
    let from: Ip | null = client.ip;
    let to: Ip | null = server.ip;
    let key = keyOf(from, to, attempt);
    const known = flows.get(key);
    if (known !== undefined) {
      addTo(known, attempt);
      return;
    }
    if (client.kind === 'external' || server.kind === 'external') {
      const [restFrom, restTo] = client.kind === 'external' ? [null, to] : [from, null];
      const restKey = keyOf(restFrom, restTo, attempt);
      const listed = this.#externals.get(attempt.outcome + restKey) ?? 0;
      if (listed === EXTERNALS_MAX) [from, to, key] = [restFrom, restTo, restKey];
      else if (flows.size < TABLE_FLOWS_MAX) this.#externals.set(attempt.outcome + restKey, listed + 1);
    }
    const { protocol, port, published, outcome, count, ageSeconds } = attempt;
    const ends = { client: from, server: to, localClient: client.local, localServer: server.local };
    this.#count(key, Object.assign(ends, { protocol, port, published, outcome, count, ageSeconds }));
  }

  #count(key: string, flow: Flow): void {
    const flows = this.#flows[flow.outcome];
    const known = flows.get(key);
    if (known !== undefined) addTo(known, flow);
    else if (flows.size < TABLE_FLOWS_MAX) flows.set(key, { ...flow });
    else this.isComplete = false;
  }

  #end(ip: Ip): End {
    const known = this.#ends.get(ip);
    if (known !== undefined) return known;
    const end = this.#locate(ip);
    if (this.#ends.size >= ENDS_MAX) this.#ends.clear();
    this.#ends.set(ip, end);
    return end;
  }

  #locate(ip: Ip): End {
    if (this.#own.has(ip)) return { ip, kind: 'host', local: 'host' };
    const subnet = this.#subnets.get(ip);
    if (subnet === undefined)
      return { ip, kind: MULTICAST.test(ip) ? 'broadcast' : this.#host.book.locate(ip).kind, local: null };
    const isBroadcast = cidrFamily(subnet) === 4 && ip === cidrLast(subnet);
    return { ip, kind: isBroadcast ? 'broadcast' : 'container', local: 'container' };
  }
}

function keyOf(client: Ip | null, server: Ip | null, { protocol, port, published }: Attempt): string {
  const via = published === null ? '' : ` ${published.address} ${published.port}`;
  return `${client} ${server} ${protocol} ${port}${via}`;
}

function addTo(tally: Tally, { count, ageSeconds }: Attempt): void {
  tally.count += count;
  tally.ageSeconds = youngest(tally.ageSeconds, ageSeconds);
}
