/**
 * systemd's file descriptor store, which keeps sockets and eBPF objects open from one agent to the next, across a restart or
 * a crash. systemd empties it when the service stops. Without a store nothing is inherited, and nothing is kept.
 */
import { readFileSync, readlinkSync } from 'node:fs';
import * as libc from '../syscalls/libc.ts';
import { runTool } from '../tools.ts';
import { notifySystemd } from './sd-notify.ts';

const QUERY_TIMEOUT_MS = 30_000;

export class DescriptorStore {
  /** Called when a descriptor is offered or removed. */
  onChange: (() => void) | null = null;
  readonly #socket: string | undefined;
  readonly #names = new Set<string>();
  /** The names of the descriptors that could not be sent to systemd. */
  readonly #unsent = new Set<string>();
  /** The inherited descriptors that nobody has taken yet. */
  readonly #untaken = new Map<string, number>();

  /** Reads the variables of sd_listen_fds(3). Node has already made the inherited descriptors close-on-exec. */
  constructor({ FDSTORE, NOTIFY_SOCKET, LISTEN_PID, LISTEN_FDNAMES }: NodeJS.ProcessEnv, firstFd = 3) {
    this.#socket = Number(FDSTORE) > 0 ? NOTIFY_SOCKET : undefined;
    if (this.#socket === undefined || LISTEN_PID !== `${process.pid}`) return;
    for (const [place, name] of (LISTEN_FDNAMES?.split(':') ?? []).entries()) {
      const fd = firstFd + place;
      this.#names.add(name);
      // Check the type: if a wrapper script has closed the descriptor, Node has reused its number.
      if (holds(() => /^(socket:|anon_inode:bpf)/.test(readlinkSync(`/proc/self/fd/${fd}`))))
        this.#untaken.set(name, fd);
    }
  }

  /** How many descriptors the store should hold, including any that could not be sent or that systemd has refused. */
  get offered(): number {
    return this.#names.size + this.#unsent.size;
  }

  has(name: string): boolean {
    return this.#names.has(name);
  }

  /**
   * The inherited descriptor of this name, which the caller then owns. Another version may have stored it, so `isUsable` has
   * to check what it is. Null if there is none, or if the check fails or throws; the name is then removed.
   */
  take(name: string, isUsable: (fd: number) => boolean): number | null {
    const fd = this.#untaken.get(name);
    if (fd !== undefined && holds(() => isUsable(fd)) && this.#untaken.delete(name)) return fd;
    this.remove(name);
    return null;
  }

  /** Stores a descriptor in place of any other of this name, which must have no colon. The caller still owns it. */
  put(name: string, fd: number): void {
    if (this.#socket === undefined) return;
    this.remove(name);
    // Send FDPOLL=0, because by default systemd drops a descriptor that polls as an error, as an eBPF map does.
    if (this.#send(`FDSTORE=1\nFDPOLL=0\nFDNAME=${name}`, fd)) this.#names.add(name);
    else this.#unsent.add(name);
  }

  /** Removes a descriptor from the store. Call it when the descriptor is closed permanently. */
  remove(name: string): void {
    const wasOffered = this.#names.delete(name) || this.#unsent.delete(name);
    if (wasOffered) this.#send(`FDSTOREREMOVE=1\nFDNAME=${name}`);
    const fd = this.#untaken.get(name);
    if (fd !== undefined) libc.close(fd);
    this.#untaken.delete(name);
  }

  /**
   * Removes all descriptors, or only the inherited ones that nobody has taken. Untaken ones are removed when the agent
   * becomes ready, so every part of the agent has to take its descriptors before then.
   */
  clear(which: 'untaken' | 'all'): void {
    for (const name of (which === 'all' ? this.#names : this.#untaken).keys()) this.remove(name);
  }

  /**
   * Sends a message to systemd, and returns whether that worked. A failure costs only the handover to the
   * next agent, and is logged when the agent reports its readiness to the same socket.
   */
  #send(message: string, fd?: number): boolean {
    this.onChange?.();
    return holds(() => notifySystemd(message, this.#socket, { passedFd: fd }));
  }
}

export interface StoreUsage {
  readonly unit: string;
  readonly kept: number;
  readonly capacity: number;
}

/** How many descriptors systemd keeps for the service of this process. Null if systemd does not say. */
export async function queryStore(signal: AbortSignal): Promise<StoreUsage | null> {
  try {
    const unit = /[^/\n]+\.service$/m.exec(readFileSync('/proc/self/cgroup', 'utf8'))?.[0];
    if (unit === undefined) return null;
    const query = ['show', '--property=MainPID,NFileDescriptorStore,FileDescriptorStoreMax', '--', unit];
    const stdout = await runTool('systemctl', query, { signal, timeoutMs: QUERY_TIMEOUT_MS });
    const kept = /^NFileDescriptorStore=(\d+)$/m.exec(stdout)?.[1];
    const capacity = /^FileDescriptorStoreMax=(\d+)$/m.exec(stdout)?.[1] ?? 0;
    const isOurs = stdout.split('\n').includes(`MainPID=${process.pid}`);
    return isOurs && kept !== undefined ? { unit, kept: Number(kept), capacity: Number(capacity) } : null;
  } catch {
    return null;
  }
}

function holds(check: () => boolean): boolean {
  try {
    return check();
  } catch {
    return false;
  }
}

export const descriptorStore: DescriptorStore = new DescriptorStore(process.env);
