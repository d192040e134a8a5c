/** Fuzz targets of the Raft library: messages from other replicas, and the records on a replica's disk. */
import { crc32 } from 'node:zlib';
import * as fc from 'fast-check';

import { toLogIndex, toReplicaId, toTerm, ZERO_ENTRY } from '../../../raft/core/types.ts';
import { DecodeError } from '../../../raft/storage/bytes.ts';
import { decodeFence, emptyFence, encodeSlot, FENCE_BYTES, slotOffset } from '../../../raft/storage/fence.ts';
import {
  decodeIdentity,
  decodeLogRecord,
  decodeSeen,
  decodeSnapshotRecord,
  decodeState,
  encodeIdentity,
  encodeLogRecord,
  encodeSeen,
  encodeSnapshotRecord,
  encodeState,
  startOfChain,
  UnknownFormatError,
} from '../../../raft/storage/records.ts';
import {
  CONTEXT_HASH_BYTES,
  decodeHello,
  decodeRefusal,
  encodeFrameHeader,
  encodeHello,
  encodeRefusal,
  FRAME,
  FrameReader,
} from '../../../raft/transport/frame.ts';
import { decodeMessage, encodeMessage } from '../../../raft/transport/message-codec.ts';
import { decodePacket, encodePacket } from '../../../raft/transport/packet.ts';
import { message } from '../../support/raft/message-arbitraries.ts';
import { configuration, entry, entryId } from '../../support/raft/storage-arbitraries.ts';
import { type Target, throwing } from './target.ts';

const SAMPLES = { seed: 1, numRuns: 48 };
const WIRE = [DecodeError];
const DISK = [DecodeError, UnknownFormatError];
const FRAME_BYTES_MAX = 4_096;

const messages = (await fc.sample(message, SAMPLES)).map(encodeMessage);
const position = { writeSequence: 7, term: toTerm(2) };
const link = startOfChain(ZERO_ENTRY);
const firstEntry = { term: toTerm(1), index: toLogIndex(1) };

/** Every record begins with the checksum of the rest. */
function checksummed(bytes: Buffer): Buffer {
  if (bytes.length >= 4) bytes.writeUInt32BE(crc32(bytes.subarray(4)));
  return bytes;
}

/** Log records also continue the checksum of the record before. */
function chained(bytes: Buffer): Buffer {
  if (bytes.length >= 9) bytes.writeUInt32BE(crc32(bytes.subarray(9), link.chain), 5);
  return checksummed(bytes);
}

const SLOT_RECORD_BYTES = encodeSlot({ number: 0, fence: emptyFence(toReplicaId(1)) }).length;

function fenceFile(number: number): Buffer {
  const file = Buffer.alloc(FENCE_BYTES);
  for (const n of [number, number + 1])
    encodeSlot({ number: n, fence: emptyFence(toReplicaId(3)) }).copy(file, slotOffset(n));
  return file;
}

function withFenceChecksums(file: Buffer): Buffer {
  for (const start of [slotOffset(0), slotOffset(1)]) {
    const slot = file.subarray(start, start + SLOT_RECORD_BYTES);
    if (slot.length === SLOT_RECORD_BYTES) checksummed(slot);
  }
  return file;
}

/** Reads frames as a socket delivers them: in pieces, some of a single byte. */
function readFrames(stream: Buffer): void {
  const reader = new FrameReader(FRAME_BYTES_MAX);
  for (let at = 0; at < stream.length;) {
    const size = at % 3 === 0 ? 1 : 97;
    reader.push(stream.subarray(at, at + size));
    at += size;
    for (let frame = reader.next(); frame !== null; frame = reader.next())
      if (frame.body.length >= FRAME_BYTES_MAX) throw new Error(`a frame of ${frame.body.length} bytes`);
  }
}

const frames = messages.map((bytes) =>
  Buffer.concat([encodeFrameHeader(FRAME.message, bytes.length), bytes]),
);

export const RAFT_TARGETS: readonly Target[] = [
  throwing('raft message', messages, decodeMessage, WIRE, { encode: encodeMessage }),
  throwing(
    'raft datagram, opened',
    messages.map((bytes, i) => {
      return encodePacket({ asks: i % 2 === 0, acknowledged: i, writeSequence: 9, messages: [bytes, bytes] });
    }),
    (input) => decodePacket(input).messages.map(decodeMessage),
    WIRE,
  ),
  throwing('stream of frames', [Buffer.concat(frames), ...frames], readFrames, WIRE),
  throwing(
    'hello',
    [null, toReplicaId(5)].map((replica) => {
      return encodeHello({ replica, contextHash: Buffer.alloc(CONTEXT_HASH_BYTES, 7), position });
    }),
    decodeHello,
    WIRE,
    { encode: encodeHello },
  ),
  throwing(
    'refusal of a hello',
    [encodeRefusal({ reason: 'rolled-back', seen: position }), encodeRefusal({ reason: 'context' })],
    decodeRefusal,
    WIRE,
  ),
  throwing(
    'log record',
    (await fc.sample(entry, SAMPLES)).map((one) => encodeLogRecord(link, { ...one, ...firstEntry }).bytes),
    (input) => decodeLogRecord(link, input),
    DISK,
    { repair: chained },
  ),
  throwing(
    'snapshot record',
    (await fc.sample(fc.tuple(entryId, configuration), SAMPLES)).map(([last, voters]) => {
      const sha256 = Buffer.alloc(32, 1);
      return encodeSnapshotRecord({ last, configuration: voters, generation: 3, length: 1_000, sha256 });
    }),
    decodeSnapshotRecord,
    DISK,
    { encode: encodeSnapshotRecord, repair: checksummed },
  ),
  throwing(
    'hard state record',
    [
      encodeState({
        hardState: { term: toTerm(3), vote: toReplicaId(2), commit: ZERO_ENTRY.index },
        writeSequence: 12,
        base: link,
        last: link,
        snapshotIndex: ZERO_ENTRY.index,
      }),
    ],
    decodeState,
    DISK,
    { encode: encodeState, repair: checksummed },
  ),
  throwing(
    'record of what was seen of peers',
    [
      encodeSeen({
        sequence: 4,
        seen: new Map([
          [toReplicaId(2), position],
          [toReplicaId(9), position],
        ]),
      }),
    ],
    decodeSeen,
    DISK,
    { encode: encodeSeen, repair: checksummed },
  ),
  throwing(
    'identity record',
    [encodeIdentity({ cluster: 'c'.repeat(32), replica: toReplicaId(4) })],
    decodeIdentity,
    DISK,
    { repair: checksummed },
  ),
  throwing('fence file', [fenceFile(4), fenceFile(7)], decodeFence, DISK, { repair: withFenceChecksums }),
];
