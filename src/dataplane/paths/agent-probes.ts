/**
 * Agent probes show that a path passes more than pings, and verify the paths on which pings get no reply. They are UDP
 * packets with the addresses and the route of a ping. tsflannel's main nftables table hands them to the agent after the
 * source check, and before the host's own firewall sees them. That firewall's input rules do not apply to containers'
 * forwarded packets, so they must not decide whether a path works.
 *
 * This class sends them, replies to those of peers, and passes replies on.
 */
import { TokenBuckets } from '../../../raft/token-bucket.ts';
import { readDatagram, writeUdp } from '../../lib/net/datagram.ts';
import { type Ip, ipFamily } from '../../lib/net/ip.ts';
import type { UdpSender } from '../../linux/icmp/probe-socket.ts';
import { KernelError } from '../../linux/kernel.ts';
import { AGENT_PROBES, PROBE_ROUTING, type ProbeRouting } from '../../linux/probes/probe-routing.ts';
import type { System } from '../../linux/system.ts';
import { type AgentProbe, decodeAgentProbe, encodeAgentProbe } from './agent-probe-codec.ts';

/** The limit for replies to one peer, which is twice what its `ProbeBudget` allows it to send. */
const REPLY_RATE = { burst: 120, intervalMs: 25, keysMax: 4_096 } as const;

export interface AgentProbeSockets {
  /** Starts to receive the probes, as IP packets. Null if the kernel cannot deliver them. */
  listen(onPacket: (packet: Buffer) => void): { close(): void } | null;
  openSender(source: Ip, routing: ProbeRouting): UdpSender | null;
}

export function agentProbeSockets(
  system: Pick<System, 'openPacketLog' | 'openUdpSender'>,
): AgentProbeSockets {
  return {
    listen(onPacket) {
      try {
        return system.openPacketLog(AGENT_PROBES.logGroup, ({ bytes }) => onPacket(bytes), null);
      } catch (error) {
        if (error instanceof KernelError) return null;
        throw error;
      }
    },
    openSender: system.openUdpSender,
  };
}

export class AgentProbes implements Disposable {
  readonly #sockets: AgentProbeSockets;
  readonly #onReply: (reply: AgentProbe) => void;
  readonly #listener: { close(): void } | null;
  /** The sockets for sending, by source address and port. They are opened on first use. */
  readonly #senders = new Map<string, UdpSender>();
  readonly #replies = new TokenBuckets(REPLY_RATE);
  /** The peers to which the last packet has not left, by port. */
  readonly #refused = new Map(
    Object.values(PROBE_ROUTING).map(({ port }) => [port as number, new Set<Ip>()]),
  );
  #sources: readonly Ip[] = [];
  #peers: ReadonlySet<Ip> = new Set();

  /** The nonce of a reply is valid during the call of `onReply` only. */
  constructor(sockets: AgentProbeSockets, onReply: (reply: AgentProbe) => void) {
    this.#sockets = sockets;
    this.#onReply = onReply;
    this.#listener = sockets.listen((packet) => this.#receive(packet));
  }

  get isListening(): boolean {
    return this.#listener !== null;
  }

  /**
   * Whether agent probes can be used with this routing: this host listens for them, and its own firewall did not drop
   * the last one sent to this peer.
   */
  worksOn(routing: ProbeRouting, peer: Ip): boolean {
    const source = this.#sourceFor(peer);
    const canSend = source !== undefined && this.#sender(source, routing) !== null;
    return this.isListening && canSend && !this.#refused.get(routing.port)?.has(peer);
  }

  /** Sets the base addresses of this host's subnets, and those of its peers. */
  setAddresses(sources: readonly Ip[], peers: readonly Ip[]): void {
    if (this.#sources.some((source) => !sources.includes(source))) this.#closeSenders();
    this.#sources = sources;
    this.#peers = new Set(peers);
    for (const refused of this.#refused.values())
      for (const peer of refused) if (!this.#peers.has(peer)) refused.delete(peer);
  }

  /** Sends a probe or a reply, and returns whether the packet has left. */
  send(to: Ip, routing: ProbeRouting, probe: AgentProbe): boolean {
    const from = this.#sourceFor(to);
    if (from === undefined || !this.isListening) return false;
    const payload = encodeAgentProbe(ipFamily(to), probe);
    const message = writeUdp({ from, fromPort: AGENT_PROBES.sourcePort, to, toPort: routing.port, payload });
    const sender = this.#sender(from, routing);
    const hasLeft = sender?.send(to, message) ?? false;
    if (sender?.isFiltered) this.#refused.get(routing.port)?.add(to);
    else this.#refused.get(routing.port)?.delete(to);
    return hasLeft;
  }

  [Symbol.dispose](): void {
    this.#listener?.close();
    this.setAddresses([], []);
  }

  #receive(packet: Buffer): void {
    const datagram = readDatagram(packet);
    if (datagram === null || !this.#peers.has(datagram.from)) return;
    const { from, toPort, payload } = datagram;
    const probe = decodeAgentProbe(ipFamily(from), payload);
    const routing = Object.values(PROBE_ROUTING).find(({ port }) => port === toPort);
    if (probe === null || routing === undefined) return;
    if (probe.type !== 'request') this.#onReply(probe);
    else if (this.#replies.tryTake(from, performance.now())) this.#reply(from, routing, probe);
  }

  /** Replies to a probe. A direct reply that cannot leave is reported, or the peer would blame the path for its loss. */
  #reply(to: Ip, routing: ProbeRouting, probe: AgentProbe): void {
    const hasLeft = this.send(to, routing, { ...probe, type: 'reply' });
    if (!hasLeft && routing === PROBE_ROUTING.direct)
      this.send(to, PROBE_ROUTING.tunnel, { ...probe, type: 'refusal', length: 0 });
  }

  #sourceFor(peer: Ip): Ip | undefined {
    return this.#sources.find((source) => ipFamily(source) === ipFamily(peer));
  }

  #sender(source: Ip, routing: ProbeRouting): UdpSender | null {
    const key = `${source} ${routing.port}`;
    const sender = this.#senders.get(key) ?? this.#sockets.openSender(source, routing);
    if (sender !== null) this.#senders.set(key, sender);
    return sender;
  }

  #closeSenders(): void {
    for (const sender of this.#senders.values()) sender.close();
    this.#senders.clear();
  }
}
