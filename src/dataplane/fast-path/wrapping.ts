/**
 * Adds VXLAN's outer headers to the TCP segments of an outbound flow that has a verdict. Pure.
 *
 * The headers are learned again for each verdict. A packet is tagged and sent to the VXLAN device, and if its outer packet
 * reaches an uplink, that has passed this host's routing, output rules and IPsec policies. So a new drop of the tunnel's
 * port cuts a connection when its verdict ends.
 */
import {
  type Code,
  call,
  compute,
  jump,
  jumpIf,
  label,
  load,
  scoped,
  set,
  setToAddress,
  store,
  swapBytes,
} from '../../linux/syscalls/ebpf-assembler.ts';
import {
  copy,
  findRecord,
  flow,
  headerBytes,
  IP_HEADER_AT,
  openWorkspace,
  packet,
  readPacket,
  received,
  type Variant,
  when,
  whenDifferent,
  whenLarger,
  whenMarked,
  widen,
  workspace,
} from './blocks.ts';
import { whenReused } from './forward-steps.ts';
import { OUTER, OUTER_BYTES } from './layout.ts';
import { ECN_BITS, FIELD, outer, ROOM, requireTunnelledTcp, requireVxlan } from './tunnel-blocks.ts';
import { requireProofOrProbe } from './tunnel-probes.ts';

/**
 * The tag, in the packet's `tc_index`, which the outer packet inherits and no rule reads. Its low four bits are 0, because
 * they select a queue of the qdisc `gred`.
 */
const TAG = 0x6470;
/** The longest frame whose outer IP packet can state its length. */
const FRAME_BYTES_MAX = 0xffff + IP_HEADER_AT - OUTER_BYTES;
const IP_HEADER_WORDS = [0, 4, 8, 12, 16];

/** Wraps the packet if it can, and then sets r9 to the uplink. The packet's own headers must have been rewritten. */
export function wrap(variant: Variant): Code {
  const uplink = flow('outer', OUTER.uplink);
  return scoped('wrap', [
    requireTunnelledTcp(variant, 'end'),
    when(flow('isRepeating'), 'u8', '!=', 0, 'end'),
    when(received(FIELD.tos), 'u8', '&', ECN_BITS, 'end'),
    when(packet('length'), 'u32', '>', FRAME_BYTES_MAX, 'end'),
    whenLarger('largestWrapped', 'tag'),
    [copy(workspace('uplink'), uplink, 4), jumpIf('r1', '==', 0, 'tag')],
    copy(outer(), flow('outer', OUTER.headers), OUTER_BYTES),
    [whenReused('end'), store(workspace('device'), 'u32', 'r9')],
    [requireProofOrProbe(variant, 'to device'), makeRoom('to device')],
    completeOuterHeaders(),
    [set('r1', 'r6'), set('r2', 0), setToAddress('r3', outer()), set('r4', OUTER_BYTES + IP_HEADER_AT)],
    [set('r5', 0), call('skb_store_bytes'), jumpIf('r0', '!=', 0, 'drop')],
    [load('r9', 'u32', workspace('uplink')), jump('end')],

    [label('to device'), load('r9', 'u32', workspace('device')), jump('end')],
    [
      label('tag'),
      store(workspace('awaitsOuter'), 'u8', 1),
      set('r1', TAG),
      store(packet('tcIndex'), 'u32', 'r1'),
    ],
    label('end'),
  ]);
}

/** Inserts room after the Ethernet header, and tells the kernel how to segment the result. */
function makeRoom(otherwise: string): Code {
  return [
    [set('r4', IP_HEADER_AT), compute('r4', '<<=', ROOM.ethernetLengthShift)],
    compute('r4', '|=', ROOM.keepSegmentSize | ROOM.addIpv4 | ROOM.addUdp | ROOM.addEthernet),
    [set('r1', 'r6'), set('r2', OUTER_BYTES), set('r3', ROOM.afterMacs), call('skb_adjust_room')],
    jumpIf('r0', '!=', 0, otherwise),
  ];
}

/** Fills in the fields of the outer headers that differ from packet to packet, and appends the inner Ethernet header. */
function completeOuterHeaders(): Code {
  const storeLength = (at: number, from: number): Code => [
    [load('r1', 'u32', packet('length')), compute('r1', '-=', from), swapBytes('r1', 16)],
    store(outer(at), 'u16', 'r1'),
  ];
  const fold = [
    set('r1', 'r2'),
    compute('r1', '>>=', 16),
    compute('r2', '&=', 0xffff),
    compute('r2', '+=', 'r1'),
  ];
  return [
    [storeLength(FIELD.ipLength, IP_HEADER_AT), storeLength(FIELD.udpLength, FIELD.ports)],
    // A receiver merges only packets with consecutive ids, as the inner ones are. Adding the learned id keeps a container
    // from choosing those of other flows' fragments.
    [load('r1', 'u16', received(FIELD.id)), swapBytes('r1', 16), load('r2', 'u16', outer(FIELD.id))],
    [compute('r1', '+=', 'r2'), swapBytes('r1', 16), store(outer(FIELD.id), 'u16', 'r1')],
    [store(outer(FIELD.udpChecksum), 'u16', 0), store(outer(FIELD.checksum), 'u16', 0), set('r2', 0)],
    IP_HEADER_WORDS.map((at) => [load('r1', 'u32', outer(IP_HEADER_AT + at)), compute('r2', '+=', 'r1')]),
    [fold, fold, fold, compute('r2', '^=', 0xffff), store(outer(FIELD.checksum), 'u16', 'r2')],
    copy(outer(OUTER_BYTES), received(), IP_HEADER_AT),
  ];
}

/**
 * At an uplink's egress: records the outer headers around the packet that `wrap` has just tagged. A rule that mirrors the
 * packet sends its copy first, so the original's headers stay.
 */
export function learnSentOuter(variant: Variant): Code {
  const requireSame = (from: number, to: number): Code =>
    whenDifferent(workspace('sent', from), received(from), to - from, 'pass');
  return [
    [when(packet('tcIndex'), 'u32', '!=', TAG, 'pass'), set('r1', 0), store(packet('tcIndex'), 'u32', 'r1')],
    [openWorkspace(variant.maps), when(workspace('awaitsOuter'), 'u8', '==', 0, 'pass')],
    [whenMarked('pass'), when(packet('hasVlanTag'), 'u32', '!=', 0, 'pass')],
    [readPacket(outer(), 0, OUTER_BYTES), requireVxlan(variant, outer)],
    // NAT has changed the inner IP checksum only in the packet.
    readPacket(workspace('sent'), OUTER_BYTES, headerBytes(4)),
    [requireSame(0, FIELD.checksum), requireSame(FIELD.source, headerBytes(4))],
    [findRecord(variant.maps, 'pass'), when(packet('priority'), 'u32', '!=', flow('priority'), 'pass')],
    copy(flow('outer', OUTER.headers), outer(), OUTER_BYTES),
    [copy(flow('outer', OUTER.uplink), packet('interfaceIndex'), 4), widen('largestWrapped')],
  ];
}

/** Clears what a flow of either direction has learned of the tunnel during its last verdict. */
export function forgetOuter(): Code {
  return [
    store(flow('outer', OUTER.uplink), 'u32', 0),
    [store(flow('largestWrapped'), 'u64', 0), store(flow('isRepeating'), 'u8', 0)],
  ];
}
