/** A real pipe with the slowest possible reader: it is full from the start, and is read only on request. */
import { type ChildProcess, execFileSync } from 'node:child_process';
import { closeSync, constants, openSync, readdirSync, readFileSync, writeSync } from 'node:fs';
import { Socket } from 'node:net';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { until } from './eventually.ts';
import { temporaryDirectory } from './temporary-directory.ts';

/** A pipe holds 16 pages, and a page has up to 64 KiB. */
const FILLING = Buffer.alloc(1 << 20);

export class FullPipe {
  /** The end to give to a child as its standard output or error. */
  readonly fd: number;
  readonly #readFd: number;
  readonly #filledBytes: number;

  constructor() {
    // Node's own `pipe` is a socket, which holds far more than a shell's pipe.
    const path = join(temporaryDirectory(), 'pipe');
    execFileSync('mkfifo', [path]);
    this.#readFd = openSync(path, constants.O_RDONLY | constants.O_NONBLOCK);
    this.fd = openSync(path, constants.O_WRONLY | constants.O_NONBLOCK);
    this.#filledBytes = writeSync(this.fd, FILLING);
  }

  /** Starts to read once the child waits for room or has exited. Returns all that the child has written. */
  async read(child: ChildProcess): Promise<string> {
    await untilBlockedOrEnded(child);
    closeSync(this.fd);
    const all = await text(new Socket({ fd: this.#readFd, writable: false }));
    return all.slice(this.#filledBytes);
  }

  /** Ends the reader, as `head` does. */
  close(): void {
    closeSync(this.fd);
    closeSync(this.#readFd);
  }
}

export async function untilBlockedOrEnded(child: ChildProcess): Promise<void> {
  const hasEnded = (): boolean => child.exitCode !== null || child.signalCode !== null;
  await until('the command waits for its reader, or exits', () => hasEnded() || waitsForReader(child));
}

/** Node adds its standard output or error to an epoll set only while a write is pending. */
function waitsForReader({ pid }: ChildProcess): boolean {
  const directory = `/proc/${pid}/fdinfo`;
  return readdirSync(directory).some((fd) => /^tfd: +[12] /m.test(readFileSync(join(directory, fd), 'utf8')));
}
