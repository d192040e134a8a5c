/** The packets of one TCP connection or UDP exchange between the containers of a tapped network. Pure. */
import type { Random } from '../../../raft/sim/random.ts';
import type { Family } from '../../../src/lib/net/ip.ts';
import { type IpHeader, TCP_FLAG, tcpPacket, udpPacket } from './crafted-packets.ts';
import { ADDRESSES, type End, otherEnd } from './tapped-network.ts';

export interface PacketOptions extends Partial<IpHeader> {
  /** The length of the whole packet, without options; by default it has no data. */
  readonly length?: number;
  readonly flags?: number;
}

export class Flow {
  readonly protocol: 'tcp' | 'udp';
  readonly family: Family;
  /** The client's port. */
  readonly port: number;
  readonly #fill: number;
  readonly #sequence: Record<End, number>;

  constructor(protocol: 'tcp' | 'udp', family: Family, port: number, random: Random) {
    this.protocol = protocol;
    this.family = family;
    this.port = port;
    this.#fill = random.uint32();
    this.#sequence = { client: random.uint32(), server: random.uint32() };
  }

  get name(): string {
    return `${this.protocol}${this.family} port ${this.port}`;
  }

  header(from: End): IpHeader {
    return { from: ADDRESSES[from][this.family], to: ADDRESSES[otherEnd(from)][this.family] };
  }

  /** The next packet of this end. Later packets follow it, and the other end acknowledges it. */
  next(from: End, options: PacketOptions = {}): Buffer {
    const packet = this.peek(from, options);
    const hasControl = ((options.flags ?? 0) & (TCP_FLAG.syn | TCP_FLAG.fin)) !== 0;
    this.#sequence[from] += this.#dataLength(options) + Number(hasControl);
    return packet;
  }

  /** A packet that may be lost: the next one has the same sequence number. */
  peek(from: End, options: PacketOptions = {}): Buffer {
    const header = { ...this.header(from), ...options };
    const ports = from === 'client' ? ([this.port, 80] as const) : ([80, this.port] as const);
    const data = Buffer.alloc(this.#dataLength(options), `${this.#fill + this.#sequence[from]}`);
    if (this.protocol === 'udp') return udpPacket(header, ports, data);
    const { flags = TCP_FLAG.ack } = options;
    const acknowledged = flags & TCP_FLAG.ack ? this.#sequence[otherEnd(from)] : 0;
    return tcpPacket(header, { ports, sequence: this.#sequence[from], acknowledged, flags }, data);
  }

  #dataLength({ length = 0 }: PacketOptions): number {
    return Math.max(0, length - (this.family === 4 ? 20 : 40) - (this.protocol === 'tcp' ? 20 : 8));
  }
}
