/**
 * Repairs the entries of TCP connections that have partly bypassed conntrack. Conntrack's record of their sequence
 * numbers is stale, which has four effects:
 *
 * - Later packets are outside the window, and so invalid. The flag `liberal` turns that check off for one entry.
 * - After 2 GiB a reset seems older than the last acknowledgement, and is invalid despite that flag.
 * - A reset that does not match the last acknowledgement leaves the entry established.
 * - Data seems unacknowledged, so an idle connection expires after five minutes instead of five days.
 */
import { procSysctls } from '../../proc/sysctl.ts';
import type { MessageWriter } from '../codec.ts';
import {
  type ConntrackEntry,
  CTA,
  CTA_PROTOINFO_TCP,
  CTA_PROTOINFO_TCP_STATE,
  TCP_STATE,
  type Tuple,
} from './conntrack.ts';
import { ConntrackEditor } from './conntrack-editor.ts';
import { scanConntrack } from './conntrack-table.ts';

/** The attributes for the flags of the original and of the reply direction (CTA_PROTOINFO_TCP_FLAGS_*). */
const FLAG_ATTRIBUTES = [4, 5];
/** IP_CT_TCP_FLAG_*. */
const FLAG = { liberal: 0x08, unacknowledged: 0x10, hasLastAck: 0x20 };
/** The new value of the flags, and the mask of those to change. */
const RELAXED = Uint8Array.of(FLAG.liberal, FLAG.liberal | FLAG.unacknowledged | FLAG.hasLastAck);
const SETTLED = Uint8Array.of(0, FLAG.unacknowledged | FLAG.hasLastAck);

/** The host's conntrack timeouts for TCP, in seconds. */
export interface TcpTimeouts {
  readonly established: number;
  readonly unacknowledged: number;
  readonly close: number;
}

export async function readTcpTimeouts(): Promise<TcpTimeouts> {
  const read = async (state: keyof TcpTimeouts): Promise<number> =>
    Number(await procSysctls.read(`net/netfilter/nf_conntrack_tcp_timeout_${state}`));
  return {
    established: await read('established'),
    unacknowledged: await read('unacknowledged'),
    close: await read('close'),
  };
}

/** Changes the entries over one netlink socket. The constructor and the methods throw a NetlinkError. */
export class ConntrackBypass implements Disposable {
  readonly #editor = new ConntrackEditor();

  /** Opens the socket, and tests it. */
  constructor() {
    try {
      this.#editor.probe();
    } catch (error) {
      this.#editor[Symbol.dispose]();
      throw error;
    }
  }

  /** Gives an idle connection the timeout of an established one. */
  settle(connection: Tuple, timeouts: TcpTimeouts): void {
    const found = this.#editor.find(connection);
    if (found === null || !expiresEarly(found, timeouts)) return;
    this.#editor.update(connection, (writer) => {
      writeFlags(writer, SETTLED);
      writer.attributeU32be(CTA.timeout, timeouts.established);
    });
  }

  /** Closes the entry after a reset. */
  close(connection: Tuple, timeouts: TcpTimeouts): void {
    this.#editor.update(connection, (writer) => {
      writeTcp(writer, () => writer.attributeU8(CTA_PROTOINFO_TCP_STATE, TCP_STATE.close));
      writer.attributeU32be(CTA.timeout, timeouts.close);
    });
  }

  /** Exempts the chosen open TCP connections from window checks, whatever the sysctls say. */
  async relaxAll(isChosen: (connection: Tuple) => boolean): Promise<void> {
    const relax = (entry: ConntrackEntry): void => {
      if (isOpen(entry) && isChosen(entry.original))
        this.#editor.update(entry.original, (writer) => writeFlags(writer, RELAXED));
    };
    await scanConntrack(relax, Number.POSITIVE_INFINITY, new AbortController().signal);
  }

  [Symbol.dispose](): void {
    this.#editor[Symbol.dispose]();
  }
}

/** Whether the connection is established or half closed. */
function isOpen({ tcpState }: ConntrackEntry): boolean {
  return tcpState !== null && tcpState >= TCP_STATE.established && tcpState < TCP_STATE.timeWait;
}

/**
 * Whether an established entry has only the short timeout for unacknowledged data. An entry that expires within
 * `timeouts.close` does not count: some kernels give the close timeout to a connection that was reset, yet leave its
 * state established.
 */
function expiresEarly({ tcpState, timeout }: ConntrackEntry, timeouts: TcpTimeouts): boolean {
  if (tcpState !== TCP_STATE.established || timeout === null) return false;
  return timeout > timeouts.close && timeout <= timeouts.unacknowledged;
}

function writeFlags(writer: MessageWriter, valueAndMask: Uint8Array): void {
  writeTcp(writer, () => {
    for (const type of FLAG_ATTRIBUTES) writer.attribute(type, valueAndMask);
  });
}

function writeTcp(writer: MessageWriter, writeFields: () => void): void {
  writer.nested(CTA.protocolInfo, () => writer.nested(CTA_PROTOINFO_TCP, writeFields));
}
