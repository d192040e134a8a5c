/**
 * The kernel of a simulated host: WireGuard with its handshakes, keepalives and roaming, the relay's rules, and the
 * handover table. It works without an agent.
 */
import type { Timeline } from '../../../raft/sim/timeline.ts';
import type { Lease } from '../../../src/cluster/state/leases/lease.ts';
import { isSameEndpoint } from '../../../src/dataplane/endpoints/addresses.ts';
import { HANDOVER_MS } from '../../../src/dataplane/endpoints/handover-table.ts';
import type { Move } from '../../../src/dataplane/endpoints/peer-search.ts';
import type { Ip } from '../../../src/lib/net/ip.ts';
import type { UdpEndpoint, WireguardPeer } from '../../../src/linux/desired-state.ts';
import type { Network } from './internet.ts';

/** WireGuard's REKEY_TIMEOUT, REKEY_AFTER_TIME and REJECT_AFTER_TIME. */
const HANDSHAKE = { retryMs: 5_000, renewMs: 120_000, expireMs: 180_000 } as const;
/** How often a packet may be wrapped before the host counts as caught in a loop. */
const NESTING_MAX = 4;
const LONG_AGO = Number.NEGATIVE_INFINITY;

/** What a UDP packet does at the host that it reaches. */
export type Payload = (host: Kernel, source: UdpEndpoint) => void;

/** What lies between the hosts. */
export interface Wires {
  readonly timeline: Timeline;
  send(from: Kernel, to: UdpEndpoint, payload: Payload): void;
  /** The relay and the target that an endpoint names; null if it is not a relay's. */
  relayed(endpoint: UdpEndpoint): { readonly relay: Kernel; readonly target: Kernel } | null;
  relayEndpoint(relay: Kernel, target: Kernel): UdpEndpoint;
  fail(text: string): void;
}

export interface KernelPeer {
  endpoint: UdpEndpoint;
  receivedBytes: number;
  keepaliveMs: number;
  activeAtMs: number;
  sessionAtMs: number;
  initiatedAtMs: number;
  handover: { readonly move: Move; readonly untilMs: number } | null;
}

export class Kernel {
  readonly name: string;
  readonly network: Network<Kernel>;
  readonly ip: Ip;
  /** The time from this host to the middle of the internet. */
  readonly latencyMs: number;
  readonly peers = new Map<Kernel, KernelPeer>();
  lease: Lease;
  isOn = true;
  readonly #wires: Wires;
  #nesting = 0;

  constructor(wires: Wires, network: Network<Kernel>, ip: Ip, lease: Lease, latencyMs: number) {
    this.name = lease.attributes.wireguard?.publicKey ?? '';
    this.#wires = wires;
    this.network = network;
    this.ip = ip;
    this.lease = lease;
    this.latencyMs = latencyMs;
    network.hosts.set(ip, this);
  }

  addPeer(other: Kernel, { endpoint, keepaliveSeconds }: WireguardPeer): void {
    const times = { activeAtMs: LONG_AGO, sessionAtMs: LONG_AGO, initiatedAtMs: LONG_AGO };
    this.peers.set(other, {
      endpoint,
      receivedBytes: 0,
      keepaliveMs: keepaliveSeconds * 1_000,
      handover: null,
      ...times,
    });
  }

  peer(other: Kernel): KernelPeer {
    const peer = this.peers.get(other);
    if (peer === undefined) throw new Error(`${this.name} has no peer ${other.name}`);
    return peer;
  }

  handOver(other: Kernel, move: Move): void {
    this.peer(other).handover = { move, untilMs: this.#wires.timeline.now + HANDOVER_MS };
  }

  sendKeepalives(): void {
    for (const [other, { keepaliveMs, activeAtMs }] of this.peers)
      if (keepaliveMs > 0 && this.#wires.timeline.now - activeAtMs >= keepaliveMs)
        this.tunnel(other, () => {});
  }

  /** Sends a packet through the tunnel, and runs `arrive` if it arrives. */
  tunnel(other: Kernel, arrive: () => void): void {
    const peer = this.peer(other);
    const { now } = this.#wires.timeline;
    if (now - peer.sessionAtMs > HANDSHAKE.renewMs && now - peer.initiatedAtMs >= HANDSHAKE.retryMs) {
      peer.initiatedAtMs = now;
      this.#encrypt(other, false, () =>
        other.#encrypt(this, false, () => {
          peer.sessionAtMs = this.#wires.timeline.now;
          other.peer(this).sessionAtMs = peer.sessionAtMs;
        }),
      );
    }
    if (now - peer.sessionAtMs <= HANDSHAKE.expireMs) this.#encrypt(other, true, arrive);
  }

  /** Sends a UDP packet from WireGuard's port. */
  send(to: UdpEndpoint, payload: Payload): void {
    if (!this.isOn) return;
    const relayed = this.#wires.relayed(to);
    if (relayed === null) this.#wires.send(this, to, payload);
    else if (this.#nesting >= NESTING_MAX) this.#wires.fail(`${this.name} wraps a packet again and again`);
    else {
      this.#nesting += 1;
      this.tunnel(relayed.relay, () => relayed.relay.#relay(this, relayed.target, payload));
      this.#nesting -= 1;
    }
  }

  #relay(sender: Kernel, target: Kernel, payload: Payload): void {
    if (this.lease.attributes.noRelay || this.#wires.relayed(this.peer(target).endpoint) !== null) return;
    this.tunnel(target, () => payload(target, this.#wires.relayEndpoint(this, sender)));
  }

  #encrypt(other: Kernel, isData: boolean, arrive: () => void): void {
    const peer = this.peer(other);
    peer.activeAtMs = this.#wires.timeline.now;
    this.send(peer.endpoint, (host, source) => {
      if (host !== other) return;
      other.#roam(this, source, isData);
      arrive();
    });
  }

  #roam(sender: Kernel, source: UdpEndpoint, isData: boolean): void {
    const peer = this.peer(sender);
    const { now } = this.#wires.timeline;
    const move = isData && peer.handover !== null && now < peer.handover.untilMs ? peer.handover.move : null;
    peer.endpoint = move !== null && isSameEndpoint(move.from, source) ? move.to : source;
    peer.receivedBytes += 100;
    peer.activeAtMs = now;
  }
}
