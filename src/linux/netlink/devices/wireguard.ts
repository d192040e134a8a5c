/**
 * Reads and sets key, port and peers of the WireGuard device, by generic netlink (linux/wireguard.h). The device itself is
 * made like any other, in requests.ts. The kernel sends no event when these settings change.
 */

import { type Cidr, cidrBase, cidrFamily, cidrLength, cidrOf } from '../../../lib/net/cidr.ts';
import { ipFromBytes, ipToBytes } from '../../../lib/net/ip.ts';
import { keyDigest, WIREGUARD_KEY_BYTES } from '../../../lib/net/wireguard-key.ts';
import { WIREGUARD_DEVICE, type WireguardPeer } from '../../desired-state.ts';
import type { ActualWireguard, ActualWireguardPeer, Op, OpFailure, WireguardOp } from '../../kernel.ts';
import { ADDRESS_FAMILY, readSocketAddress, socketAddress } from '../../syscalls/socket.ts';
import { type Attributes, attributes, type MessageWriter, textOf } from '../codec.ts';
import { NetlinkError } from '../errors.ts';
import { NetlinkHandle } from '../handle.ts';
import { NETLINK_GENERIC } from '../socket.ts';
import { parseAttributes, readU16 } from '../structs.ts';

/** The length of genlmsghdr: command, version, and two unused bytes. */
const HEADER_BYTES = 4;
const VERSION = 1;
const GENL_ID_CTRL = 16;
const CTRL_CMD_GETFAMILY = 3;
const CTRL_ATTR = { familyId: 1, familyName: 2 } as const;
const FAMILY_NAME = 'wireguard';
const WG_CMD = { getDevice: 0, setDevice: 1 } as const;
const WGDEVICE_A = { ifname: 2, privateKey: 3, publicKey: 4, listenPort: 6, peers: 8 } as const;
const WGPEER_A = {
  publicKey: 1,
  presharedKey: 2,
  flags: 3,
  endpoint: 4,
  keepalive: 5,
  receivedBytes: 7,
  allowedIps: 9,
} as const;
const WGPEER_F = { remove: 1, replaceAllowedIps: 2, updateOnly: 4 } as const;
const WGALLOWEDIP_A = { family: 1, address: 2, prefixLength: 3 } as const;
/** The type of an attribute that is an item of a list. */
const ITEM = 0;
const NOT_LOADED = 'the module wireguard is not loaded';

export function isWireguardOp(op: Op): op is WireguardOp {
  return op.kind.startsWith('wireguard-');
}

/** Reads and sets WireGuard's settings. All methods reject with a NetlinkError if the kernel gives no usable answer. */
export class WireguardHandle {
  readonly #handle = new NetlinkHandle(NETLINK_GENERIC);

  /** Whether the kernel has WireGuard. Asking for the family by its name makes the kernel load the module. */
  async isSupported(): Promise<boolean> {
    const write = (writer: MessageWriter): void => {
      writer.u8x4(CTRL_CMD_GETFAMILY, VERSION, 0, 0);
      writer.attributeText(CTRL_ATTR.familyName, FAMILY_NAME);
    };
    return (await this.#handle.change([{ type: GENL_ID_CTRL, flags: 0, write }])).size === 0;
  }

  async read(device: string = WIREGUARD_DEVICE): Promise<ActualWireguard> {
    const op = `read the settings of ${device}`;
    const type = await this.#familyId();
    if (type === null) throw new NetlinkError('ENODEV', op, NOT_LOADED);
    const write = (writer: MessageWriter): void => writeHeader(writer, WG_CMD.getDevice, device);
    return joinParts(await this.#handle.list({ op, type, answer: type, write, decode: decodePart }));
  }

  /** Like `read`, but resolves to null if the device is missing or of another kind. */
  async readIfPresent(device?: string): Promise<ActualWireguard | null> {
    try {
      return await this.read(device);
    } catch (error) {
      if (error instanceof NetlinkError && ['ENODEV', 'EOPNOTSUPP'].includes(error.code)) return null;
      throw error;
    }
  }

  /** Carries out all operations in order, and resolves to the failures. */
  async apply(ops: readonly WireguardOp[]): Promise<readonly OpFailure[]> {
    if (ops.length === 0) return [];
    const type = await this.#familyId();
    if (type === null) return ops.map((op) => ({ op, code: 'ENODEV', text: NOT_LOADED }));
    const errors = await this.#handle.change(
      ops.map((op) => ({ type, flags: 0, write: (writer) => writeOp(writer, op) })),
    );
    return ops.flatMap((op, place) => {
      const error = errors.get(place);
      return error === undefined ? [] : [{ op, code: error.code, text: error.reason }];
    });
  }

  close(): void {
    this.#handle.close();
  }

  /** The message type of WireGuard, which changes when the module is reloaded; null while it is not loaded. */
  async #familyId(): Promise<number | null> {
    const [id = null] = await this.#handle.list({
      op: 'list the families of generic netlink',
      type: GENL_ID_CTRL,
      answer: GENL_ID_CTRL,
      write: (writer) => writer.u8x4(CTRL_CMD_GETFAMILY, VERSION, 0, 0),
      decode: (data) => {
        const family = attributes(data, HEADER_BYTES);
        return textOf(required(family, CTRL_ATTR.familyName)) === FAMILY_NAME
          ? u16(family.get(CTRL_ATTR.familyId))
          : null;
      },
    });
    return id;
  }
}

function writeHeader(writer: MessageWriter, command: number, device: string = WIREGUARD_DEVICE): void {
  writer.u8x4(command, VERSION, 0, 0);
  writer.attributeText(WGDEVICE_A.ifname, device);
}

function writeOp(writer: MessageWriter, op: WireguardOp): void {
  writeHeader(writer, WG_CMD.setDevice);
  if (op.kind === 'wireguard-set') {
    writer.attributeU16(WGDEVICE_A.listenPort, op.port);
    if (op.keyPair !== null) writer.attribute(WGDEVICE_A.privateKey, encodeKey(op.keyPair.privateKey));
    return;
  }
  writer.nested(WGDEVICE_A.peers, () =>
    writer.nested(ITEM, () => {
      if (op.kind === 'wireguard-peer-set') {
        writePeer(writer, op.peer, op.replaceAllowedIps, op.setEndpoint);
      } else if (op.kind === 'wireguard-endpoint-set') {
        writer.attribute(WGPEER_A.publicKey, encodeKey(op.publicKey));
        writer.attributeU32(WGPEER_A.flags, WGPEER_F.updateOnly);
        writer.attribute(WGPEER_A.endpoint, socketAddress(op.endpoint.ip, op.endpoint.port));
      } else {
        writer.attribute(WGPEER_A.publicKey, encodeKey(op.publicKey));
        writer.attributeU32(WGPEER_A.flags, WGPEER_F.remove);
      }
    }),
  );
}

function writePeer(
  writer: MessageWriter,
  peer: WireguardPeer,
  replaceAllowedIps: boolean,
  setEndpoint: boolean,
): void {
  writer.attribute(WGPEER_A.publicKey, encodeKey(peer.publicKey));
  writer.attributeU32(WGPEER_A.flags, replaceAllowedIps ? WGPEER_F.replaceAllowedIps : 0);
  writer.attribute(WGPEER_A.presharedKey, encodeKey(peer.presharedKey));
  if (setEndpoint) writer.attribute(WGPEER_A.endpoint, socketAddress(peer.endpoint.ip, peer.endpoint.port));
  writer.attributeU16(WGPEER_A.keepalive, peer.keepaliveSeconds);
  writer.nested(WGPEER_A.allowedIps, () => {
    for (const subnet of peer.allowedIps)
      writer.nested(ITEM, () => {
        writer.attributeU16(WGALLOWEDIP_A.family, ADDRESS_FAMILY[cidrFamily(subnet)]);
        writer.attribute(WGALLOWEDIP_A.address, ipToBytes(cidrBase(subnet)));
        writer.attributeU8(WGALLOWEDIP_A.prefixLength, cidrLength(subnet));
      });
  });
}

/**
 * Merges the messages of one WireGuard dump. Only the first has the device's key and port, and a peer's allowed IPs may
 * continue in the next message.
 */
function joinParts(parts: readonly ActualWireguard[]): ActualWireguard {
  const peers = new Map<string, ActualWireguardPeer>();
  for (const peer of parts.flatMap((part) => part.peers)) {
    const begun = peers.get(peer.publicKey);
    peers.set(
      peer.publicKey,
      begun ? { ...begun, allowedIps: [...begun.allowedIps, ...peer.allowedIps] } : peer,
    );
  }
  return { publicKey: null, port: 0, ...parts[0], peers: [...peers.values()] };
}

function decodePart(data: Buffer): ActualWireguard {
  const device = attributes(data, HEADER_BYTES);
  return {
    publicKey: decodeKey(device.get(WGDEVICE_A.publicKey)),
    port: u16(device.get(WGDEVICE_A.listenPort)),
    peers: items(device.get(WGDEVICE_A.peers)).map((peer) => ({
      publicKey: required(peer, WGPEER_A.publicKey).toString('base64'),
      endpoint: decodeEndpoint(peer.get(WGPEER_A.endpoint)),
      receivedBytes: u64(peer.get(WGPEER_A.receivedBytes)),
      allowedIps: items(peer.get(WGPEER_A.allowedIps)).map(decodeAllowedIp),
      presharedKeyDigest: keyDigest(decodeKey(peer.get(WGPEER_A.presharedKey))),
      keepaliveSeconds: u16(peer.get(WGPEER_A.keepalive)),
    })),
  };
}

function decodeAllowedIp(item: Attributes): Cidr {
  return cidrOf(
    ipFromBytes(required(item, WGALLOWEDIP_A.address)),
    required(item, WGALLOWEDIP_A.prefixLength).readUInt8(),
  );
}

/** Encodes a key for the kernel. Zeros stand for "no key". */
function encodeKey(key: string | null): Buffer {
  return key === null ? Buffer.alloc(WIREGUARD_KEY_BYTES) : Buffer.from(key, 'base64');
}

function decodeKey(data: Buffer | undefined): string | null {
  return data?.some(Boolean) ? data.toString('base64') : null;
}

function decodeEndpoint(data: Buffer | undefined): ActualWireguardPeer['endpoint'] {
  return data === undefined ? null : readSocketAddress(data);
}

function items(list: Buffer | undefined): readonly Attributes[] {
  const found: Attributes[] = [];
  if (list !== undefined) parseAttributes(list, ({ data }) => found.push(attributes(data)));
  return found;
}

function required(found: Attributes, type: number): Buffer {
  const data = found.get(type);
  if (data === undefined) throw new RangeError(`attribute ${type} is missing`);
  return data;
}

/** Reads a 64-bit number in host byte order. The bytes are copied because BigUint64Array needs aligned memory. */
function u64(data: Buffer | undefined): number {
  return data === undefined ? 0 : Number(new BigUint64Array(Uint8Array.from(data).buffer)[0]);
}

function u16(data: Buffer | undefined): number {
  return data === undefined ? 0 : readU16.call(data, 0);
}
