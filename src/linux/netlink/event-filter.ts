/**
 * Builds the packet filters for event sockets: classic BPF programs with which the kernel drops events that cannot
 * concern us. So a routing daemon or a busy ARP table costs this process nothing and fills no buffer. A program sees
 * one message at a time, and passes messages of types that it does not know. Pure.
 */
import * as bpf from '../syscalls/bpf.ts';
import type { CoarseNetwork } from './coarse-network.ts';
import { AF, NFGENMSG_BYTES, RT_TABLE, RTA, RTM } from './constants.ts';
import { HEADER_LENGTH } from './structs.ts';

export interface EventFilter {
  /** The netlink port id of our request socket. Events that this socket caused are dropped. */
  readonly ownPort: number;
  /** The route protocol number whose route events always pass the filter. */
  readonly protocol: number;
  /** The indexes of the interfaces whose neighbour events pass the filter. */
  readonly neighboursOn: readonly number[];
  /** Foreign routes of the main and local table pass if they overlap one of these networks; null passes all. */
  readonly routesIn: readonly CoarseNetwork[] | null;
}

/** The most networks that one event filter may test. This many fit easily into BPF's limit of 4,096 instructions. */
export const FILTER_NETWORKS_MAX = 64;

/** Offsets of fields in nlmsghdr and in the rtmsg or ndmsg that follows it. */
const AT = { type: 4, port: 12, family: 16, dstLength: 17, table: 20, protocol: 21, index: 20, route: 28 };
/**
 * SKF_AD_OFF + SKF_AD_NLATTR: a BPF load from this address searches for the netlink attribute whose type is in register
 * X, starting at the offset in register A. It yields the attribute's offset, or 0.
 */
const FIND_ATTRIBUTE = 0xffff_f000 + 12;

/**
 * The BPF memory slots of the route filter. `WORD` holds the first 32 bits of the route's destination, and `SHIFT` the
 * number of those bits that lie beyond its prefix.
 */
const SHIFT = 0;
const WORD = 1;

export function eventProgram(filter: EventFilter): readonly bpf.Instruction[] {
  const routes = routeProgram(filter);
  return [
    bpf.loadWord(AT.port),
    bpf.onlyIf(host32(filter.ownPort)),
    bpf.drop,
    bpf.loadHalf(AT.type),
    bpf.skipIf(host16(RTM.newNeighbour), 4),
    bpf.skipIf(host16(RTM.delNeighbour), 3),
    bpf.skipIf(host16(RTM.newRoute), 3),
    bpf.skipIf(host16(RTM.delRoute), 2),
    bpf.pass,
    bpf.jump(routes.length),
    ...routes,
    bpf.loadWord(AT.index),
    ...filter.neighboursOn.flatMap((index) => [bpf.onlyIf(host32(index)), bpf.pass]),
    bpf.drop,
  ];
}

/** A program that drops the netfilter messages in which an attribute of 32 bits in network byte order has this flag. */
export function withoutFlagProgram(attribute: number, flag: number): readonly bpf.Instruction[] {
  return [
    [bpf.loadX(attribute), bpf.loadConstant(HEADER_LENGTH + NFGENMSG_BYTES), bpf.loadWord(FIND_ATTRIBUTE)],
    [bpf.onlyIf(0), bpf.pass],
    [bpf.aToX, bpf.loadWordAfterX(4), bpf.onlyIfAnyBit(flag), bpf.drop, bpf.pass],
  ].flat();
}

/** The part of the program for route events. Each inner list is one step. */
function routeProgram({ protocol, routesIn }: EventFilter): readonly bpf.Instruction[] {
  const start = [
    [bpf.loadByte(AT.protocol), bpf.onlyIf(protocol), bpf.pass],
    [bpf.loadByte(AT.table), bpf.skipIf(RT_TABLE.main, 2), bpf.skipIf(RT_TABLE.local, 1), bpf.drop],
  ].flat();
  if (routesIn === null || routesIn.some(({ length }) => length === 0)) return [...start, bpf.pass];
  const inet = networkProgram(routesIn.filter(({ family }) => family === 4));
  const inet6 = networkProgram(routesIn.filter(({ family }) => family === 6));
  return [
    start,
    [bpf.loadByte(AT.dstLength), bpf.onlyIf(0), bpf.pass],
    [bpf.onlyIfAtLeast(32), bpf.loadConstant(32)],
    [bpf.aToX, bpf.loadConstant(32), bpf.subtractX, bpf.store(SHIFT)],
    [bpf.loadX(RTA.dst), bpf.loadConstant(AT.route), bpf.loadWord(FIND_ATTRIBUTE), bpf.onlyIf(0), bpf.pass],
    [bpf.aToX, bpf.loadWordAfterX(4), bpf.store(WORD)],
    [bpf.loadByte(AT.family), bpf.skipIf(AF.inet, 3), bpf.skipIf(AF.inet6, 1), bpf.pass],
    [bpf.jump(inet.length)],
    inet,
    inet6,
  ].flat();
}

/** Passes a route that overlaps one of the networks, which means that both agree in the bits of the shorter prefix. */
function networkProgram(networks: readonly CoarseNetwork[]): readonly bpf.Instruction[] {
  const tests = networks.flatMap(({ word, length }) => [
    [bpf.recall(WORD), bpf.xor(word), bpf.aToX, bpf.shiftRight(32 - length), bpf.onlyIf(0), bpf.pass],
    [bpf.xToA, bpf.recallX(SHIFT), bpf.shiftRightByX, bpf.onlyIf(0), bpf.pass],
  ]);
  return [...tests.flat(), bpf.drop];
}

/** Converts a 16-bit value to the form in which BPF loads it: netlink uses host byte order, BPF network byte order. */
function host16(value: number): number {
  return Buffer.from(Uint16Array.of(value).buffer).readUInt16BE();
}

function host32(value: number): number {
  return Buffer.from(Uint32Array.of(value).buffer).readUInt32BE();
}
