/**
 * Standard output or standard error of this process. Node's own streams lose text silently in two ways:
 * `process.exit` discards what a full pipe has not taken yet, and a write to a file counts as successful even
 * if the disk had room for only a part of it.
 */
import { writeFileSync } from 'node:fs';
import { Socket } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Sink } from './text/output.ts';

type NodeStream = NodeJS.WriteStream & {
  readonly fd: number;
  /** libuv's stream. Node has no public way to write to a terminal without blocking. */
  readonly _handle?: { readonly fd?: number; setBlocking?(isBlocking: boolean): void };
};

export class StandardStream implements Sink {
  readonly fd: number;
  readonly isTTY: boolean;
  readonly #stream: NodeStream;
  #lastWrite: Promise<void> = Promise.resolve();
  #error: Error | null = null;
  #waitMsMax: number | null = null;

  constructor(stream: NodeStream) {
    this.fd = stream.fd;
    this.isTTY = stream.isTTY === true;
    this.#stream = stream;
    // Ignore the event, since `flushed` returns the error. Without a listener, the agent would crash when the reader of
    // its log exits.
    stream.on('error', () => undefined);
  }

  get rows(): number | undefined {
    return this.#stream.rows;
  }

  /** How much text waits for the reader. The log drops lines when that is too much. */
  get writableLength(): number {
    return this.#stream.writableLength;
  }

  write(text: string): void {
    // Pipes and terminals are sockets to Node.
    if (this.#stream instanceof Socket) this.#writeToReader(text);
    else this.#writeToFile(text);
  }

  async flushed(): Promise<Error | null> {
    const limits = this.#waitMsMax === null ? [] : [sleep(this.#waitMsMax)];
    await Promise.race([this.#lastWrite, ...limits]);
    return this.#error;
  }

  limitWait(ms: number): void {
    this.#waitMsMax = ms;

    // Make a terminal non-blocking: after Ctrl-S, or behind a stalled SSH connection, a write would block the whole
    // process. Do so only if libuv has reopened the terminal, because otherwise the shell shares the mode.
    const handle = this.#stream._handle;
    if (this.isTTY && handle?.fd !== this.fd) handle?.setBlocking?.(false);
  }

  #writeToReader(text: string): void {
    this.#lastWrite = new Promise((resolve) => {
      this.#stream.write(text, (error) => {
        this.#error ??= error ?? null;
        resolve();
      });
    });
  }

  #writeToFile(text: string): void {
    try {
      writeFileSync(this.fd, text);
    } catch (error) {
      if (!(error instanceof Error)) throw error;
      this.#error ??= error;
    }
  }
}
