/** The netlink messages of traffic control (tc): queueing disciplines (qdiscs), and eBPF filters of a `clsact` qdisc. Pure. */
import type { Side } from '../../syscalls/ebpf.ts';
import { attributes, type MessageWriter, type Request, textOf } from '../codec.ts';
import { NLM_F } from '../constants.ts';
import type { Dump } from '../handle.ts';
import { readU32 } from '../structs.ts';

export const RTM_TC = {
  newQdisc: 36,
  delQdisc: 37,
  getQdisc: 38,
  newFilter: 44,
  delFilter: 45,
  getFilter: 46,
} as const;
export const RTNLGRP_TC = 4;

/** The offsets in tcmsg, with which each message begins. */
const TCMSG = { index: 4, handle: 8, info: 16, bytes: 20 };
const TCA = { kind: 1, options: 2 };
const TCA_BPF = { fd: 6, name: 7, flags: 8 };
/** The filter flag that makes the program's result the verdict, and not a class. */
const DIRECT_ACTION = 1;
/** ETH_P_ALL in network byte order. */
const ALL_PROTOCOLS = 0x0300;
const CLSACT = { handle: 0xffff_0000, parent: 0xffff_fff1 };
const FILTER_PARENT: Readonly<Record<Side, number>> = { ingress: 0xffff_fff2, egress: 0xffff_fff3 };

export interface Qdisc {
  readonly index: number;
  readonly kind: string;
}

/**
 * Identifies a filter. Filters run by ascending priority, and the handle tells those of one priority apart.
 */
export interface FilterId {
  readonly priority: number;
  readonly handle: number;
}

export interface Filter extends FilterId {
  /** The name of an eBPF filter; null for other kinds. */
  readonly name: string | null;
}

/** The index of the interface that a message is about. */
export function interfaceOf(data: Buffer): number {
  return readU32.call(data, TCMSG.index);
}

/** Lists the qdiscs of all interfaces. */
export const QDISCS: Dump<Qdisc> = {
  op: 'list qdiscs',
  type: RTM_TC.getQdisc,
  answer: RTM_TC.newQdisc,
  write: (writer) => writer.zeros(TCMSG.bytes),
  decode: (data) => {
    const kind = attributes(data, TCMSG.bytes).get(TCA.kind);
    return kind === undefined ? null : { index: interfaceOf(data), kind: textOf(kind) };
  },
};

/** Lists the filters on one side of an interface. */
export function filtersOf(index: number, side: Side): Dump<Filter> {
  return {
    op: 'list tc filters',
    type: RTM_TC.getFilter,
    answer: RTM_TC.newFilter,
    write: (writer) => writeHeader(writer, index, 0, FILTER_PARENT[side], 0),
    decode: decodeFilter,
  };
}

function decodeFilter(data: Buffer): Filter | null {
  const handle = readU32.call(data, TCMSG.handle);
  // Each priority is also listed by itself, without a handle.
  if (handle === 0) return null;
  const found = attributes(data, TCMSG.bytes);
  const [kind, options] = [found.get(TCA.kind), found.get(TCA.options)];
  const name = kind && options && textOf(kind) === 'bpf' ? attributes(options).get(TCA_BPF.name) : undefined;
  return { priority: readU32.call(data, TCMSG.info) >>> 16, handle, name: name ? textOf(name) : null };
}

export function addClsact(index: number): Request {
  return clsactRequest(RTM_TC.newQdisc, NLM_F.create | NLM_F.exclusive, index);
}

export function deleteClsact(index: number): Request {
  return clsactRequest(RTM_TC.delQdisc, 0, index);
}

function clsactRequest(type: number, flags: number, index: number): Request {
  const write: Request['write'] = (writer) => {
    writeHeader(writer, index, CLSACT.handle, CLSACT.parent, 0);
    writer.attributeText(TCA.kind, 'clsact');
  };
  return { type, flags, write };
}

/** Adds an eBPF filter, or replaces the program of the one with this id. */
export function setFilter(index: number, side: Side, id: FilterId, name: string, programFd: number): Request {
  const write: Request['write'] = (writer) => {
    writeFilterId(writer, index, side, id);
    writer.nested(TCA.options, () => {
      writer.attributeU32(TCA_BPF.fd, programFd);
      writer.attributeText(TCA_BPF.name, name);
      writer.attributeU32(TCA_BPF.flags, DIRECT_ACTION);
    });
  };
  return { type: RTM_TC.newFilter, flags: NLM_F.create | NLM_F.replace, write };
}

export function deleteFilter(index: number, side: Side, id: FilterId): Request {
  return { type: RTM_TC.delFilter, flags: 0, write: (writer) => writeFilterId(writer, index, side, id) };
}

function writeFilterId(writer: MessageWriter, index: number, side: Side, id: FilterId): void {
  writeHeader(writer, index, id.handle, FILTER_PARENT[side], (id.priority << 16) | ALL_PROTOCOLS);
  writer.attributeText(TCA.kind, 'bpf');
}

function writeHeader(
  writer: MessageWriter,
  index: number,
  handle: number,
  parent: number,
  info: number,
): void {
  for (const field of [0, index, handle, parent, info]) writer.u32(field);
}
