/** Finds the bridge ports of containers, and turns on their hairpin mode. */
import type { Link } from '../../../lib/net/link.ts';
import { type Request, someAttributes } from '../codec.ts';
import { IFLA, IFLA_INFO, NLMSG, RTEXT_FILTER, RTM } from '../constants.ts';
import { NetlinkHandle } from '../handle.ts';
import { decodeLink, LINK_BYTES } from '../messages.ts';
import { linkRequest } from '../routing/requests.ts';
import { NETLINK_ROUTE, NetlinkSocket } from '../socket.ts';
import { getU32 } from '../structs.ts';

const RTGENMSG_BYTES = 4;
const NETNSA = { id: 1, pid: 2 } as const;
const IFLA_BRPORT_MODE = 4;
const PEER_ATTRIBUTES: ReadonlySet<number> = new Set([IFLA.linkNamespace, IFLA.link, IFLA.linkinfo]);

export interface BridgePort {
  readonly index: number;
  readonly name: string;
  readonly bridge: string;
  /** The process into whose network namespace the port leads. */
  readonly pid: number;
  readonly isHairpin: boolean;
}

export interface LinkWithPeer extends Link {
  /** The id of the network namespace of a veth's peer; null if the peer is in the same namespace. */
  readonly peer: number | null;
  /** The interface index of the veth's peer in its namespace. */
  readonly peerIndex: number | null;
  readonly isHairpin: boolean;
}

export function listLinksWithPeers(handle: NetlinkHandle): Promise<readonly LinkWithPeer[]> {
  return handle.list({
    op: 'list bridge ports',
    type: RTM.getLink,
    answer: RTM.newLink,
    write: (writer) => {
      writer.zeros(LINK_BYTES);
      writer.attributeU32(IFLA.extMask, RTEXT_FILTER.skipStats);
    },
    decode: (data) => {
      const found = someAttributes(data, LINK_BYTES, PEER_ATTRIBUTES);
      return {
        ...decodeLink(data),
        peer: numberOf(found.get(IFLA.linkNamespace)),
        peerIndex: numberOf(found.get(IFLA.link)),
        isHairpin: hasHairpinMode(found.get(IFLA.linkinfo)),
      };
    },
  });
}

/**
 * The ports that lead from a bridge with this prefix to one of these processes. A process that is gone has none.
 * Throws a NetlinkError.
 */
export async function findBridgePorts(
  bridgePrefix: string,
  pids: readonly number[],
): Promise<readonly BridgePort[]> {
  const handle = new NetlinkHandle();
  try {
    // The links are listed first, because that makes the kernel assign ids to the namespaces of their peers.
    const links = await listLinksWithPeers(handle);
    const names = new Map(links.map(({ index, name }) => [index, name]));
    const pidByNamespace = new Map(namespaceIds(pids).map((id, place) => [id, pids[place]]));
    return links.flatMap(({ index, name, master, peer, isHairpin }) => {
      const bridge = names.get(master ?? 0);
      const pid = peer === null ? undefined : pidByNamespace.get(peer);
      return bridge?.startsWith(bridgePrefix) && pid !== undefined
        ? { index, name, bridge, pid, isHairpin }
        : [];
    });
  } finally {
    handle.close();
  }
}

/**
 * Turns on hairpin mode on the ports that `findBridgePorts` finds, so that a frame can leave by the port on
 * which it came in. A port that is gone is no error. Throws a NetlinkError.
 */
export async function enableHairpin(bridgePrefix: string, pids: readonly number[]): Promise<void> {
  // Skip ports that are already in hairpin mode. Even a write that changes nothing causes a link event, which may
  // trigger this function again.
  const ports = (await findBridgePorts(bridgePrefix, pids)).filter(({ isHairpin }) => !isHairpin);
  const handle = new NetlinkHandle();
  try {
    const errors = await handle.change(ports.map(({ name }) => hairpinRequest(name)));
    for (const error of errors.values()) if (error.code !== 'ENODEV') throw error;
  } finally {
    handle.close();
  }
}

function namespaceIds(pids: readonly number[]): readonly (number | null)[] {
  const socket = new NetlinkSocket(NETLINK_ROUTE);
  try {
    return pids.map((pid) => {
      const write: Request['write'] = (writer) => {
        writer.zeros(RTGENMSG_BYTES);
        writer.attributeU32(NETNSA.pid, pid);
      };
      const [response] = socket.ask(
        { type: RTM.getNamespaceId, flags: 0, write },
        'find a network namespace',
      );
      return response === undefined || response.type === NLMSG.error
        ? null
        : numberOf(attributeIn(response.data, RTGENMSG_BYTES, NETNSA.id));
    });
  } finally {
    socket.close();
  }
}

/** Whether a link's IFLA_LINKINFO shows hairpin mode. Meaningful only for the port of a bridge. */
function hasHairpinMode(info: Buffer | undefined): boolean {
  const port = info && attributeIn(info, 0, IFLA_INFO.slaveData);
  return port !== undefined && attributeIn(port, 0, IFLA_BRPORT_MODE)?.[0] === 1;
}

function hairpinRequest(port: string): Request {
  return linkRequest(RTM.newLink, 0, port, 0, (writer) =>
    writer.nested(IFLA.linkinfo, () =>
      writer.nested(IFLA_INFO.slaveData, () => writer.attributeU8(IFLA_BRPORT_MODE, 1)),
    ),
  );
}

function numberOf(value: Buffer | undefined): number | null {
  return value === undefined ? null : getU32(value);
}

function attributeIn(message: Buffer, headerBytes: number, type: number): Buffer | undefined {
  return someAttributes(message, headerBytes, new Set([type])).get(type);
}
