/** Sends probes through a host from packet sockets around it, replies to those that arrive, and says what became of each. */
import { FAMILIES, type Family, type Ip, ipFamily, toIp } from '../../../../src/lib/net/ip.ts';
import * as libc from '../../../../src/linux/syscalls/libc.ts';
import { until } from '../../../support/eventually.ts';
import { PROTOCOL, udpPacket } from '../../../support/lab/crafted-packets.ts';
import { inNamespace } from '../../../support/lab/in-namespace.ts';
import type { Namespace } from '../../../support/lab/namespace.ts';
import { PacketTap } from '../../../support/lab/packet-tap.ts';
import { addressIn, EXTERNAL, HOST_MAC, type LocalContainer, MEMBER, PEER_MAC } from './layout.ts';
import { type Flow, flowOf, PROBE_DSCP, type Probe, replyPacket, requestPacket, tagOf } from './probes.ts';
import { isOuterDatagram, type TunnelMacs, unwrap, wrap } from './tunnel.ts';

export const DROPPED = 'dropped';
/** The verdict of each probe, by its name: `dropped`, or where it and its reply arrived, and with which addresses. */
export type Verdicts = ReadonlyMap<string, string>;

export interface Machines {
  readonly host: Namespace;
  readonly peer: Namespace;
  readonly external: Namespace;
  /** Has the far end of each container's link, and no addresses. */
  readonly inside: Namespace;
}

interface Delivery {
  readonly place: 'container' | 'peer' | 'external' | 'host';
  /** Null on the host, whose sockets see only the payload. */
  readonly flow: Flow | null;
  readonly isTunnelled?: true;
}

interface Departure {
  readonly link: string;
  readonly isTunnelled: boolean;
  readonly to: Ip;
  readonly packet: Buffer;
}

interface HostSocket {
  readonly fd: number;
  readonly family: Family;
  readonly protocol: number;
}

const DOMAINS = { 4: 2, 6: 10 } as const;
/** A raw socket of IPv4 also gets the IP header. */
const IP_HEADER_BYTES = { 4: 20, 6: 0 } as const;
const [SOCK_RAW, SOCK_NONBLOCK, SOCK_CLOEXEC] = [3, 0x800, 0x8_0000];
const SOURCE_PORTS = { first: 33_000, count: 27_011 } as const;
/** So few packets that no socket's buffer overflows, even if a bridge floods each to all its ports. */
const BURST = 16;
const SENTINEL_PORT = 9;
/** In a datagram to the tunnel's port, a lower tag could read as the cluster's VNI, and get another verdict. */
const FIRST_TAG = 0x200;

export class Prober {
  /** The clients to which the agent has sent a DNS response. */
  readonly answered: Set<Ip> = new Set();
  readonly #containers: readonly LocalContainer[];
  readonly #senders: ReadonlyMap<string, PacketTap>;
  /** Each captures on all interfaces of its namespace. */
  readonly #receivers: ReadonlyMap<Delivery['place'], PacketTap>;
  /** Raw sockets, which get a copy of each packet that has passed the host's input rules. */
  readonly #hostSockets: readonly HostSocket[];
  readonly #tunnelMacs: TunnelMacs;
  readonly #buffer = Buffer.alloc(2_048);
  readonly #deliveries = new Map<number, Delivery>();
  #tags = FIRST_TAG;
  #probes = 0;
  #hasSentinel = false;

  constructor(
    { host, peer, external, inside }: Machines,
    containers: readonly LocalContainer[],
    tunnelMacs: TunnelMacs,
  ) {
    this.#tunnelMacs = tunnelMacs;
    this.#containers = containers;
    this.#senders = new Map([
      ['peer', new PacketTap(peer, 'eth0')],
      ['external', new PacketTap(external, 'eth0')],
      ...containers.map(({ link }) => [link, new PacketTap(inside, link)] as const),
    ]);
    this.#receivers = new Map([
      ['peer', new PacketTap(peer, 'eth0')],
      ['external', new PacketTap(external, 'eth0')],
      ['container', new PacketTap(inside, 'lo')],
    ]);
    this.#hostSockets = inNamespace(host.netns, () =>
      FAMILIES.flatMap((family) =>
        [PROTOCOL.tcp, PROTOCOL.udp].map((protocol) => {
          const fd = libc.socket(DOMAINS[family], SOCK_RAW | SOCK_NONBLOCK | SOCK_CLOEXEC, protocol);
          return { fd, family, protocol };
        }),
      ),
    );
    if (this.#hostSockets.some(({ fd }) => fd < 0))
      throw new Error(`cannot open raw sockets on ${host.name}`);
  }

  async verdicts(probes: readonly Probe[]): Promise<Verdicts> {
    const requests = await this.#exchange(probes, (probe, tag) => {
      const port = SOURCE_PORTS.first + (this.#probes++ % SOURCE_PORTS.count);
      return { ...probe, packet: requestPacket(probe, port, tag) };
    });
    const replies = await this.#exchange(probes, (probe, tag) =>
      this.#reply(probe, requests.get(probe), tag),
    );
    const verdictOf = (probe: Probe): string => {
      const [request, reply] = [requests.get(probe), replies.get(probe)];
      if (request === undefined) return DROPPED;
      return `${describe(request)}, ${reply === undefined ? 'no reply' : `reply ${describe(reply)}`}`;
    };
    return new Map(probes.map((probe) => [probe.name, verdictOf(probe)]));
  }

  /** Reads what has arrived since the last call. */
  collect(): void {
    for (const [place, tap] of this.#receivers) for (const packet of tap.take()) this.#note(place, packet);
    for (const { fd, family, protocol } of this.#hostSockets)
      for (let payload = this.#receive(fd); payload !== null; payload = this.#receive(fd)) {
        // An outer packet ends with the tag too, but the inner packet has yet to meet the rules.
        if (protocol === PROTOCOL.udp && isOuterDatagram(payload.subarray(IP_HEADER_BYTES[family]))) continue;
        const tag = tagOf(payload);
        if (tag !== null) this.#deliveries.set(tag, { place: 'host', flow: null });
      }
  }

  close(): void {
    for (const tap of [...this.#senders.values(), ...this.#receivers.values()]) tap.close();
    for (const { fd } of this.#hostSockets) libc.close(fd);
  }

  /** Sends up to one packet for each probe, and resolves with the deliveries. */
  async #exchange(
    probes: readonly Probe[],
    departureOf: (probe: Probe, tag: number) => Departure | null,
  ): Promise<ReadonlyMap<Probe, Delivery | undefined>> {
    const firstTag = this.#tags;
    this.#tags += probes.length;
    this.collect();
    this.#deliveries.clear();
    let sent = 0;
    for (const [index, probe] of probes.entries()) {
      const departure = departureOf(probe, firstTag + index);
      if (departure === null) continue;
      this.#depart(departure);
      if (++sent % BURST === 0) this.collect();
    }
    await this.#awaitSentinel();
    return new Map(probes.map((probe, index) => [probe, this.#deliveries.get(firstTag + index)]));
  }

  /**
   * All links share the kernel's input queue, and the host resolves no neighbours, so the sentinel arrives after all probes.
   * It crosses only the switch, because the host's rules may drop anything.
   */
  async #awaitSentinel(): Promise<void> {
    const [from = toIp('::'), to = toIp('::')] = [EXTERNAL.addresses[0], MEMBER.addresses[0]];
    const header = { from, to, tos: PROBE_DSCP << 2 };
    this.#hasSentinel = false;
    this.#send('external', udpPacket(header, [SENTINEL_PORT, SENTINEL_PORT], Buffer.alloc(0)), PEER_MAC);
    await until('the arrival of the sentinel', () => {
      this.collect();
      return this.#hasSentinel;
    });
    this.collect();
  }

  #reply(probe: Probe, request: Delivery | undefined, tag: number): Departure | null {
    if (request === undefined || request.flow === null) return null;
    const { place, flow, isTunnelled = false } = request;
    const link = place === 'container' ? this.#containerAt(flow.to)?.link : place;
    const packet = replyPacket(probe, flow, tag);
    return link === undefined || packet === null ? null : { link, isTunnelled, to: flow.from, packet };
  }

  #depart(departure: Departure): void {
    const { link, isTunnelled, to, packet } = departure;
    if (!isTunnelled) {
      this.#send(link, packet, this.#nextHop(departure));
      return;
    }

    const sender = [MEMBER, EXTERNAL, ...this.#containers].find((one) => one.link === link);
    const from = sender && addressIn(sender, ipFamily(to));
    // The containers of named networks have no IPv6.
    if (from !== undefined) this.#send(link, wrap(packet, from, this.#tunnelMacs), HOST_MAC);
  }

  /** A container reaches others on its bridge directly. Everything else is sent to the host. */
  #nextHop({ link, to }: Departure): string {
    const sender = this.#containers.find((container) => container.link === link);
    const receiver = this.#containerAt(to);
    const isNeighbour = receiver !== undefined && receiver !== sender && receiver.network === sender?.network;
    return isNeighbour ? receiver.mac : HOST_MAC;
  }

  #containerAt(address: Ip): LocalContainer | undefined {
    return this.#containers.find(({ addresses }) => addresses.includes(address));
  }

  #send(link: string, packet: Buffer, mac: string): void {
    const tap = this.#senders.get(link);
    if (tap === undefined) throw new Error(`there is no link ${link}`);
    tap.send(packet, Buffer.from(mac.replaceAll(':', ''), 'hex'));
  }

  #note(place: Delivery['place'], packet: Buffer): void {
    const inner = unwrap(packet);
    const flow = flowOf(inner ?? packet);
    if (flow === null) return;

    const tag = tagOf(packet);
    // The peer's kernel unwraps the packet too, so it is captured a second time.
    if (tag !== null && this.#deliveries.get(tag)?.isTunnelled) return;
    if (tag !== null)
      this.#deliveries.set(tag, { place, flow, ...(inner !== null && { isTunnelled: true }) });
    else if (flow.ports[0] === SENTINEL_PORT) this.#hasSentinel = true;
    else if (packet.includes('tsflannel') && flow.ports[0] === 53) this.answered.add(flow.to);
  }

  #receive(fd: number): Buffer | null {
    const address = Buffer.alloc(32);
    const length = libc.recvfrom(fd, this.#buffer, this.#buffer.length, 0, address, [address.length]);
    return length < 0 ? null : this.#buffer.subarray(0, length);
  }
}

/** Leaves out the ports, which masquerading chooses at random. */
function describe({ place, flow, isTunnelled }: Delivery): string {
  if (flow === null) return `at ${place}`;
  return `at ${place} as ${flow.from} > ${flow.to}${isTunnelled ? ' in VXLAN' : ''}`;
}
