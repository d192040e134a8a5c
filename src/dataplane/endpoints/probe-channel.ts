/** Sends and receives authenticated endpoint probes on WireGuard's port. It owns the sockets and the keys. */
import { isDeepStrictEqual } from 'node:util';
import type { Ip } from '../../lib/net/ip.ts';
import type { UdpEndpoint } from '../../linux/desired-state.ts';
import { openSharedPortSocket, type SharedPortSocket } from '../../linux/sockets/shared-port-socket.ts';
import type { Outgoing } from './endpoint-table.ts';
import { PROBE_BYTES, PROBE_MAGIC, type ProbeMessage } from './probe-codec.ts';
import { type OwnKeys, ProbeKeys } from './probe-keys.ts';

/** The most packets that are read from a socket before a pause, so that a flood cannot starve the agent. */
const BATCH = { packets: 200, pauseMs: 20 } as const;

export interface ChannelSetup {
  readonly keys: OwnKeys;
  readonly peers: readonly string[];
  readonly port: number;
  /** The source addresses of direct probes and of relayed ones. */
  readonly interfaceIp: Ip;
  readonly baseIp: Ip;
}

export type OnMessage = (publicKey: string, source: UdpEndpoint, message: ProbeMessage) => void;

export class ProbeChannel implements Disposable {
  readonly #onMessage: OnMessage;
  readonly #sockets = new Map<Ip, SharedPortSocket>();
  #setup: ChannelSetup | null = null;
  #keys: ProbeKeys | null = null;

  constructor(onMessage: OnMessage) {
    this.#onMessage = onMessage;
  }

  /** Opens the sockets and sets the keys for `setup`. Null closes the sockets. */
  configure(setup: ChannelSetup | null): void {
    const before = this.#setup;
    this.#setup = setup;
    for (const [ip, socket] of this.#sockets) {
      if (setup?.port === before?.port && (ip === setup?.interfaceIp || ip === setup?.baseIp)) continue;
      socket.close();
      this.#sockets.delete(ip);
    }
    if (!isDeepStrictEqual(setup?.keys, this.#keys?.own)) this.#keys = setup && new ProbeKeys(setup.keys);
    if (setup === null) return;
    this.#keys?.setPeers(setup.peers);
    for (const ip of [setup.interfaceIp, setup.baseIp]) this.#socketAt(ip, setup.port);
  }

  /** Sends a message to a peer. One that cannot be sent counts as lost, and causes no error. */
  send({ publicKey, to, isRelayed, message }: Outgoing): void {
    const packet = this.#keys?.seal(publicKey, message);
    if (this.#setup === null || !packet) return;
    const { baseIp, interfaceIp, port } = this.#setup;
    this.#socketAt(isRelayed ? baseIp : interfaceIp, port)?.send(to, packet);
  }

  [Symbol.dispose](): void {
    this.configure(null);
  }

  #socketAt(ip: Ip, port: number): SharedPortSocket | null {
    const socket =
      this.#sockets.get(ip) ??
      openSharedPortSocket({
        local: { ip, port },
        magic: PROBE_MAGIC,
        payloadBytes: PROBE_BYTES,
        onReadable: () => this.#readBatch(ip),
      });
    if (socket !== null) this.#sockets.set(ip, socket);
    return socket;
  }

  #readBatch(ip: Ip): void {
    for (let count = 0; count < BATCH.packets; count++) {
      const datagram = this.#sockets.get(ip)?.receive();
      if (!datagram) return;
      const opened = this.#keys?.open(datagram.payload, performance.now());
      if (opened) this.#onMessage(opened.publicKey, datagram.from, opened.message);
    }
    this.#sockets.get(ip)?.pause(BATCH.pauseMs);
  }
}
