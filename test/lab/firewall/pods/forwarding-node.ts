/** A node whose kernel gets the first packet of many connections to and from its pods. Nothing replies, so each stays new. */
import { FAMILIES, type Family, toIp } from '../../../../src/lib/net/ip.ts';
import { FORWARDING } from '../../../../src/linux/proc/sysctl.ts';
import { becomes } from '../../../support/eventually.ts';
import { isIpv6, TCP_FLAG, tcpPacket, udpPacket } from '../../../support/lab/crafted-packets.ts';
import type { Lab } from '../../../support/lab/lab.ts';
import { sysctlsOf } from '../../../support/lab/lab-firewall.ts';
import type { Namespace } from '../../../support/lab/namespace.ts';
import { PacketTap } from '../../../support/lab/packet-tap.ts';
import { ADDRESSES, ipsets, SERVICES } from './addresses.ts';

const INTERFACES = ['eth0', 'cni0', 'flannel.1'];
const NODE_MAC = '02:00:00:00:00:0a';
const OUTSIDE_MAC = '02:00:00:00:00:0b';
const SOURCE_PORT = 50_000;
const END_MARKER = { protocol: 'udp', port: 9 } as const;
/** Every table must begin with this rule. It passes the packet that is sent after all others. */
export const END_MARKER_RULE: string = `-A FORWARD -p udp --dport ${END_MARKER.port} -j ACCEPT`;

export interface Connection {
  readonly name: string;
  readonly kind: 'between-pods' | 'from-member' | 'external';
  readonly iface: string;
  readonly packet: Buffer;
}

export const CONNECTIONS: Readonly<Record<Family, readonly Connection[]>> = {
  4: connectionsOf(4),
  6: connectionsOf(6),
};

export class ForwardingNode {
  readonly namespace: Namespace;
  readonly #senders: ReadonlyMap<string, PacketTap>;
  /** Captures on all interfaces of its namespace. */
  readonly #receiver: PacketTap;

  static async create(lab: Lab): Promise<ForwardingNode> {
    const node = await lab.namespace('node');
    const outside = await lab.namespace('outside');
    for (const family of FAMILIES) await sysctlsOf(node).write(FORWARDING[family], '1');
    await node.configure(
      INTERFACES.map(
        (name) =>
          `link add ${name} address ${NODE_MAC} up type veth peer name ${name} address ${OUTSIDE_MAC} netns ${outside.netns}`,
      ),
    );
    await outside.configure(INTERFACES.map((name) => `link set ${name} up`));
    const routes = FAMILIES.flatMap((family) =>
      endpointsOf(family).flatMap((ip) => {
        const target = `${ip} dev ${interfaceOf(family, ip)}`;
        return [`route add ${target}`, `neighbour add ${target} lladdr ${OUTSIDE_MAC}`];
      }),
    );
    await node.configure(routes);
    await node.run(['ipset', 'restore'], { input: FAMILIES.map(ipsets).join('') });
    return new ForwardingNode(node, outside);
  }

  private constructor(node: Namespace, outside: Namespace) {
    this.namespace = node;
    this.#senders = new Map(INTERFACES.map((name) => [name, new PacketTap(outside, name)]));
    this.#receiver = new PacketTap(outside, 'eth0');
  }

  /** The connections that the present rules pass. */
  async forwarded(family: Family): Promise<ReadonlySet<Connection>> {
    const { client, tunnelledPod } = ADDRESSES[family];
    const marker = connection(family, client, tunnelledPod, END_MARKER);
    const mac = Buffer.from(NODE_MAC.replaceAll(':', ''), 'hex');
    for (const { iface, packet } of [...CONNECTIONS[family], marker])
      this.#senders.get(iface)?.send(packet, mac);
    const arrived = new Set<string>();
    const hasEnded = (): boolean => {
      for (const packet of this.#receiver.take()) arrived.add(keyOf(packet));
      return arrived.has(keyOf(marker.packet));
    };
    await becomes('the arrival of the last packet', hasEnded, true);
    return new Set(CONNECTIONS[family].filter(({ packet }) => arrived.has(keyOf(packet))));
  }

  close(): void {
    for (const tap of [...this.#senders.values(), this.#receiver]) tap.close();
  }
}

/** The packet from its source address on, which forwarding does not change. */
function keyOf(packet: Buffer): string {
  return packet.toString('hex', isIpv6(packet) ? 8 : 12);
}

function podsOf(family: Family): readonly string[] {
  const { localPods, directPod, tunnelledPod } = ADDRESSES[family];
  return [...localPods, directPod, tunnelledPod];
}

function endpointsOf(family: Family): readonly string[] {
  const { member, neighbour, client, bannedClient } = ADDRESSES[family];
  return [...podsOf(family), member, neighbour, client, bannedClient];
}

function interfaceOf(family: Family, ip: string): string {
  const { localPods, tunnelledPod } = ADDRESSES[family];
  if (localPods.includes(ip)) return 'cni0';
  return ip === tunnelledPod ? 'flannel.1' : 'eth0';
}

function connectionsOf(family: Family): readonly Connection[] {
  const { localPods } = ADDRESSES[family];
  const endpoints = endpointsOf(family);
  return endpoints.flatMap((from) => {
    const targets = localPods.includes(from) ? endpoints.filter((to) => to !== from) : localPods;
    return targets.flatMap((to) => SERVICES.map((service) => connection(family, from, to, service)));
  });
}

function connection(
  family: Family,
  from: string,
  to: string,
  { protocol, port }: { protocol: string; port: number },
): Connection {
  const header = { from: toIp(from), to: toIp(to) };
  const ports = [SOURCE_PORT, port] as const;
  const syn = { ports, sequence: 1, acknowledged: 0, flags: TCP_FLAG.syn };
  const empty = Buffer.alloc(0);
  return {
    name: `${from} to ${to}, ${protocol} ${port}`,
    kind: kindOf(family, from, to),
    iface: interfaceOf(family, from),
    packet: protocol === 'tcp' ? tcpPacket(header, syn, empty) : udpPacket(header, ports, empty),
  };
}

function kindOf(family: Family, from: string, to: string): Connection['kind'] {
  if (from === ADDRESSES[family].member) return 'from-member';
  const pods = podsOf(family);
  return pods.includes(from) && pods.includes(to) ? 'between-pods' : 'external';
}
