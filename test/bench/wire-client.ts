/**
 * Clients that send writes of ENTRY_BYTES to our cluster or to etcd. They run on the machine that is measured, so they
 * must cost next to nothing: requests and answers are small frames, encoded by hand.
 */
import { once } from 'node:events';
import { connect, type Socket } from 'node:net';
import { ENTRY_BYTES, KEYS } from './raft-calls.ts';

/**
 * The most writes in flight on one connection. They fit into HTTP/2's initial window, so flow control can be left out.
 */
const IN_FLIGHT_MAX = 64;

export interface WireClient {
  /** Sends one write, and resolves with whether it was applied. */
  readonly write: () => Promise<boolean>;
  readonly close: () => void;
}

/** Opens a client with as many connections as `inFlight` concurrent writes need. */
export async function openClients(
  protocol: 'raft' | 'etcd',
  port: number,
  inFlight: number,
): Promise<WireClient> {
  const sockets = await Promise.all(
    Array.from({ length: Math.ceil(inFlight / IN_FLIGHT_MAX) }, async () => {
      const socket = connect(port, '127.0.0.1').setNoDelay(true);
      await once(socket, 'connect');
      return socket;
    }),
  );
  const writers = sockets.map(protocol === 'raft' ? overFrames : overGrpc);
  let next = 0;
  return {
    write: () => writers[next++ % writers.length]?.() ?? Promise.resolve(false),
    close: () => {
      for (const socket of sockets) socket.destroy();
    },
  };
}

/**
 * The frames for our own members. A request is an id (u32) and the value; an answer is the id and 1 if it was applied
 * (u8).
 */
export const REQUEST_BYTES: number = 4 + ENTRY_BYTES;
export const ANSWER_BYTES = 5;

function overFrames(socket: Socket): () => Promise<boolean> {
  const waiting = new Map<number, (isApplied: boolean) => void>();
  onFrames(
    socket,
    () => ANSWER_BYTES,
    (frame) => settle(waiting, frame.readUInt32BE(0), frame[4] === 1),
  );
  let id = 0;
  return () => {
    const request = Buffer.alloc(REQUEST_BYTES);
    request.writeUInt32BE(++id);
    request.writeUInt32BE(id, 4);
    socket.write(request);
    return new Promise((resolve) => waiting.set(id, resolve));
  };
}

/** Frames of HTTP/2 (RFC 9113): length u24, type u8, flags u8, stream u32, content. */
const FRAME = { data: 0, headers: 1, reset: 3, settings: 4, ping: 6, goAway: 7, windowUpdate: 8 } as const;
const HEADER_BYTES = 9;
const END_STREAM = 1;
const END_HEADERS = 4;
const ACK = 1;

function frame(type: number, flags: number, stream: number, content: Buffer): Buffer {
  const header = Buffer.alloc(HEADER_BYTES);
  header.writeUIntBE(content.length, 0, 3);
  header.writeUInt8(type, 3);
  header.writeUInt8(flags, 4);
  header.writeUInt32BE(stream, 5);
  return Buffer.concat([header, content]);
}

/** Encodes text or bytes with a length prefix of one byte. */
function short(content: string | Buffer): Buffer {
  return Buffer.concat([Buffer.of(content.length), Buffer.from(content)]);
}

/** The headers of every request, without compression that would depend on earlier ones (RFC 7541). */
const REQUEST_HEADERS = Buffer.concat([
  Buffer.of(0x83, 0x86, 0x04), // :method POST, :scheme http, :path
  short('/etcdserverpb.KV/Put'),
  Buffer.of(0x01), // :authority
  short('localhost'),
  Buffer.of(0x0f, 0x10), // content-type
  short('application/grpc'),
  Buffer.of(0x00),
  short('te'),
  short('trailers'),
]);

/** etcd's Put: a gRPC message with key (field 1) and value (field 2), whose length takes two bytes. */
function putRequest(key: string): Buffer {
  const value = Buffer.alloc(ENTRY_BYTES);
  const valueLength = Buffer.of((ENTRY_BYTES & 127) | 128, ENTRY_BYTES >> 7);
  const message = Buffer.concat([Buffer.of(0x0a), short(key), Buffer.of(0x12), valueLength, value]);
  const prefix = Buffer.alloc(5);
  prefix.writeUInt32BE(message.length, 1);
  return Buffer.concat([prefix, message]);
}

function overGrpc(socket: Socket): () => Promise<boolean> {
  const waiting = new Map<number, (isApplied: boolean) => void>();
  /** The streams that have received a DATA frame. A refusal has only headers. */
  const answered = new Set<number>();
  const wide = Buffer.alloc(4);
  wide.writeUInt32BE(2 ** 31 - 1 - 65_535);
  socket.write('PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n');
  socket.write(
    Buffer.concat([frame(FRAME.settings, 0, 0, Buffer.alloc(0)), frame(FRAME.windowUpdate, 0, 0, wide)]),
  );
  onFrames(
    socket,
    (header) => (header.length < HEADER_BYTES ? HEADER_BYTES : HEADER_BYTES + header.readUIntBE(0, 3)),
    (bytes) => {
      const [type, flags = 0, stream] = [bytes[3], bytes[4], bytes.readUInt32BE(5)];
      const isRequest = (type === FRAME.settings || type === FRAME.ping) && (flags & ACK) === 0;
      if (isRequest) {
        const content = type === FRAME.ping ? bytes.subarray(HEADER_BYTES) : Buffer.alloc(0);
        socket.write(frame(type, ACK, 0, content));
      }
      if (type === FRAME.goAway) socket.destroy(new Error('etcd has ended the connection'));
      if (type === FRAME.data) answered.add(stream);
      if (type === FRAME.reset || (type === FRAME.headers && (flags & END_STREAM) !== 0))
        settle(waiting, stream, answered.delete(stream));
    },
  );
  let stream = -1;
  return () => {
    stream += 2;
    const headers = frame(FRAME.headers, END_HEADERS, stream, REQUEST_HEADERS);
    socket.write(
      Buffer.concat([headers, frame(FRAME.data, END_STREAM, stream, putRequest(`${(stream >> 1) % KEYS}`))]),
    );
    return new Promise((resolve) => waiting.set(stream, resolve));
  };
}

function settle(waiting: Map<number, (isApplied: boolean) => void>, id: number, isApplied: boolean): void {
  waiting.get(id)?.(isApplied);
  waiting.delete(id);
}

/**
 * Cuts a stream into frames. `sizeOf` gets the bytes that have arrived, and returns the size of the frame that they
 * begin, or the size of its header while that is incomplete.
 */
export function onFrames(
  socket: Socket,
  sizeOf: (start: Buffer) => number,
  onFrame: (frame: Buffer) => void,
): void {
  let rest: Buffer = Buffer.alloc(0);
  socket.on('data', (chunk: Buffer) => {
    rest = rest.length === 0 ? chunk : Buffer.concat([rest, chunk]);
    for (let size = sizeOf(rest); rest.length >= size; size = sizeOf(rest)) {
      onFrame(rest.subarray(0, size));
      rest = rest.subarray(size);
    }
  });
}
