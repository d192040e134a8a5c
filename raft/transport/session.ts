/**
 * A TLS stream on which both sides have identified themselves. Carries Raft messages, and requests with their answers
 * in both directions. When the session ends, every open request fails exactly once. All queues are bounded: if the
 * other side reads too slowly, Raft messages are dropped and requests fail; if it sends too many requests at once, it
 * gets errors; if it does not even read the answers, the session is closed.
 */
import type { X509Certificate } from 'node:crypto';
import type { ReplicaId } from '../core/types.ts';
import {
  ANONYMOUS_ANSWERS_MAX,
  ANONYMOUS_FRAME_BYTES_MAX,
  ANONYMOUS_REQUESTS_MAX,
  MAX_FRAME_BYTES,
  MEMBER_REQUESTS_MAX,
  SESSION_BULK_BYTES_MAX,
  SESSION_PING_MS,
  SESSION_QUEUE_BYTES_MAX,
  SESSION_SILENCE_MS_MAX,
} from '../limits.ts';
import { ByteReader, ByteWriter, DecodeError } from '../storage/bytes.ts';
import { TransportError } from './errors.ts';
import {
  decodeHalted,
  decodeRefusal,
  encodeHalted,
  FRAME,
  FRAME_OVERHEAD_BYTES,
  type Refusal,
} from './frame.ts';
import type { FrameStream } from './stream.ts';

/** The other side of a session, as the handler of its requests sees it. */
export interface Caller {
  /** The caller's replica id; null for an anonymous caller, even if it has presented a certificate. */
  readonly replica: ReplicaId | null;
  readonly certificate: X509Certificate | null;
  /** The caller's IP address. An IPv4 address has no `::ffff:` prefix. */
  readonly remoteAddress: string;
  /**
   * Exports a secret that only both ends of this connection know (RFC 8446, 7.5). Throws a TransportError if the
   * connection has ended.
   */
  exportKeyingMaterial(label: string, length: number): Buffer;
}

export interface SessionOptions {
  /** The replica at the other end; null for an anonymous caller. */
  readonly replica: ReplicaId | null;
  readonly certificate: X509Certificate | null;
  readonly dialled: boolean;
  /** Receives Raft messages. Only replicas may send them. */
  readonly onMessage: (bytes: Uint8Array) => void;
  /** Returns the number of durable writes to this replica's disk, which every Raft message, ping and pong carries. */
  readonly writeSequence: () => number;
  /** Called with the number of durable writes that the other side reports for its disk. */
  readonly onSeen: (writeSequence: number) => void;
  readonly onRequest: (caller: Caller, payload: Uint8Array) => Promise<Uint8Array>;
}

const REQUEST_ID_BYTES = 4;
const WRITE_SEQUENCE_BYTES = 8;
const RESPONSE_HEADER_BYTES: number = FRAME_OVERHEAD_BYTES + REQUEST_ID_BYTES + 1;
const OUTCOME = { ok: 0, error: 1 } as const;
/** Longest error message that is accepted in an answer. */
const ERROR_BYTES_MAX = 1_024;
/** How long the other side has to respond to the ping from `verifyAlive` before the session is closed. */
const ALIVE_CHECK_MS = 1_000;
/**
 * The interval of unrequested pongs while received frames wait in the TurnQueue, because one of those may be a ping.
 */
const BUSY_PONG_MS = 2_000;
/** A ping reports this replica's new count of disk writes if no frame has carried the count for this long. */
const WRITE_REPORT_MS: number = 2 * SESSION_PING_MS;

interface PendingRequest {
  readonly resolve: (payload: Uint8Array) => void;
  readonly reject: (error: TransportError) => void;
}

export class Session {
  readonly replica: ReplicaId | null;
  readonly certificate: X509Certificate | null;
  readonly dialled: boolean;
  readonly openedMs: number = performance.now();
  /** The local IP address, without a `::ffff:` prefix. */
  readonly localAddress: string;
  /** Why the replica at the other end is halted; undefined while it runs. */
  halted: string | undefined;
  onClose: (error: Error | null) => void = () => undefined;
  /** Called if the replica that has dialled does not accept this side's hello. */
  onRefusal: (refusal: Refusal) => void = () => undefined;
  readonly #stream: FrameStream;
  readonly #options: SessionOptions;
  readonly #caller: Caller;
  readonly #pending = new Map<number, PendingRequest>();
  #nextRequestId = 0;
  /** The number of requests from the other side that we have not answered yet. */
  #answering = 0;
  #asked = 0;
  #lastRequestMs: number = performance.now();
  /** When the last check of `verifyAlive` began. */
  #checkedMs = Number.NEGATIVE_INFINITY;
  /** True while `verifyAlive` waits until the stream has read its backlog. */
  #isCheckDue = false;
  #pingedMs = Number.NEGATIVE_INFINITY;
  /**
   * The last tick at which the stream waited in the TurnQueue. Nothing was read during the wait, so timeouts
   * count from this time.
   */
  #waitedMs = Number.NEGATIVE_INFINITY;
  /** The write sequence that was last sent, and when. */
  #sentSequence = 0;
  #sentSequenceMs: number = performance.now();
  /** Snapshot chunks that wait to be sent, oldest first. */
  readonly #bulk: Uint8Array[] = [];
  #bulkBytes = 0;

  /** Takes over the stream after both hellos. */
  constructor(stream: FrameStream, options: SessionOptions) {
    this.replica = options.replica;
    this.certificate = options.certificate;
    this.dialled = options.dialled;
    this.localAddress = canonicalAddress(stream.socket.localAddress ?? '');
    this.#stream = stream;
    this.#options = options;
    this.#caller = {
      replica: this.replica,
      certificate: this.certificate,
      remoteAddress: canonicalAddress(stream.socket.remoteAddress ?? ''),
      exportKeyingMaterial: (label, length) => this.exportKeyingMaterial(label, length),
    };
    const trusted = this.dialled || this.replica !== null;
    stream.maxFrameBytes = trusted ? MAX_FRAME_BYTES : ANONYMOUS_FRAME_BYTES_MAX;
    stream.onFrame = (type, body) => this.#receive(type, body);
    stream.onDrain = () => this.#pumpBulk();
    stream.onCaughtUp = () => {
      if (this.#isCheckDue) this.verifyAlive();
    };
    stream.onClose = (error) => this.#closed(error);
  }

  get remoteAddress(): string {
    return this.#caller.remoteAddress;
  }

  get remotePort(): number {
    return this.#stream.socket.remotePort ?? 0;
  }

  /** True if nothing can be sent any more. */
  get isClosed(): boolean {
    return this.#stream.isClosed;
  }

  get lastHeardMs(): number {
    return this.#stream.lastHeardMs;
  }

  /** When we last answered a request, or else when the session opened; null while a request is being answered. */
  get idleSinceMs(): number | null {
    return this.#answering > 0 ? null : this.#lastRequestMs;
  }

  exportKeyingMaterial(label: string, length: number, context: Buffer = Buffer.alloc(0)): Buffer {
    try {
      return this.#stream.socket.exportKeyingMaterial(length, label, context);
    } catch (cause) {
      throw new TransportError('closed', `the connection to ${this.remoteAddress} has ended`, { cause });
    }
  }

  /** Sends a Raft message, or drops it if too much is waiting already. */
  sendMessage(bytes: Uint8Array): void {
    const fits = bytes.length + FRAME_OVERHEAD_BYTES + WRITE_SEQUENCE_BYTES <= MAX_FRAME_BYTES;
    if (fits && this.#stream.queuedBytes <= SESSION_QUEUE_BYTES_MAX) this.#writeMessage(bytes);
  }

  /** Tells the other side why this replica is halted, or that it runs again. */
  sendHalted(reason: string | undefined): void {
    this.#stream.write(FRAME.halted, encodeHalted(reason));
  }

  /** Sends a snapshot chunk when nothing else is waiting, so that heartbeats are not delayed. */
  sendBulk(bytes: Uint8Array): void {
    if (this.#bulkBytes > SESSION_BULK_BYTES_MAX) return;
    this.#bulk.push(bytes);
    this.#bulkBytes += bytes.length;
    this.#pumpBulk();
  }

  /** Sends a request. Rejects with a TransportError. If the session ends first, the request may have been carried out. */
  request(payload: Uint8Array, signal?: AbortSignal): Promise<Uint8Array> {
    return new Promise((resolve, reject) => {
      const refusal = this.#whyNotAsk(payload, signal);
      if (refusal !== null) {
        reject(refusal);
        return;
      }
      const id = this.#takeRequestId();
      const abort = (): void => {
        this.#pending.delete(id);
        reject(this.#timeout(signal));
      };
      signal?.addEventListener('abort', abort, { once: true });
      const settled = (): void => {
        this.#pending.delete(id);
        signal?.removeEventListener('abort', abort);
      };
      this.#pending.set(id, {
        resolve: (answer) => {
          settled();
          resolve(answer);
        },
        reject: (error) => {
          settled();
          reject(error);
        },
      });
      this.#stream.write(FRAME.request, encodeRequestId(id), payload);
    });
  }

  /** Sends a ping if the other side has been quiet, and closes the session if it has been silent for too long. */
  tick(nowMs: number, silenceMsMax: number = SESSION_SILENCE_MS_MAX): void {
    const silentMs = nowMs - this.lastHeardMs;
    const unreportedMs = nowMs - this.#sentSequenceMs;
    if (this.#stream.isWaiting) {
      this.#waitedMs = nowMs;
      if (Math.min(silentMs, unreportedMs) > BUSY_PONG_MS) this.#pong();
      return;
    }
    const readingMs = nowMs - this.#waitedMs;
    const hasFailedCheck =
      this.#isCheckPending && Math.min(nowMs - this.#checkedMs, readingMs) > ALIVE_CHECK_MS;
    const isSilent = Math.min(silentMs, readingMs) > silenceMsMax;
    if (hasFailedCheck || isSilent)
      this.destroy(new Error(`no data received for ${Math.round(silentMs)} ms`));
    // One ping is enough on a reliable stream. More would add to the load of a peer that is slow because it is busy.
    else if (silentMs > Math.min(SESSION_PING_MS, silenceMsMax / 3) && this.#pingedMs < this.lastHeardMs)
      this.#ping();
    else if (unreportedMs > WRITE_REPORT_MS && this.#options.writeSequence() > this.#sentSequence)
      this.#ping();
  }

  /**
   * Pings the other side, and closes the session unless any bytes arrive within ALIVE_CHECK_MS. Unread bytes may have
   * arrived before the connection failed, so the check begins only after they are read.
   */
  verifyAlive(): void {
    this.#isCheckDue = this.#stream.hasBacklog;
    if (this.#isCheckDue) return;
    if (!this.#isCheckPending) this.#checkedMs = performance.now();
    this.#ping();
  }

  destroy(error: Error | null): void {
    this.#stream.destroy(error);
  }

  /** True if nothing has been read since the last check began. */
  get #isCheckPending(): boolean {
    return this.lastHeardMs <= this.#checkedMs;
  }

  #pumpBulk(): void {
    while (this.#stream.queuedBytes === 0) {
      const bytes = this.#bulk.shift();
      if (bytes === undefined) return;
      this.#bulkBytes -= bytes.length;
      this.#writeMessage(bytes);
    }
  }

  #writeMessage(bytes: Uint8Array): void {
    this.#stream.write(FRAME.message, this.#reportWriteSequence(), bytes);
  }

  /** Encodes this replica's count of disk writes for an outgoing frame. Empty in an anonymous session. */
  #reportWriteSequence(): Uint8Array {
    if (this.replica === null) return new Uint8Array();
    this.#sentSequence = this.#options.writeSequence();
    this.#sentSequenceMs = performance.now();
    const to = new ByteWriter(WRITE_SEQUENCE_BYTES);
    to.u64(this.#sentSequence);
    return to.finish();
  }

  /** Reports the write sequence in a ping or pong, if it has one. */
  #observeKeepalive(body: Buffer): void {
    if (body.length >= WRITE_SEQUENCE_BYTES) this.#options.onSeen(new ByteReader(body).u64());
  }

  #receive(type: number, body: Buffer): void {
    switch (type) {
      case FRAME.message:
        this.#receiveMessage(body);
        return;
      case FRAME.request:
        this.#answer(body);
        return;
      case FRAME.response:
        this.#settle(body);
        return;
      case FRAME.ping:
        this.#observeKeepalive(body);
        this.#pong();
        return;
      case FRAME.pong:
        this.#observeKeepalive(body);
        return;
      case FRAME.halted:
        if (this.replica === null) throw new DecodeError('a halt of an anonymous caller');
        this.halted = decodeHalted(body);
        return;
      case FRAME.refused:
        this.#receiveRefusal(body);
        return;
      default:
        throw new DecodeError(`frame type ${type} is not known or not allowed here`);
    }
  }

  #receiveRefusal(body: Buffer): void {
    const refusal = decodeRefusal(body);
    if (this.dialled || refusal?.reason !== 'rolled-back')
      throw new DecodeError('a refusal in an open session');
    this.destroy(null);
    this.onRefusal(refusal);
  }

  #receiveMessage(body: Buffer): void {
    if (this.replica === null) throw new DecodeError('a Raft message from an anonymous caller');
    const from = new ByteReader(body);
    this.#options.onSeen(from.u64());
    this.#options.onMessage(from.raw(from.remaining));
  }

  #answer(body: Buffer): void {
    const id = new ByteReader(body).u32();
    const payload = body.subarray(REQUEST_ID_BYTES);
    this.#asked += 1;
    if (this.replica === null && this.#asked > ANONYMOUS_ANSWERS_MAX) {
      this.destroy(new Error('too many requests in one anonymous session'));
      return;
    }
    const limit = this.replica === null ? ANONYMOUS_REQUESTS_MAX : MEMBER_REQUESTS_MAX;
    if (this.#answering >= limit) {
      this.#respond(id, OUTCOME.error, Buffer.from('too many requests at once'));
      return;
    }
    this.#answering += 1;
    this.#options
      .onRequest(this.#caller, payload)
      .then(
        (answer) => {
          const fits = answer.length + RESPONSE_HEADER_BYTES <= MAX_FRAME_BYTES;
          if (fits) this.#respond(id, OUTCOME.ok, answer);
          else this.#respond(id, OUTCOME.error, Buffer.from('the response is too large'));
        },
        (error: unknown) => this.#respond(id, OUTCOME.error, Buffer.from(this.#describe(error))),
      )
      .finally(() => {
        this.#answering -= 1;
        this.#lastRequestMs = performance.now();
      });
  }

  /** The error text for an answer. Hides the reason of a failure from anonymous callers. */
  #describe(error: unknown): string {
    if (this.replica === null || !(error instanceof Error)) return 'the request failed';
    return error.message.slice(0, ERROR_BYTES_MAX / 4);
  }

  #respond(id: number, outcome: number, payload: Uint8Array): void {
    this.#reply(FRAME.response, encodeRequestId(id), Uint8Array.of(outcome), payload);
  }

  /**
   * Sends a pong or a response. Closes the session if too many bytes are unsent, so that replies cannot fill our
   * memory.
   */
  #reply(type: typeof FRAME.pong | typeof FRAME.response, ...parts: readonly Uint8Array[]): void {
    if (this.#stream.queuedBytes > SESSION_QUEUE_BYTES_MAX)
      this.destroy(new Error('the peer is not reading its responses'));
    else this.#stream.write(type, ...parts);
  }

  #settle(body: Buffer): void {
    const from = new ByteReader(body);
    const id = from.u32();
    const outcome = from.u8();
    const payload = body.subarray(body.length - from.remaining);
    const pending = this.#pending.get(id);
    if (outcome === OUTCOME.ok) pending?.resolve(payload);
    else {
      const reason = payload.subarray(0, ERROR_BYTES_MAX).toString();
      pending?.reject(
        new TransportError('remote', `${this.remoteAddress} responded with an error: ${reason}`),
      );
    }
  }

  #closed(error: Error | null): void {
    const options = error === null ? {} : { cause: error };
    const message = `the connection to ${this.remoteAddress} closed before the response arrived`;
    for (const pending of [...this.#pending.values()])
      pending.reject(new TransportError('closed', message, options));
    this.onClose(error);
  }

  #whyNotAsk(payload: Uint8Array, signal: AbortSignal | undefined): TransportError | null {
    if (signal?.aborted === true) return this.#timeout(signal);
    const limit = this.dialled && this.replica === null ? ANONYMOUS_FRAME_BYTES_MAX : MAX_FRAME_BYTES;
    if (payload.length + FRAME_OVERHEAD_BYTES + REQUEST_ID_BYTES > limit)
      return new TransportError('unreachable', `a request of ${payload.length} bytes is too large`);
    if (this.#stream.isClosed)
      return new TransportError('unreachable', `the connection to ${this.remoteAddress} has ended`);
    const isFull =
      this.#pending.size >= MEMBER_REQUESTS_MAX || this.#stream.queuedBytes > SESSION_QUEUE_BYTES_MAX;
    return isFull
      ? new TransportError('unreachable', `too many requests are waiting for ${this.remoteAddress}`)
      : null;
  }

  #timeout(signal: AbortSignal | undefined): TransportError {
    const cause: unknown = signal?.reason;
    return new TransportError('timeout', `gave up waiting for a response from ${this.remoteAddress}`, {
      cause,
    });
  }

  /** Returns the next request id. Ids are reused after 2^32 requests. */
  #takeRequestId(): number {
    this.#nextRequestId = (this.#nextRequestId + 1) % 2 ** 32;
    return this.#nextRequestId;
  }

  #pong(): void {
    this.#reply(FRAME.pong, this.#reportWriteSequence());
  }

  #ping(): void {
    this.#pingedMs = performance.now();
    this.#stream.write(FRAME.ping, this.#reportWriteSequence());
  }
}

function encodeRequestId(id: number): Uint8Array {
  const to = new ByteWriter(REQUEST_ID_BYTES);
  to.u32(id);
  return to.finish();
}

/** Removes the prefix with which a dual-stack socket reports an IPv4 address: `::ffff:10.0.0.1`. */
export function canonicalAddress(address: string): string {
  return address.replace(/^::ffff:(?=\d+\.)/i, '');
}
