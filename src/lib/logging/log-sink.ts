/**
 * Writes log lines without ever waiting for a disk. Node writes to a file synchronously, so a stalled disk would stop
 * the event loop. For a pipe or socket, such as journald's, Node would queue without limit.
 */
import { fstatSync, statfsSync, write, writeSync } from 'node:fs';

export interface LineSink {
  write(line: string): unknown;
  readonly fd?: number;
  /** How much text waits to be written. */
  readonly writableLength?: number;
}

/** The most text that may wait to be written. Beyond that, new lines are dropped. */
const BACKLOG_MAX = 1 << 20;
const TMPFS_MAGIC = 0x01021994;

export function nonBlockingSink(stream: LineSink): LineSink {
  const sink = stream.fd !== undefined && isOnDisk(stream.fd) ? new BackgroundFile(stream.fd) : stream;
  return {
    write(line) {
      if ((sink.writableLength ?? 0) < BACKLOG_MAX) sink.write(line);
    },
  };
}

function isOnDisk(fd: number): boolean {
  try {
    return fstatSync(fd).isFile() && statfsSync(`/proc/self/fd/${fd}`).type !== TMPFS_MAGIC;
  } catch {
    return false; // /proc is not mounted
  }
}

/** Appends through the thread pool, one write at a time. Lines that the disk rejects are lost. */
class BackgroundFile implements LineSink {
  readonly fd: number;
  #waiting = '';
  #isWriting = false;

  constructor(fd: number) {
    this.fd = fd;
    process.once('exit', () => this.#writeRest());
  }

  get writableLength(): number {
    return this.#waiting.length;
  }

  write(line: string): void {
    this.#waiting += line;
    if (!this.#isWriting) this.#writeNext();
  }

  #writeNext(): void {
    this.#isWriting = this.#waiting !== '';
    if (this.#isWriting) write(this.fd, this.#waiting, () => this.#writeNext());
    this.#waiting = '';
  }

  #writeRest(): void {
    try {
      if (this.#waiting !== '') writeSync(this.fd, this.#waiting);
    } catch {
      // A full disk must not change the exit code.
    }
  }
}
