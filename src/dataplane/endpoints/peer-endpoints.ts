/**
 * Maintains the WireGuard endpoints of all peers. The reconciler gives a new peer its first endpoint; after
 * that only WireGuard and this class change it. This class does the I/O and the timing, and EndpointTable
 * makes the decisions. A cluster without NAT has no probes and no polling: there, a dead tunnel just gets the
 * announced endpoint back.
 */
import { isDeepStrictEqual } from 'node:util';
import type { Problem } from '../../api/status.ts';
import { type Lease, type LeaseSnapshot, subnetsOf } from '../../cluster/state/leases/lease.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { formatAddress } from '../../config/user-input.ts';
import { Worker } from '../../lib/async/worker.ts';
import type { Log } from '../../lib/logging/log.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import type { WireguardDevice } from '../../linux/desired-state.ts';
import type { NftTables } from '../../linux/firewall/nft/nft-tables.ts';
import { type Kernel, KernelError } from '../../linux/kernel.ts';
import type { HostInterface } from '../interface/interface-selection.ts';
import { routedLocalAddresses } from '../paths/next-hop.ts';
import { PUBLIC_REACH, type Reach } from '../paths/path-setup.ts';
import { relayBase, usesRelays } from '../tunnels/relay-address.ts';
import { EndpointTable, type PeerEndpoint } from './endpoint-table.ts';
import { HANDOVER_TABLE } from './handover-table.ts';
import { Handovers } from './handovers.ts';
import type { Move } from './peer-search.ts';
import { type ChannelSetup, ProbeChannel } from './probe-channel.ts';
import { reachOf } from './reach.ts';
import { stepPausesMs } from './schedule.ts';
import type { Observation, TunnelProbes } from './tunnel-health.ts';

type Snapshot = LeaseSnapshot<NetworkConfig>;

export interface PeerEndpointsOptions {
  readonly kernel: Pick<Kernel, 'read' | 'readWireguard' | 'apply'>;
  /**
   * The nftables tables, needed to keep packets in flight from undoing an endpoint change (handover-table.ts).
   * Without them, a peer with heavy traffic may stay on an endpoint that works but is not the best.
   */
  readonly tables: Pick<NftTables, 'claim'> | undefined;
  readonly log: Log;
  /** The path probes through the tunnel, for the subnets of one peer. */
  readonly tunnel: {
    tunnelProbes(subnets: readonly Cidr[]): TunnelProbes;
    probeTunnel(subnets: readonly Cidr[]): void;
  };
  /** Called when `reach` has changed. */
  readonly onReachChange: () => void;
}

export class PeerEndpoints implements AsyncDisposable {
  readonly #options: PeerEndpointsOptions;
  readonly #table = new EndpointTable(Math.random, () => this.#nextProbeId());
  readonly #channel: ProbeChannel;
  readonly #worker: Worker;
  #handovers: Handovers | null = null;
  /** The current leases; null while the network is not encrypted. */
  #snapshot: Snapshot | null = null;
  #isProbing = false;
  /** How each peer is reached, by public key. */
  #peers: ReadonlyMap<string, PeerEndpoint> = new Map();
  #reach: Reach = PUBLIC_REACH;
  #steppedAtMs = Number.NEGATIVE_INFINITY;
  #probeId = 0;

  constructor(options: PeerEndpointsOptions) {
    this.#options = options;
    this.#channel = new ProbeChannel((publicKey, source, message) => {
      const reply = this.#table.receive(publicKey, source, message, performance.now());
      if (reply !== null) this.#channel.send(reply);
      this.check();
    });
    this.#worker = new Worker({
      run: () => this.#step(),
      onError: (error) => {
        // Ignore a KernelError, because the reconciler already reports a kernel that cannot be read.
        if (!(error instanceof KernelError)) throw error;
      },
    });
  }

  /** The relays and verified local addresses in use, which affect the paths to peers. */
  get reach(): Reach {
    return this.#reach;
  }

  /** How the holder of a lease is reached; undefined if it is no WireGuard peer. */
  of({ attributes }: Lease): PeerEndpoint | undefined {
    return this.#peers.get(attributes.wireguard?.publicKey ?? '');
  }

  /**
   * Sets the leases. The first call adopts the endpoints and local addresses that are in the kernel, so that a restart
   * changes no route. Rejects with a KernelError.
   */
  async update(snapshot: Snapshot, host: HostInterface, keyPair: WireguardDevice['keyPair']): Promise<void> {
    const isEncrypted = snapshot.config.WireGuard !== undefined;
    if (!isEncrypted && this.#snapshot === null) return;
    this.#isProbing = usesRelays(snapshot);
    const isAdopting = this.#snapshot === null && this.#isProbing;
    const routes = isAdopting ? (await this.#options.kernel.read()).routes : [];
    const proved = routedLocalAddresses(snapshot.peers, routes);
    this.#table.setSnapshot(snapshot, proved, performance.now());
    this.#channel.configure(this.#isProbing ? channelSetup(snapshot, host, keyPair) : null);
    if (isAdopting) this.#table.observe(await this.#read(), performance.now());
    this.#snapshot = isEncrypted ? snapshot : null;
    this.#refresh();
    this.check();
  }

  /**
   * Schedules a review of the endpoints. To be called when a tunnel's state or the kernel's peers may have
   * changed.
   */
  check(): void {
    if (this.#snapshot === null) return;
    this.#worker.wake(this.#steppedAtMs + stepPausesMs(this.#peers.size).min - performance.now());
  }

  /** Stops the probes. The kernel keeps the endpoints. Idempotent. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.#worker.close();
    this.#channel[Symbol.dispose]();
    await this.#handovers?.[Symbol.asyncDispose]();
  }

  async #step(): Promise<void> {
    const seen = await this.#read();
    this.#steppedAtMs = performance.now();
    const { probes, moves, wakeAtMs } = this.#table.step(seen, this.#steppedAtMs);
    for (const probe of probes) this.#channel.send(probe);
    if (moves.length > 0) await this.#move(moves);
    if (this.#refresh()) this.#options.onReachChange();
    const { min, poll } = stepPausesMs(this.#peers.size);
    const pauseMs = Math.max(min, wakeAtMs - performance.now());
    this.#worker.wake(this.#isProbing ? Math.min(pauseMs, poll) : pauseMs);
  }

  async #read(): Promise<ReadonlyMap<string, Observation>> {
    const { kernel, tunnel } = this.#options;
    const seen = new Map<string, Observation>();
    const { peers = [] } = (await kernel.readWireguard()) ?? {};
    for (const { publicKey, endpoint, receivedBytes, allowedIps } of peers)
      if (endpoint !== null)
        seen.set(publicKey, { endpoint, receivedBytes, ...tunnel.tunnelProbes(allowedIps) });
    return seen;
  }

  get problems(): readonly Problem[] {
    return this.#handovers?.problems ?? [];
  }

  /**
   * Changes endpoints in the kernel. A move that the kernel refuses needs no handling: the next step sees the
   * old endpoint.
   */
  async #move(moves: readonly Move[]): Promise<void> {
    const { kernel, tables, tunnel } = this.#options;
    await kernel.apply(
      moves.map(({ publicKey, to }) => ({ kind: 'wireguard-endpoint-set', publicKey, endpoint: to })),
    );
    const port = this.#snapshot?.config.WireGuard?.ListenPort;
    for (const move of moves) {
      // The probe also makes the peer's WireGuard move to the new path, without help from its agent.
      const lease = this.#peers.get(move.publicKey)?.lease;
      if (lease !== undefined) tunnel.probeTunnel(subnetsOf(lease));
      if (!move.isContested || tables === undefined || port === undefined) continue;
      this.#handovers ??= new Handovers(tables.claim(HANDOVER_TABLE, ['inet']));
      this.#handovers.add(move, port);
    }
  }

  /** Updates `#peers` and `#reach` from the table. Returns whether `#reach` has changed. */
  #refresh(): boolean {
    const peers = this.#table.peers;
    for (const peer of peers) this.#logChange(this.#peers.get(peer.publicKey), peer);
    this.#peers = new Map(peers.map((peer) => [peer.publicKey, peer]));
    const before = this.#reach;
    const { config } = this.#snapshot ?? {};
    this.#reach = this.#isProbing ? reachOf(peers, before, config?.Encryption === 'sites') : PUBLIC_REACH;
    return !isDeepStrictEqual(before, this.#reach);
  }

  /**
   * Logs an endpoint when it is first seen to work. Endpoints that are only tried while the tunnel is dead
   * are not logged.
   */
  #logChange(before: PeerEndpoint | undefined, { lease, endpoint, kind, isDead }: PeerEndpoint): void {
    if (before === undefined || isDead) return;
    if (isDeepStrictEqual(before.endpoint, endpoint) && !(before.isDead && this.#isProbing)) return;
    const [subnet] = subnetsOf(lease);
    const address = formatAddress(endpoint.ip, endpoint.port);
    const text = `The WireGuard endpoint for ${subnet} is ${address} (${kind}).`;
    this.#options.log.info('endpoint-chosen', text, { subnet, endpoint: address, via: kind });
  }

  /** The id for the next probe: microseconds of the wall clock, so that ids keep growing across a restart. */
  #nextProbeId(): number {
    this.#probeId = Math.max(this.#probeId + 1, Date.now() * 1_000);
    return this.#probeId;
  }
}

/** The keys and addresses for the probe channel; null while this host lacks its key or an address. */
function channelSetup(
  { config, own, peers }: Snapshot,
  host: HostInterface,
  keyPair: WireguardDevice['keyPair'],
): ChannelSetup | null {
  if (config.WireGuard === undefined || own === null || keyPair === null) return null;
  const interfaceIp = config.WireGuard.Mode === 'ipv4' ? host.address : host.address6;
  return (
    interfaceIp && {
      keys: { ...keyPair, presharedKey: config.WireGuard.PSK ?? null },
      peers: peers.flatMap(({ attributes }) => attributes.wireguard?.publicKey ?? []),
      port: config.WireGuard.ListenPort,
      interfaceIp,
      baseIp: relayBase(own),
    }
  );
}
