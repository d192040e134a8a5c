/** Keeps the records of the connections that the program judges itself. Each step continues only with a packet that takes the shortcut. Pure. */
import { FIRST_PROBE_PORT, PROBE_PORTS } from '../../../linux/probes/probe-ports.ts';
import type { Code } from '../../../linux/syscalls/ebpf-assembler.ts';
import {
  all,
  any,
  areEqual,
  type Condition,
  contains,
  finds,
  ifElse,
  ifThen,
  is,
  isSet,
  isZero,
  not,
} from '../../ebpf/conditions.ts';
import { ensure, pass, TCP_FLAG } from '../../ebpf/packet.ts';
import type { Place } from '../../ebpf/struct.ts';
import { assign, copy, mapOf, pointerTo, resultOf } from '../../ebpf/values.ts';
import { ENDED_MS, STATE } from '../layout.ts';
import { countTowardsNomination } from './admission.ts';
import { suspectLoss, watchForRepetition } from './probes.ts';
import { whenStalled } from './stalls.ts';
import {
  hasFlag,
  hasFullTrust,
  hasOnly,
  isUntranslated,
  isWithin,
  key,
  local,
  now,
  put,
  record,
  remove,
  stamp,
  TRUST,
  tcp,
  trust,
  type Variant,
  WRITE,
  workspace,
} from './variables.ts';

const DNS_PORT = 53;

const { syn, ack, fin, rst } = TCP_FLAG;

/**
 * Records a new connection, unless NAT, a policy or a guard may apply to it. A repeated SYN takes the ordinary path, so that the
 * client gets the kernel's errors, and the address guard can tell it from a first one.
 */
export function openConnection(variant: Variant): Code {
  const { maps, isInbound } = variant;
  const { fresh } = workspace;
  const rememberAsOrdinary = (): Code => [
    [assign(fresh.state, STATE.ordinary), put(maps.ended, fresh, WRITE.always)],
    // A lookup takes no lock.
    [ifThen(contains(maps.admitted, key), remove(maps.admitted)), countTowardsNomination(variant)],
  ];
  return [
    [copy(fresh.seenAt, now), copy(fresh.sequence, tcp.sequence)],
    [assign(fresh.state, STATE.synSent), assign(fresh.isInbound, Number(isInbound))],
    ifThen(finds(maps.open, key, record), [leave(variant), suspectLoss(variant), rememberAsOrdinary(), pass]),
    ensure(mayOpen(variant), rememberAsOrdinary()),
    ifThen(finds(maps.ended, key, record), [
      ensure(not(areEqual(record.sequence, tcp.sequence)), rememberAsOrdinary()),
      remove(maps.ended),
    ]),
    ensure(all(adds(maps.open, fresh), finds(maps.open, key, record)), rememberAsOrdinary()),
  ];
}

function mayOpen({ maps, isInbound, settings }: Variant): Condition {
  return all(
    hasFullTrust,
    not(hasFlag(fin | rst)),
    all(isSet(settings.isOpening), is(now, '<=', settings.proofEnd)),
    isSet(isInbound ? local.acceptsConnections : local.opensConnections),
    // Other tables intercept DNS, follow the probes of `why`, and translate a service address to a replica's.
    is(tcp.destinationPort, '!=', DNS_PORT),
    any(is(tcp.sourcePort, '<', FIRST_PROBE_PORT), is(tcp.sourcePort, '>=', FIRST_PROBE_PORT + PROBE_PORTS)),
    all(isUntranslated, not(contains(maps.replicas, key.remoteIp))),
    // An earlier connection with these ports has a conntrack entry.
    not(contains(maps.admitted, key)),
  );
}

/** Follows the state of an open connection, also after it has left. A packet without trust changes no state. */
export function followOpen(variant: Variant): Code {
  const hasBothFins = all(isSet(record.outbound.hasFin), isSet(record.inbound.hasFin));
  return [
    ensure(is(trust, '!=', TRUST.none), leave(variant)),
    [stamp(record.seenAt), watchForRepetition(variant)],
    ifThen(all(is(record.state, '==', STATE.synSent), not(hasFlag(rst))), followHandshake(variant)),
    ifThen(hasFlag(fin), assign(record[variant.direction].hasFin, 1)),
    ifElse(any(hasFlag(rst), hasBothFins), endConnection(variant), [
      whenStalled(variant, leave(variant)),
      ensure(staysOnShortcut(variant), leave(variant)),
    ]),
  ];
}

/**
 * Continues only with the server's SYN-ACK. Any other packet means that an older connection has these ports, or that the
 * SYN-ACK has come another way. The client's ACK then shows that the connection is open.
 */
function followHandshake(variant: Variant): Code {
  const markOpen = assign(record.state, STATE.open);
  return [
    ensure(all(isFromServer(variant), hasOnly(syn | ack, syn | ack | fin)), [
      ifThen(all(not(isFromServer(variant)), hasFlag(ack)), markOpen),
      leave(variant),
    ]),
    markOpen,
  ];
}

function isFromServer({ isInbound }: Variant): Condition {
  return is(record.isInbound, '!=', Number(isInbound));
}

/**
 * Moves the record to the ended connections. One that has left is conntrack's to report, except for a refusal whose SYN
 * conntrack has not seen. If it has, that SYN is among the ended connections already.
 */
function endConnection(variant: Variant): Code {
  const { open, ended } = variant.maps;
  const isRefusal = all(is(record.state, '==', STATE.synSent), isFromServer(variant));
  return [
    ifElse(isRefusal, assign(record.state, STATE.refused), assign(record.state, STATE.closed)),
    ensure(staysOnShortcut(variant), [
      ifThen(is(record.state, '==', STATE.refused), put(ended, record, WRITE.ifNew)),
      remove(open),
    ]),
    [put(ended, record, WRITE.always), remove(open)],
  ];
}

/**
 * Continues with one of the last packets of an ended connection, which conntrack would take for an open one. They may be
 * retransmissions, because the second FIN does not wait for the acknowledgement of the data before it.
 */
export function followEnded(variant: Variant): Code {
  const isLate = all(
    all(isUntranslated, finds(variant.maps.ended, key, record)),
    staysOnShortcut(variant),
    is(record.state, '!=', STATE.ordinary),
    not(hasFlag(syn)),
    isWithin(ENDED_MS, record.seenAt),
  );
  return [ensure(isLate, countTowardsNomination(variant)), watchForRepetition(variant)];
}

function staysOnShortcut({ settings }: Variant): Condition {
  return all(hasFullTrust, isZero(record.hasLeft), is(now, '<=', settings.proofEnd));
}

/** Leaves the connection to the ordinary path, and asks the agent to give it a conntrack entry. */
function leave({ signals }: Variant): Code {
  return [assign(record.hasLeft, 1), assign(signals.hasLeft, 1)];
}

/** Adds the connection to a map. Fails if that is full, or if another processor was first. */
function adds(map: number, value: Place): Condition {
  return isZero(resultOf('map_update_elem', mapOf(map), pointerTo(key), pointerTo(value), WRITE.ifNew));
}
