/**
 * Reads and sets the checksum offload of a device (`tx-checksum-ip-generic`) by ethtool's ioctl. With the offload on,
 * the device leaves checksums to the NIC below. If the device does not exist or has no such feature, reading gives null
 * and setting false. Also reads the permanent MAC address.
 */

import * as libc from '../../syscalls/libc.ts';
import { ADDRESS_FAMILY, Socket } from '../../syscalls/socket.ts';
import { errnoError } from '../errors.ts';
import { readU32, writeU32 } from '../structs.ts';

const SOCK_DGRAM = 2;
const SIOCETHTOOL = 0x8946;
const ETHTOOL_GTXCSUM = 0x16;
const ETHTOOL_STXCSUM = 0x17;
const ETHTOOL_GPERMADDR = 0x20;
const MAX_ADDR_LEN = 32;
/** A request starts with its command and one value. */
const HEADER_BYTES = 8;
const IFNAMSIZ = 16;

export class Ethtool implements Disposable {
  readonly #socket: Socket;

  private constructor(socket: Socket) {
    this.#socket = socket;
  }

  /** Opens a socket in the network namespace of the calling thread. Throws a NetlinkError. */
  static open(): Ethtool {
    const socket = Socket.open(ADDRESS_FAMILY[4], 0, SOCK_DGRAM);
    if (socket === null) throw errnoError(libc.errno(), 'open a socket for ethtool');
    return new Ethtool(socket);
  }

  checksumOffload(device: string): boolean | null {
    const data = this.#call(device, ETHTOOL_GTXCSUM, 0);
    return data === null ? null : readU32.call(data, 4) !== 0;
  }

  /** Switches the checksum offload, and returns whether it is as wanted now. */
  setChecksumOffload(device: string, on: boolean): boolean {
    this.#call(device, ETHTOOL_STXCSUM, on ? 1 : 0);
    return this.checksumOffload(device) === on;
  }

  /**
   * A device's permanent MAC address, in lower case with colons. Null if it has none, like most virtual
   * devices.
   */
  permanentAddress(device: string): string | null {
    const data = this.#call(device, ETHTOOL_GPERMADDR, MAX_ADDR_LEN);
    if (data === null) return null;
    const bytes = [...data.subarray(HEADER_BYTES, HEADER_BYTES + readU32.call(data, 4))];
    return bytes.some((byte) => byte !== 0)
      ? bytes.map((byte) => byte.toString(16).padStart(2, '0')).join(':')
      : null;
  }

  [Symbol.dispose](): void {
    this.#socket.close();
  }

  #call(device: string, command: number, value: number): Buffer | null {
    const name = Buffer.alloc(IFNAMSIZ);
    if (name.write(device) !== Buffer.byteLength(device) || name[IFNAMSIZ - 1] !== 0) return null;
    const data = Buffer.alloc(HEADER_BYTES + MAX_ADDR_LEN);
    writeU32.call(data, command);
    writeU32.call(data, value, 4);
    return libc.interfaceIoctl(this.#socket.fd, SIOCETHTOOL, name, data) < 0 ? null : data;
  }
}
