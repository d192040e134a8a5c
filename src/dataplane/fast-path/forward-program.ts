/**
 * The ingress program, on a container's veth or an uplink. Pure.
 *
 * It forwards a packet only if the ordinary path has just forwarded one like it: of the same connection and
 * direction, from the same interface and MAC address, with the same TTL and DSCP, and at least as large. So
 * it needs no rules, routes or MTUs of its own. For any other packet it saves a note of how the packet
 * arrived. If the kernel forwards that packet, learn-program.ts uses the note to give the flow a verdict: a
 * short-lived permission to bypass the firewall.
 *
 * A forwarded packet is sent through the other interface like any other, so qdiscs, filters, counters and tcpdump there
 * see it. It can overtake a packet of the same batch that takes the ordinary path.
 */
import { ipBits } from '../../lib/net/ip.ts';
import { IP_PROTOCOL } from '../../linux/netlink/conntrack/conntrack.ts';
import {
  type Address,
  type Code,
  call,
  compute,
  exit,
  jump,
  jumpIf,
  label,
  load,
  set,
  setToAddress,
  setToMap,
  setToMapValue,
  store,
} from '../../linux/syscalls/ebpf-assembler.ts';
import { saveNote, voidNote } from './batch-notes.ts';
import {
  add,
  buildReverseKey,
  CHECKSUM_AT,
  copy,
  endsOf,
  FRAME,
  findRecord,
  flow,
  IP_HEADER_AT,
  IPV4_BYTES,
  lookUp,
  MACS_BYTES,
  openWorkspace,
  packet,
  pass,
  readHeaders,
  readPacket,
  recordRound,
  requireContainerAddresses,
  type Variant,
  variantId,
  when,
  whenDifferent,
  workspace,
} from './blocks.ts';
import {
  DIRECTIONS,
  INGRESS,
  KEY,
  NEW_CONNECTION_COUNTERS,
  PACKETS_BEFORE_RECORD,
  REDIRECTED,
  SETTINGS,
  SIZE,
} from './layout.ts';

const IPV4_WITHOUT_OPTIONS = 0x45;
/** Masks for little-endian loads: IPv4's fragment offset and "more fragments", and the IP version with the DSCP. */
const FRAGMENT_BITS = 0xff3f;
const DSCP_BITS = { 4: 0xfcff, 6: 0xc0ff };
const TCP_LENGTH_AND_FLAGS_AT = 12;
const TCP = { fin: 0x01, syn: 0x02, rst: 0x04, ack: 0x10, urg: 0x20 };
const BPF_F_RECOMPUTE_CSUM = 1;
const BPF_F_PSEUDO_HDR = 0x10;
/** Leaves a UDP packet without a checksum as it is. */
const BPF_F_MARK_MANGLED_0 = 0x20;

const received = (offset = 0): Address => workspace('received', offset);

export function forwardProgram(variant: Variant): Code {
  const { maps, family } = variant;
  const isInbound = variant.direction === 'inbound';
  return [
    [set('r6', 'r1'), openWorkspace(maps)],
    [store(workspace('passedBy'), 'u8', 0), store(workspace('hasLeft'), 'u8', 0)],
    readHeaders(received(), family),
    requireContainerAddresses(variant, 'received'),
    [store(workspace('passedBy'), 'u8', variantId(variant)), store(workspace('hasNote'), 'u8', 0)],
    requirePlainIp(variant),
    checkTransport(variant),
    buildKey(variant),
    when(packet('mark'), 'u32', '!=', 0, 'pass'),
    describeIngress(variant),
    measure(),
    decrementTtl(variant),
    findRecord(maps, 'leave note'),
    requireVerdict(),
    readFlow(variant),
    family === 4 ? rewriteIpv4(variant) : rewriteIpv6(),
    send(),

    // The verdict has expired. Clear `hasPassed`, so that if the firewall now drops this packet, the other
    // direction's verdict is not renewed either.
    label('expired'),
    store(flow('hasPassed'), 'u8', 0),
    label('leave note'),
    isInbound ? saveNote(variant) : [store(workspace('hasNote'), 'u8', 1), jump('pass')],

    // SYN, FIN or RST: forget the connection, because conntrack must see the next packets, and the ports may
    // be reused.
    label('opens or closes'),
    isInbound ? voidNote(variant) : [],
    [findPacketCounter(variant), store(['r0', 0], 'u32', 0)],
    [buildKey(variant), forgetConnection(variant)],
    pass,
  ];
}

/**
 * Leaves IPv4 fragments and packets with options to the ordinary path. IPv6 has both in extension headers, for which
 * `checkTransport` does the same.
 */
function requirePlainIp({ family }: Variant): Code {
  if (family === 6) return [];
  return [
    when(received(IP_HEADER_AT), 'u8', '!=', IPV4_WITHOUT_OPTIONS, 'pass'),
    when(received(FRAME[4].fragment), 'u16', '&', FRAGMENT_BITS, 'pass'),
  ];
}

function buildKey(variant: Variant): Code {
  const { direction, family } = variant;
  const { local, remote } = endsOf(variant);
  const key = (offset: number): Address => workspace('key', offset);
  return [
    family === 4 ? [0, 8, 16, 24].map((offset) => store(key(offset), 'u64', 0)) : [],
    copy(key(KEY.localIp), received(local.ip), ipBits(family) / 8),
    copy(key(KEY.remoteIp), received(remote.ip), ipBits(family) / 8),
    copy(key(KEY.localPort), received(local.port), 2),
    copy(key(KEY.remotePort), received(remote.port), 2),
    copy(key(KEY.protocol), received(FRAME[family].protocol), 1),
    store(key(KEY.family), 'u8', family),
    store(key(KEY.direction), 'u8', DIRECTIONS.indexOf(direction)),
  ];
}

/** Continues with UDP, and with TCP segments that only carry or acknowledge data. Sets r9 to the TCP header's length. */
function checkTransport(variant: Variant): Code {
  const { protocol, ports } = FRAME[variant.family];
  return [
    [set('r9', 0), when(received(protocol), 'u8', '==', IP_PROTOCOL.udp, 'transport checked')],
    when(received(protocol), 'u8', '!=', IP_PROTOCOL.tcp, 'pass'),
    readPacket(workspace('tcp'), ports + TCP_LENGTH_AND_FLAGS_AT, 2),
    [
      load('r1', 'u8', workspace('tcp', 1)),
      jumpIf('r1', '&', TCP.syn | TCP.fin | TCP.rst, 'opens or closes'),
    ],
    [compute('r1', '&=', TCP.ack | TCP.urg), jumpIf('r1', '!=', TCP.ack, 'pass')],
    skipYoungConnection(variant),
    [load('r9', 'u8', workspace('tcp')), compute('r9', '>>=', 4), compute('r9', '*=', 4)],
    label('transport checked'),
  ];
}

function describeIngress({ maps, family }: Variant): Code {
  const ingress = (offset: number): Address => workspace('ingress', offset);
  return [
    [setToMapValue('r2', maps.settings), copy(ingress(INGRESS.generation), ['r2', SETTINGS.generation], 4)],
    copy(ingress(INGRESS.interfaceIndex), packet('interfaceIndex'), 4),
    copy(ingress(INGRESS.macs), received(), MACS_BYTES),
    [load('r1', 'u16', received(IP_HEADER_AT)), compute('r1', '&=', DSCP_BITS[family])],
    store(ingress(INGRESS.dscp), 'u16', 'r1'),
    copy(ingress(INGRESS.ttl), received(FRAME[family].ttl), 1),
    copy(ingress(INGRESS.ports), received(FRAME[family].ports), 4),
  ];
}

/**
 * Stores the frame's length in the workspace, or for a GSO packet its segment size plus the TCP header's length (r9).
 */
function measure(): Code {
  return [
    [load('r1', 'u32', packet('length')), load('r2', 'u32', packet('gsoSize'))],
    [jumpIf('r2', '==', 0, 'measured'), set('r1', 0), compute('r2', '+=', 'r9'), label('measured')],
    [store(workspace('size', SIZE.frame), 'u32', 'r1'), store(workspace('size', SIZE.segment), 'u32', 'r2')],
  ];
}

/** Changes the copy of the IP header as routing does, including IPv4's checksum (RFC 1141). */
function decrementTtl({ family }: Variant): Code {
  const decrement = add(received(FRAME[family].ttl), 'u8', -1);
  if (family === 6) return decrement;
  const checksum = received(FRAME[4].checksum);
  return [
    [decrement, add(checksum, 'u16', 1)],
    [jumpIf('r1', '<', 0xffff, 'no carry'), compute('r1', '+=', 1), store(checksum, 'u16', 'r1')],
    label('no carry'),
  ];
}

function requireVerdict(): Code {
  return [
    [call('ktime_get_coarse_ns'), when(flow('expiresAt'), 'u64', '<', 'r0', 'expired')],
    whenDifferent(workspace('ingress'), flow('ingress'), INGRESS.bytes, 'leave note'),
    [SIZE.frame, SIZE.segment].map((size) =>
      when(workspace('size', size), 'u32', '>', flow('largest', size), 'leave note'),
    ),
  ];
}

/** Puts the new addresses into the copy of the headers. Sets r9 to the interface by which the packet leaves. */
function readFlow(variant: Variant): Code {
  return [
    [copy(received(), flow('macs'), MACS_BYTES), load('r9', 'u32', flow('interfaceIndex'))],
    variant.family === 4 ? copy(received(endsOf(variant).remote.ip), flow('translatedIp'), IPV4_BYTES) : [],
    // Another processor may have rewritten the record meanwhile, or reused it for another flow.
    when(flow('expiresAt'), 'u64', '==', 0, 'pass'),
    when(flow('ingress', INGRESS.ports), 'u32', '!=', workspace('ingress', INGRESS.ports), 'pass'),
  ];
}

/** Writes a part of the copy of the headers to the packet. */
function writeHeaders(offset: number, end: number, flags: number): Code {
  return [
    [set('r1', 'r6'), set('r2', offset), setToAddress('r3', received(offset)), set('r4', end - offset)],
    [set('r5', flags), call('skb_store_bytes'), jumpIf('r0', '!=', 0, 'pass')],
  ];
}

/**
 * Writes the new IPv4 headers to the packet, with NAT if needed. A checksum that the network card has computed over
 * the whole packet stays valid, because the header's checksum compensates for each change.
 */
function rewriteIpv4(variant: Variant): Code {
  const { protocol, checksum, ports } = FRAME[4];
  const before = workspace('key', KEY.remoteIp);
  const after = received(endsOf(variant).remote.ip);
  const replaceAddress = (helper: 'l3_csum_replace' | 'l4_csum_replace'): Code => [
    [set('r1', 'r6'), load('r3', 'u32', before), load('r4', 'u32', after), call(helper)],
  ];
  return [
    when(before, 'u32', '!=', after, 'has NAT'),
    [writeHeaders(0, ports, 0), jump('rewritten')],

    label('has NAT'),
    [set('r2', ports + CHECKSUM_AT.tcp), set('r5', BPF_F_PSEUDO_HDR | IPV4_BYTES)],
    when(received(protocol), 'u8', '==', IP_PROTOCOL.tcp, 'checksum found'),
    [set('r2', ports + CHECKSUM_AT.udp), compute('r5', '|=', BPF_F_MARK_MANGLED_0), label('checksum found')],
    // This write reaches furthest into the packet, so those after it cannot fail.
    [replaceAddress('l4_csum_replace'), jumpIf('r0', '!=', 0, 'pass')],
    writeHeaders(0, ports, 0),
    [set('r2', checksum), set('r5', IPV4_BYTES), replaceAddress('l3_csum_replace')],
    label('rewritten'),
  ];
}

function rewriteIpv6(): Code {
  return [
    writeHeaders(0, MACS_BYTES, 0),
    writeHeaders(FRAME[6].protocol, FRAME[6].source, BPF_F_RECOMPUTE_CSUM),
  ];
}

function send(): Code {
  return [
    [copy(packet('priority'), flow('priority'), 4), store(flow('hasBypassed'), 'u8', 1)],
    [store(workspace('passedBy'), 'u8', REDIRECTED), add(workspace('fastPackets'), 'u64', 1)],
    [set('r1', 'r9'), set('r2', 0), call('redirect'), exit],
  ];
}

/**
 * Deletes the cache records of both directions. After a TCP reset, the sender's record is only disabled and
 * marked, so that the agent finds it and closes the conntrack entry.
 */
function forgetConnection(variant: Variant): Code {
  const { maps } = variant;
  const remove = (key: Address): Code => [
    setToMap('r1', maps.flows),
    setToAddress('r2', key),
    call('map_delete_elem'),
  ];
  return [
    [findRecord(maps, 'pass'), buildReverseKey(variant), remove(workspace('reverseKey'))],
    requireOwnReset('no reset'),
    [store(flow('expiresAt'), 'u64', 0), store(flow('hasPassed'), 'u8', 0)],
    [store(flow('isReset'), 'u8', 1), recordRound(maps), jump('pass')],
    [label('no reset'), remove(workspace('key'))],
  ];
}

/** Jumps unless the packet is a reset from the flow's own source. */
function requireOwnReset(otherwise: string): Code {
  return [
    // With any of these other flags the segment is invalid, and conntrack ignores it.
    [load('r1', 'u8', workspace('tcp', 1)), compute('r1', '&=', TCP.rst | TCP.syn | TCP.fin | TCP.urg)],
    jumpIf('r1', '!=', TCP.rst, otherwise),
    when(packet('interfaceIndex'), 'u32', '!=', flow('ingress', INGRESS.interfaceIndex), otherwise),
    whenDifferent(received(), flow('ingress', INGRESS.macs), MACS_BYTES, otherwise),
  ];
}

/**
 * Leaves the first packets of a TCP connection uncached. UDP is cached at once, because a receiver may reply
 * only once.
 */
function skipYoungConnection(variant: Variant): Code {
  return [
    findPacketCounter(variant),
    when(['r0', 0], 'u32', '>=', PACKETS_BEFORE_RECORD, 'old enough'),
    [add(['r0', 0], 'u32', 1), jump('pass'), label('old enough')],
  ];
}

/**
 * Sets r0 to the connection's packet counter. Connections may share a counter, which only changes which few
 * packets take the ordinary path.
 */
function findPacketCounter({ maps, family }: Variant): Code {
  const { ports } = FRAME[family];
  return [
    [load('r1', 'u16', received(ports)), load('r2', 'u16', received(ports + 2))],
    [compute('r1', '^=', 'r2'), compute('r1', '&=', NEW_CONNECTION_COUNTERS - 1)],
    [store(workspace('index'), 'u32', 'r1'), lookUp(maps.newConnections, workspace('index'))],
    jumpIf('r0', '==', 0, 'pass'),
  ];
}
