/**
 * One replica in a process of its own: RaftNode over LevelStorage, with every write synced, and PeerTransport, with TLS
 * and sealed datagrams. The clients run in this process too, so that the library is measured without an API in front of
 * it.
 */
import { once } from 'node:events';
import { createServer, type Socket } from 'node:net';
import { setTimeout as delay } from 'node:timers/promises';
import {
  bootstrapState,
  type CommandEntry,
  EMPTY_STATE,
  LevelStorage,
  PeerTransport,
  RaftNode,
  type StateMachine,
  toReplicaId,
} from '../../raft/index.ts';
import { load } from './load.ts';
import { ENTRY_BYTES, KEYS, type MemberCalls, type MemberConfig, machineMs } from './raft-calls.ts';
import { traffic } from './traffic.ts';
import { ANSWER_BYTES, onFrames, REQUEST_BYTES } from './wire-client.ts';
import { serve } from './worker.ts';

const CLUSTER = 'bench';
const POLL_MS = 1;

/** A state machine that keeps the latest command for each key. The key comes from the first four bytes of the command. */
class Store implements StateMachine<void> {
  readonly #commands = new Map<number, Uint8Array>();

  apply({ payload }: CommandEntry): void {
    this.#commands.set(new DataView(payload.buffer, payload.byteOffset).getUint32(0) % KEYS, payload);
  }

  snapshot(): Iterable<Uint8Array> {
    return [Buffer.concat([...this.#commands.values()])];
  }

  restore(data: Uint8Array): void {
    for (let at = 0; at < data.length; at += ENTRY_BYTES) {
      const payload = data.subarray(at, at + ENTRY_BYTES);
      this.#commands.set(new DataView(payload.buffer, payload.byteOffset).getUint32(0) % KEYS, payload);
    }
  }
}

interface Member {
  readonly node: RaftNode<void>;
  readonly transport: PeerTransport;
  readonly storage: LevelStorage;
}

let member: Member | null = null;

function running(): Member {
  if (member === null) throw new Error('not started');
  return member;
}

async function openStorage({ begin, directory, replica }: MemberConfig): Promise<LevelStorage> {
  const id = toReplicaId(replica);
  const identity = { cluster: CLUSTER, replica: id };
  if (begin === 'again') return await LevelStorage.open(directory, identity);
  const initial = begin === 'first' ? bootstrapState(id) : EMPTY_STATE;
  return await LevelStorage.create(directory, identity, { ...initial, snapshot: null });
}

async function start(config: MemberConfig): Promise<void> {
  const { replica, tls, members } = config;
  const keys = new Map(members.map((m) => [m.replica, m.publicKey]));
  const ports = new Map(members.map((m) => [m.replica, m.port]));
  const endpoint = (id: number) => ({ host: '127.0.0.1', port: ports.get(id) ?? 0 });
  const storage = await openStorage(config);
  const transport = new PeerTransport({
    self: toReplicaId(replica),
    context: Buffer.from(CLUSTER),
    bind: endpoint(replica),
    tls,
    endpointsOf: (id) => [endpoint(id)],
    authenticate: (certificate, claimed) =>
      certificate.publicKey.export({ type: 'spki', format: 'der' }).toString('base64') === keys.get(claimed),
    onRequest: () => Promise.reject(new Error('nothing is asked here')),
  });
  await transport.listen();
  const node = await RaftNode.start({
    id: toReplicaId(replica),
    storage,
    transport,
    stateMachine: new Store(),
    onFatal: (error) => {
      throw error;
    },
  });
  transport.setPeers(members.map((m) => toReplicaId(m.replica)));
  member = { node, transport, storage };
}

let proposals = 0;

/** Proposes one command. The payload is allocated each time, as it would be for a request from outside. */
async function commit(): Promise<boolean> {
  const payload = new Uint8Array(ENTRY_BYTES);
  new DataView(payload.buffer).setUint32(0, proposals++);
  const outcome = await running().node.propose(payload);
  return outcome.kind === 'applied';
}

/** Does the ReadIndex step of a linearizable read, and reads no data. */
async function read(): Promise<boolean> {
  const outcome = await running().node.readIndex();
  return outcome.kind === 'ready';
}

async function serveClients(): Promise<number> {
  const server = createServer((socket) => answerClient(socket.setNoDelay(true))).listen(0, '127.0.0.1');
  await once(server, 'listening');
  const address = server.address();
  return typeof address === 'object' && address !== null ? address.port : 0;
}

function answerClient(socket: Socket): void {
  const answer = async (request: Buffer): Promise<void> => {
    const outcome = await running().node.propose(request.subarray(4));
    const answered = Buffer.alloc(ANSWER_BYTES);
    request.copy(answered, 0, 0, 4);
    answered[4] = outcome.kind === 'applied' ? 1 : 0;
    // Entries that are applied together are answered in one write.
    if (socket.writableCorked === 0) {
      socket.cork();
      process.nextTick(() => socket.uncork());
    }
    socket.write(answered);
  };
  socket.on('error', () => socket.destroy());
  onFrames(
    socket,
    () => REQUEST_BYTES,
    (request) => void answer(request),
  );
}

let isAsking = false;

async function firstCommit(): Promise<number> {
  isAsking = true;
  while (isAsking && !(await commit())) await delay(POLL_MS);
  return machineMs();
}

async function applied(index: number): Promise<void> {
  const { node } = running();
  if (node.status().applied >= index) return;
  await new Promise<void>((resolve) => {
    const off = node.onApplied((at) => {
      if (at < index) return;
      off();
      resolve();
    });
  });
}

async function setVoters(voters: readonly number[]): Promise<void> {
  const change = () => running().node.changeConfiguration({ voters: voters.map(toReplicaId), learners: [] });
  while ((await change()).kind !== 'applied') await delay(POLL_MS);
}

async function stop(): Promise<void> {
  const { node, transport, storage } = running();
  await node.close();
  await transport.close();
  await storage.close();
}

serve<MemberCalls>({
  start,
  setVoters,
  state: () => {
    const { role, leader, applied: index } = running().node.status();
    return { role, leader, applied: index };
  },
  applied,
  commits: (options) => load(options, commit),
  reads: (options) => load(options, read),
  serveClients,
  firstCommit,
  giveUp: () => {
    isAsking = false;
  },
  traffic,
  stop,
});
