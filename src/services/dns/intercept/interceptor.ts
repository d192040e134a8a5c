/**
 * The kernel's side of DNS: maintains the nftables table of ruleset.ts, sends it heartbeats, receives the queries that
 * it intercepts, and sends responses from the address of the resolver that was asked.
 *
 * The socket that receives the queries is kept in systemd's descriptor store. During an agent restart, queries wait in
 * that socket, and the next agent touches neither them nor the table until it knows the containers.
 */

import { randomInt } from 'node:crypto';
import { constants } from 'node:os';
import { setTimeout as delay } from 'node:timers/promises';
import { CpuBudget } from '../../../lib/async/cpu-budget.ts';
import { deadline, untilAborted } from '../../../lib/async/deadline.ts';
import { pollUntil } from '../../../lib/async/poll.ts';
import { createGuard } from '../../../lib/async/supervisor.ts';
import { Worker } from '../../../lib/async/worker.ts';
import { type Datagram, fragments, readDatagram, writeDatagram } from '../../../lib/net/datagram.ts';
import { FAMILIES, type Family, ipFamily } from '../../../lib/net/ip.ts';
import { MARKS } from '../../../linux/firewall/marks.ts';
import type { NftTables, TableClaim } from '../../../linux/firewall/nft/nft-tables.ts';
import { FAMILY_WORDS } from '../../../linux/firewall/nft/nft-text.ts';
import { KernelError } from '../../../linux/kernel.ts';
import type { LoggedPacket, PacketLog } from '../../../linux/netlink/firewall/packet-log.ts';
import { isInUserNamespace } from '../../../linux/proc/capabilities.ts';
import * as libc from '../../../linux/syscalls/libc.ts';
import {
  ADDRESS_FAMILY,
  IPPROTO_RAW,
  SO_MARK,
  SOL_SOCKET,
  type Socket,
} from '../../../linux/syscalls/socket.ts';
import type { System } from '../../../linux/system.ts';
import { descriptorStore } from '../../../linux/systemd/descriptor-store.ts';
import { DNS_PORT } from '../resolve/message.ts';
import {
  type Diversion,
  GOODBYE_PORT,
  HEARTBEAT_PORT,
  type Interception,
  LOG_GROUP,
  LOOPBACK,
  type NameLengths,
  namesTables,
  SAMPLE_GROUP,
} from './ruleset.ts';

/** A datagram that our nftables rules have intercepted. */
export interface Query extends Datagram {
  /**
   * Where the query comes from. `container`: it came from an address in this host's subnet. Otherwise it was sent in
   * the host's own network namespace, to a resolver on this host (`host-local`) or elsewhere (`host-remote`).
   */
  readonly origin: 'container' | 'host-local' | 'host-remote';
  /** The interface that link-local addresses in the query belong to. */
  readonly interfaceIndex: number;
  /**
   * The ids of the containers that may have sent the query. attribution.ts sets them only once, because while the
   * query is held, another container may send a query with the same DNS id.
   */
  senderIds?: readonly string[];
}

export interface InterceptorOptions {
  readonly tables: Pick<NftTables, 'claim'>;
  readonly system: Pick<System, 'openSocket' | 'openPacketLog'>;
  /** What to intercept; null for nothing. */
  readonly wanted: () => Interception | null;
  readonly onQuery: (query: Query) => void;
  /** Gets copies of some queries for short names that are not the cluster's. They need no response. */
  readonly onSample: (query: Query) => void;
  /** Resolves when the container runtime has been read, or cannot be. */
  readonly informed: Promise<void>;
  /** Called before the queries that have waited for this agent are delivered. */
  readonly onTakeover: () => Promise<void>;
  /** Whether all delivered queries have been dealt with. */
  readonly isIdle: () => boolean;
  /** Called when DNS queries cannot be intercepted, and again each time the reason changes. */
  readonly onError: (error: unknown) => void;
}

interface FamilyEntry {
  readonly socket: Socket;
  readonly claim: TableClaim;
  /** The ways to divert the host's own queries that are still to be tried, the better one first. */
  diversions: readonly Diversion[];
}

/** The interval of heartbeats: at most a third of the timeout of the nftables set `tsf-alive`, which they refresh. */
const HEARTBEAT_MS = 500;
const RETRY_MS = 5_000;
/** The wait at shutdown for queries that the kernel has already passed to us. */
const DRAIN_MS = 30;
/** The longest waits for `informed` at the start, and for `isIdle` at a handover. */
const TAKEOVER_MS_MAX = 3_000;
const HANDOVER_MS_MAX = 500;
const STORED_SOCKET = 'dns-queries';
const LOOPBACK_INDEX = 1;

export class Interceptor implements AsyncDisposable {
  readonly #options: InterceptorOptions;
  /** The socket and table of each address family that the kernel has. */
  readonly #families = new Map<Family, FamilyEntry>();
  readonly #writer: Worker;
  readonly #heartbeat: Worker;
  readonly #budget = new CpuBudget({ share: 0.1, burstMs: 200 });
  readonly #guard = createGuard();
  readonly #lengths: NameLengths = new Map();
  #packetLog: Pick<PacketLog, 'close'> | null = null;
  #samples: Pick<PacketLog, 'close'> | null = null;
  /** How often `wake` was called, and how many of these calls the last write has served. */
  #wakes = 0;
  #writtenWakes = 0;

  /** Opens its sockets in the network namespace of this process. The table stays as it is until the first `wake`. */
  constructor(options: InterceptorOptions) {
    const { tables, system, onError } = options;
    this.#options = options;
    for (const family of FAMILIES) {
      const socket = markedSocket(system, family, IPPROTO_RAW);
      if (socket !== null)
        this.#families.set(family, {
          socket,
          claim: tables.claim('tsflannel-names', [FAMILY_WORDS[family].ip]),
          diversions: ['rewrite', 'redirect'],
        });
    }
    this.#writer = new Worker({
      run: async (signal) => {
        if (this.#packetLog === null && descriptorStore.has(STORED_SOCKET)) {
          this.#signal(HEARTBEAT_PORT);
          await untilAborted(options.informed, deadline(TAKEOVER_MS_MAX, signal));
          signal.throwIfAborted();
          await options.onTakeover();
        }
        await this.#budget.charge(() => this.#write());
      },
      retryMs: RETRY_MS,
      onError,
    });
    this.#heartbeat = new Worker({
      intervalMs: HEARTBEAT_MS,
      run: async () => this.#signal(HEARTBEAT_PORT),
      onError,
    });
  }

  /** The error that keeps DNS queries from being intercepted; null if interception works. */
  get error(): unknown {
    return this.#writer.error ?? this.#tableError;
  }

  /** Updates the table soon. To be called when what is wanted may have changed. */
  wake(): void {
    this.#wakes += 1;
    this.#writer.wake(this.#budget.waitMs);
  }

  /** Resolves when the table reflects all calls of `wake` so far, or the attempt has failed. */
  async flush(): Promise<void> {
    if (this.#writtenWakes < this.#wakes) await this.#writer.finish();
  }

  respond({ from, fromPort, to, toPort, interfaceIndex }: Query, payload: Buffer): void {
    this.#send({ from: to, fromPort: toPort, to: from, toPort: fromPort, payload }, interfaceIndex);
  }

  /** If another agent may follow, leaves further queries to it, and resolves when the delivered ones are dealt with. */
  async handOver(): Promise<void> {
    if (this.#packetLog === null || !descriptorStore.has(STORED_SOCKET)) return;
    this.#packetLog.close();
    await pollUntil(this.#options.isIdle, deadline(HANDOVER_MS_MAX));
  }

  /**
   * Closes the sockets. Unless systemd keeps the query socket for the next agent, first ends the heartbeat in the table,
   * so that queries which the LAN's resolver could also answer go to that resolver at once.
   */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.#heartbeat.close();
    await this.#writer.close();
    if (this.#packetLog !== null && !descriptorStore.has(STORED_SOCKET)) {
      this.#signal(GOODBYE_PORT);
      await delay(DRAIN_MS);
    }
    this.#packetLog?.close();
    this.#samples?.close();
    for (const { socket } of this.#families.values()) socket.close();
  }

  async #write(): Promise<void> {
    const wakes = this.#wakes;
    let wanted = this.#options.wanted();
    let logError: unknown = null;
    try {
      if (wanted !== null)
        this.#packetLog ??= this.#options.system.openPacketLog(
          LOG_GROUP,
          (each) => this.#guard(() => deliver(each, this.#options.onQuery)),
          STORED_SOCKET,
        );
    } catch (error) {
      // A table without a reader would discard queries forever.
      logError = error;
      wanted = null;
    }
    if (wanted !== null && wanted.networks.length > 0) this.#readSamples();
    const isQueued = descriptorStore.has(STORED_SOCKET);
    const tableOf = wanted && namesTables({ ...wanted, isQueued }, this.#lengths);
    const before = String(this.#tableError);
    for (const [family, entry] of this.#families) {
      const { claim, diversions } = entry;
      const [tables = [], ...fallbacks] =
        tableOf === null ? [] : diversions.map((each) => [tableOf(family, each)]);
      await claim.set(tables, ...fallbacks);
      // The kernel has refused `rewrite`. In a user namespace that is permanent, so stop trying. Elsewhere it may be
      // temporary.
      if (claim.choice === 1 && isInUserNamespace()) {
        entry.diversions = diversions.slice(1);
        await claim.set(fallbacks[0] ?? []);
      }
    }
    if (wanted === null) {
      descriptorStore.remove(STORED_SOCKET);
      this.#packetLog?.close();
      this.#packetLog = null;
    }
    this.#signal(HEARTBEAT_PORT);
    this.#writtenWakes = wakes;
    if (logError !== null) throw logError;
    if (this.#tableError !== null && String(this.#tableError) !== before)
      this.#options.onError(this.#tableError);
  }

  /**
   * The error that has left a family's table missing or outdated; null if all are current. `NftTables` retries by
   * itself.
   */
  get #tableError(): unknown {
    return this.#families.values().find(({ claim }) => claim.choice === null)?.claim.error ?? null;
  }

  /** Sends a control packet, which the table consumes. */
  #signal(toPort: number): void {
    if (this.#packetLog === null && !descriptorStore.has(STORED_SOCKET)) return;
    for (const family of this.#families.keys()) {
      const loopback = LOOPBACK[family];
      this.#send({ from: loopback, fromPort: DNS_PORT, to: loopback, toPort, payload: Buffer.alloc(0) }, 0);
    }
  }

  /** Starts to receive sampled queries. They only serve diagnosis, so an nflog group that is in use is no error. */
  #readSamples(): void {
    try {
      this.#samples ??= this.#options.system.openPacketLog(
        SAMPLE_GROUP,
        (each) => this.#guard(() => deliver(each, this.#options.onSample)),
        null,
      );
    } catch (error) {
      if (!(error instanceof KernelError)) throw error;
    }
  }

  /** Sends a datagram with any source address. If that fails, the client retries its query. */
  #send(datagram: Datagram, interfaceIndex: number): void {
    const family = ipFamily(datagram.to);
    const socket = this.#families.get(family)?.socket;
    const packet = writeDatagram(datagram);
    if (socket === undefined || socket.sendTo(datagram.to, packet, interfaceIndex)) return;
    if (libc.errno() !== constants.errno.EMSGSIZE) return;
    for (const fragment of fragments(packet, family, randomInt(1, 0x1_0000)))
      socket.sendTo(datagram.to, fragment, interfaceIndex);
  }
}

/** Keeps queries from waiting for a next agent, so that closing the interceptor releases them to their resolvers at once. */
export function cancelHandover(): void {
  descriptorStore.remove(STORED_SOCKET);
}

function deliver({ bytes, inputIndex, outputIndex }: LoggedPacket, onQuery: (query: Query) => void): void {
  const datagram = readDatagram(bytes);
  if (datagram === null) return;
  const fromHost = outputIndex === LOOPBACK_INDEX ? 'host-local' : 'host-remote';
  onQuery({
    // Copy field by field: spreading the datagram would make V8 create a hidden class for each query.
    from: datagram.from,
    fromPort: datagram.fromPort,
    to: datagram.to,
    toPort: datagram.toPort,
    payload: Buffer.from(datagram.payload), // the packet's bytes are valid only during this call
    origin: outputIndex === null ? 'container' : fromHost,
    interfaceIndex: outputIndex ?? inputIndex ?? 0,
  });
}

/** Opens a socket whose packets the table leaves alone. Null if the kernel refuses: no privilege, or no such family. */
export function markedSocket(
  system: Pick<System, 'openSocket'>,
  family: Family,
  protocol: number,
  type?: number,
): Socket | null {
  const socket = system.openSocket(ADDRESS_FAMILY[family], protocol, type);
  if (socket?.setOption(SOL_SOCKET, SO_MARK, MARKS.agentDns.value)) return socket;
  socket?.close();
  return null;
}
