/**
 * A TLS connection that carries frames. Buffers at most one incoming frame and reports how much waits to be sent.
 * `onClose` is called exactly once, however the connection ends.
 */
import type { TLSSocket } from 'node:tls';
import { DecodeError } from '../storage/bytes.ts';
import { TransportError } from './errors.ts';
import { encodeFrameHeader, FrameReader, type FrameType } from './frame.ts';
import { Traffic } from './transport.ts';
import type { TurnQueue } from './turn-queue.ts';

export class FrameStream {
  readonly socket: TLSSocket;
  /** Counts the bytes of this stream. */
  traffic: Traffic = new Traffic();
  onFrame: (type: number, body: Buffer) => void = () => undefined;
  /** Called when all queued bytes have been handed to the kernel. */
  onDrain: () => void = () => undefined;
  /** Called when the connection ends. `error` is null if either side closed the connection normally. */
  onClose: (error: Error | null) => void = () => undefined;
  /** Called when `hasBacklog` has become false. */
  onCaughtUp: () => void = () => undefined;
  /** When bytes were last read, in monotonic milliseconds. They may have arrived earlier, if reading was paused. */
  lastHeardMs: number = performance.now();
  /** Returns the queue in which received frames wait their turn; null handles them at once. */
  turns: () => TurnQueue | null = () => null;
  /** True while received bytes wait their turn, and no more are read. */
  isWaiting = false;
  /** True from when reading pauses for the TurnQueue until all bytes that have arrived meanwhile are read. */
  hasBacklog = false;
  #backlogEnd: NodeJS.Immediate | undefined;
  readonly #reader: FrameReader;
  #error: Error | null = null;
  #isClosed = false;
  /** True once this side has given the connection up, and wants no more frames. */
  #isDestroyed = false;

  /** Calls `onDrain` once nothing is queued. The socket's own `drain` event comes only after its buffer was full. */
  readonly #written = (): void => {
    if (this.queuedBytes === 0) this.onDrain();
  };

  constructor(socket: TLSSocket, maxFrameBytes: number) {
    this.socket = socket;
    this.#reader = new FrameReader(maxFrameBytes);
    socket.setNoDelay(true);
    socket.on('data', (chunk: Buffer) => this.#receive(chunk));
    socket.on('error', (error) => {
      this.#error ??= error;
    });
    socket.on('close', () => this.#close());
  }

  /** True if nothing can be sent any more. */
  get isClosed(): boolean {
    return this.#isClosed || !this.socket.writable;
  }

  /** Bytes that the kernel has not taken yet. */
  get queuedBytes(): number {
    return this.socket.writableLength;
  }

  set maxFrameBytes(limit: number) {
    this.#reader.maxFrameBytes = limit;
  }

  write(type: FrameType, ...parts: readonly Uint8Array[]): void {
    if (this.isClosed) return;
    const size = parts.reduce((sum, part) => sum + part.length, 0);
    const frame = Buffer.concat([encodeFrameHeader(type, size), ...parts]);
    this.traffic.sentBytes += frame.length;
    this.socket.write(frame, this.#written);
  }

  /** Closes the connection after everything was sent. */
  end(): void {
    this.socket.end();
  }

  destroy(error: Error | null): void {
    this.#error ??= error;
    this.#isDestroyed = true;
    this.socket.destroy();
  }

  #receive(chunk: Buffer): void {
    if (this.socket.destroyed) return;
    this.lastHeardMs = performance.now();
    this.traffic.receivedBytes += chunk.length;
    this.#reader.push(chunk);
    const turns = this.turns();
    if (turns === null) {
      this.#handleFrames();
      return;
    }
    const hasRun = turns.run(() => {
      this.#handleFrames();
      this.#resume();
    });
    if (!hasRun) this.#pause();
  }

  /**
   * Stops reading. Further bytes stay in the socket, so each stream has at most one task in the TurnQueue.
   */
  #pause(): void {
    this.isWaiting = true;
    this.hasBacklog = true;
    clearImmediate(this.#backlogEnd);
    this.socket.pause();
  }

  #resume(): void {
    if (!this.isWaiting) return;
    this.isWaiting = false;
    this.socket.resume();
    // End the backlog in the next turn of the event loop. Queued tasks like this one run in setImmediate callbacks, so
    // the event loop reads all sockets before a callback that is scheduled here.
    this.#backlogEnd = setImmediate(() => {
      this.hasBacklog = false;
      this.onCaughtUp();
    });
  }

  #handleFrames(): void {
    if (this.#isDestroyed) return;
    try {
      for (let frame = this.#reader.next(); frame !== null; frame = this.#reader.next()) {
        this.onFrame(frame.type, frame.body);
        if (this.#isDestroyed) return;
      }
    } catch (error) {
      if (!(error instanceof DecodeError || error instanceof TransportError)) throw error;
      this.destroy(error);
    }
  }

  #close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    // Handle the frames that still wait in the TurnQueue: the last one may report that this replica's disk was rolled
    // back.
    this.#handleFrames();
    this.onClose(this.#error);
  }
}
