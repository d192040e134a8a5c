/**
 * The encrypted datagrams of one replica. Owns the UDP socket and keeps, for each peer, the keys, the address, and
 * whether datagrams arrive there. Sessions provide the keys (peer-link.ts), and the caller decides what to do with
 * a message that no datagram can carry.
 *
 * Messages to one peer that are sent in the same turn of the event loop share datagrams. Each datagram also
 * acknowledges received ones, so that two active peers need no separate acknowledgements.
 */
import { randomInt } from 'node:crypto';
import type { ReplicaId } from '../core/types.ts';
import { DATAGRAM_PROBE_MS } from '../limits.ts';
import { DecodeError } from '../storage/bytes.ts';
import type { TransportLog } from './acceptor.ts';
import { type DatagramKeys, keyIdOf } from './datagram-keys.ts';
import { DatagramPath, type DatagramState } from './datagram-path.ts';
import { type DatagramAddress, DatagramSocket } from './datagram-socket.ts';
import { KeyTable } from './key-table.ts';
import { decodePacket, encodePacket, MAX_PACKED_BYTES, takePacket } from './packet.ts';
import { ReadBacklog } from './read-backlog.ts';
import { Traffic } from './transport.ts';

/** The state for one peer. */
interface PeerChannel {
  readonly peer: ReplicaId;
  readonly path: DatagramPath;
  address: DatagramAddress | null;
  heardMs: number | null;
  /** Whether, at the last tick, an acknowledgement could still come with the peer's next datagram. */
  isPeersTurn: boolean;
  /** Messages to send at the end of this turn. */
  queue: Uint8Array[];
  /** The keys of a received datagram that asked for an acknowledgement and has not got one yet; otherwise null. */
  askedWith: DatagramKeys | null;
}

export interface ChannelStatus {
  readonly datagrams: DatagramState;
  readonly address: DatagramAddress | null;
  readonly heardMs: number | null;
}

export interface SealedDatagramsOptions {
  readonly rekeyMs: number | undefined;
  readonly log: TransportLog;
  /** Returns the number of durable writes to this replica's disk, which every datagram carries. */
  readonly writeSequence: () => number;
  /** Called with the number of durable writes that a peer reports for its disk. */
  readonly onSeen: (peer: ReplicaId, writeSequence: number) => void;
  /** True for a peer that gets no messages as datagrams. */
  readonly isSessionOnly?: (peer: ReplicaId) => boolean;
  /** Delivers a message. If it throws a DecodeError, the rest of the datagram is dropped. */
  readonly onMessage: (peer: ReplicaId, message: Uint8Array) => void;
}

export class SealedDatagrams {
  readonly traffic: Traffic = new Traffic();
  readonly #options: SealedDatagramsOptions;
  readonly #socket = new DatagramSocket();
  readonly #backlog = new ReadBacklog();
  readonly #keys: KeyTable;
  readonly #channels = new Map<ReplicaId, PeerChannel>();
  /** Channels with messages to send at the end of this turn. */
  readonly #due = new Set<PeerChannel>();

  constructor(options: SealedDatagramsOptions) {
    this.#options = options;
    this.#keys = new KeyTable(options.rekeyMs);
    this.#socket.onFrame = (frame, from) => this.#receive(frame, from);
  }

  /** Binds the UDP socket. Rejects with the error of the operating system. */
  bind(host: string, port: number): Promise<void> {
    return this.#socket.bind(host, port);
  }

  async close(): Promise<void> {
    this.#channels.clear();
    await this.#socket.close();
  }

  status(peer: ReplicaId): ChannelStatus {
    const channel = this.#channels.get(peer);
    return {
      datagrams: channel?.path.state ?? 'unproven',
      address: channel?.address ?? null,
      heardMs: channel?.heardMs ?? null,
    };
  }

  /**
   * Sends with `keys` from now on. If the peer may not have them yet, the first probe is delayed by DATAGRAM_PROBE_MS.
   */
  install(
    peer: ReplicaId,
    keys: DatagramKeys,
    address: DatagramAddress | null,
    { peerHasKeys }: { readonly peerHasKeys: boolean },
  ): void {
    const nowMs = performance.now();
    const channel = this.#channelOf(peer);
    channel.address = address;
    this.#keys.install(peer, keys, nowMs);
    channel.path.renew(peerHasKeys ? nowMs : nowMs + DATAGRAM_PROBE_MS);
    if (this.#needsProbes(channel)) this.#probe(channel, nowMs);
  }

  /** Accepts `keys` for a while but never sends with them. */
  accept(peer: ReplicaId, keys: DatagramKeys): void {
    this.#channelOf(peer);
    this.#keys.accept(peer, keys, performance.now());
  }

  isRenewalDue(peer: ReplicaId): boolean {
    return this.#keys.isRenewalDue(peer, performance.now());
  }

  /** Drops the keys and the state of a peer at once. */
  forget(peer: ReplicaId): void {
    this.#keys.forget(peer);
    this.#channels.delete(peer);
  }

  /** True if the message is small enough for a datagram. */
  fits(message: Uint8Array): boolean {
    return message.length <= MAX_PACKED_BYTES;
  }

  /** True if a datagram to this peer will probably arrive. Otherwise sends a probe if one is due. */
  carries(peer: ReplicaId, nowMs: number): boolean {
    const channel = this.#channels.get(peer);
    if (channel === undefined) return false;
    if (channel.path.carries(this.#backlog.readUpToMs(nowMs))) return true;
    this.#probe(channel, nowMs);
    return false;
  }

  /** Queues a message until the end of this turn. Returns false if there are no keys or no address. */
  send(peer: ReplicaId, message: Uint8Array, nowMs: number): boolean {
    const channel = this.#channels.get(peer);
    if (channel?.address == null || this.#keys.outbound(peer, nowMs) === null) return false;
    channel.queue.push(message);
    if (this.#due.size === 0) queueMicrotask(() => this.#flush());
    this.#due.add(channel);
    return true;
  }

  /**
   * Checks whether datagrams to the peers arrive. `spokeMs` returns when bytes last arrived on a peer's TLS session, or
   * null if there is no session.
   */
  tick(spokeMs: (peer: ReplicaId) => number | null): void {
    const nowMs = performance.now();
    const readUpToMs = this.#backlog.readUpToMs(nowMs);
    this.#keys.sweep(nowMs);
    for (const channel of this.#channels.values()) {
      if (!this.#needsProbes(channel)) continue;
      const spoke = spokeMs(channel.peer);
      if (spoke === null) continue;
      const heardMs = channel.heardMs ?? 0;
      const wasPeersTurn = channel.isPeersTurn;
      channel.isPeersTurn = channel.path.isPeersTurn(readUpToMs, heardMs);
      if (channel.isPeersTurn) continue;
      // If the acknowledgement was expected with the peer's next datagram and none came, send a probe first. Only a
      // later tick may declare the path blocked.
      if (!wasPeersTurn && channel.path.tick(readUpToMs, Math.max(spoke, heardMs)))
        this.#report('datagrams-blocked', channel);
      this.#probe(channel, nowMs);
    }
  }

  /**
   * Whether the path to a peer must be probed. A peer whose messages all take the TLS session is probed only while its
   * path is blocked or an earlier datagram is unacknowledged.
   */
  #needsProbes({ peer, path }: PeerChannel): boolean {
    return path.isSuspect || this.#options.isSessionOnly?.(peer) !== true;
  }

  #channelOf(peer: ReplicaId): PeerChannel {
    const channel = this.#channels.get(peer) ?? {
      peer,
      path: new DatagramPath(() => randomInt(1_000) / 1_000),
      address: null,
      heardMs: null,
      isPeersTurn: false,
      queue: [],
      askedWith: null,
    };
    this.#channels.set(peer, channel);
    return channel;
  }

  #report(event: 'datagrams-blocked' | 'datagrams-restored', { peer, address }: PeerChannel): void {
    this.#options.log(event, { replica: peer, address: address?.address, port: address?.port });
  }

  /** Sends a probe, an empty datagram that asks for an acknowledgement, if a probe is due. */
  #probe(channel: PeerChannel, nowMs: number): void {
    const keys = this.#keys.outbound(channel.peer, nowMs);
    if (keys !== null && channel.address !== null && this.#takeProbe(channel, nowMs))
      this.#transmit(channel, keys, [], true, nowMs);
  }

  #takeProbe({ path }: PeerChannel, nowMs: number): boolean {
    return !path.carries(this.#backlog.readUpToMs(nowMs)) && path.takeProbe(nowMs);
  }

  #flush(): void {
    const nowMs = performance.now();
    for (const channel of this.#due) {
      const keys = this.#keys.outbound(channel.peer, nowMs);
      let rest = channel.queue;
      channel.queue = [];
      while (rest.length > 0 && keys !== null) {
        const count = takePacket(rest);
        this.#transmit(channel, keys, rest.slice(0, count), this.#takeProbe(channel, nowMs), nowMs);
        rest = rest.slice(count);
      }
    }
    this.#due.clear();
  }

  #transmit(
    channel: PeerChannel,
    keys: DatagramKeys,
    messages: readonly Uint8Array[],
    asks: boolean,
    nowMs: number,
  ): void {
    if (channel.askedWith === keys) channel.askedWith = null;
    const counter = keys.sealedCount;
    const acknowledged = keys.acceptedCount;
    const writeSequence = this.#options.writeSequence();
    const frame = keys.seal(encodePacket({ asks, acknowledged, writeSequence, messages }));
    if (frame === null || channel.address === null) return;
    if (asks || messages.length > 0) channel.path.sent(counter, nowMs);
    this.traffic.sentBytes += frame.length;
    this.#socket.send(frame, channel.address);
  }

  #receive(frame: Buffer, from: DatagramAddress): void {
    const id = keyIdOf(frame);
    const nowMs = performance.now();
    const held = id === undefined ? null : this.#keys.find(id, nowMs);
    const channel = held === null ? undefined : this.#channels.get(held.peer);
    const plaintext = held?.keys.open(frame) ?? null;
    this.#backlog.count(plaintext !== null);
    if (held === null || channel === undefined || plaintext === null) return;
    this.traffic.receivedBytes += frame.length;
    channel.address = from;
    channel.heardMs = nowMs;
    try {
      const { asks, acknowledged, writeSequence, messages } = decodePacket(plaintext);
      this.#options.onSeen(channel.peer, writeSequence);
      if (held.keys === this.#keys.outbound(channel.peer, nowMs))
        this.#acknowledged(channel, acknowledged, nowMs);
      if (asks) this.#answerSoon(channel, held.keys);
      for (const message of messages) this.#options.onMessage(channel.peer, message);
    } catch (error) {
      if (!(error instanceof DecodeError)) throw error;
      this.#options.log('datagram-malformed', { replica: channel.peer, error });
    }
  }

  #acknowledged(channel: PeerChannel, acknowledged: number, nowMs: number): void {
    channel.path.heard();
    if (channel.path.acknowledged(acknowledged, nowMs)) this.#report('datagrams-restored', channel);
  }

  /** Acknowledges a received datagram soon, with that datagram's keys, unless an outgoing datagram does so first. */
  #answerSoon(channel: PeerChannel, keys: DatagramKeys): void {
    channel.askedWith = keys;
    setImmediate(() => {
      if (channel.askedWith !== keys || this.#channels.get(channel.peer) !== channel) return;
      const nowMs = performance.now();
      const isCurrent = keys === this.#keys.outbound(channel.peer, nowMs);
      this.#transmit(channel, keys, [], isCurrent && this.#takeProbe(channel, nowMs), nowMs);
    });
  }
}
