/**
 * A key-value store that three processes replicate, with HTTP for its clients:
 *
 *   node store.js 1 create     the first start of replica 1; the same for 2 and 3
 *   node store.js 1            every later start
 *
 * Certificates and data are in the current directory. Replicas use the ports 7001 to 7003, clients 8001 to 8003.
 */
import { X509Certificate } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http';
import { setTimeout } from 'node:timers/promises';
import {
  bootstrapState,
  type CommandEntry,
  EMPTY_STATE,
  LevelStorage,
  PeerTransport,
  RaftNode,
  type RaftStatus,
  type ReplicaId,
  type StateMachine,
  toReplicaId,
} from 'tsflannel-raft';

const REPLICAS = [1, 2, 3].map(toReplicaId);
/** The address of the replicas. On three machines, give each replica the address of its own machine. */
const HOST = process.env['STORE_HOST'] ?? '127.0.0.1';
const VALUE_BYTES_MAX = 64 << 10;
const DEADLINE_MS = 5_000;

/** The state that all replicas share. It changes only in `apply`, by commands that are in the log. */
class Store implements StateMachine<void> {
  #values = new Map<string, string>();

  get(key: string): string | undefined {
    return this.#values.get(key);
  }

  apply({ payload }: CommandEntry): void {
    const [key, value]: [string, string] = JSON.parse(Buffer.from(payload).toString());
    this.#values.set(key, value);
  }

  *snapshot(): Iterable<Uint8Array> {
    yield Buffer.from(JSON.stringify([...this.#values]));
  }

  restore(data: Uint8Array): void {
    this.#values = new Map(JSON.parse(Buffer.from(data).toString()));
  }
}

const [, , number, mode] = process.argv;
const self = REPLICAS.find((id) => String(id) === number);
if (self === undefined || (mode !== undefined && mode !== 'create')) {
  throw new Error('usage: store.js 1|2|3 [create]');
}

// Each replica is created once. Replica 1 begins the cluster as its only voter; the others are empty until they are added.
const identity = { cluster: 'store', replica: self };
const storage =
  mode === 'create'
    ? await LevelStorage.create(`data-${self}`, identity, self === 1 ? bootstrapState(self) : EMPTY_STATE)
    : await LevelStorage.open(`data-${self}`, identity);

// Each replica has a certificate, and knows those of the others.
const certificateOf = (id: ReplicaId): string => readFileSync(`${id}.crt`, 'utf8');
const transport = new PeerTransport({
  self,
  context: Buffer.from('store'),
  bind: { host: HOST, port: 7000 + self },
  tls: { key: readFileSync(`${self}.key`, 'utf8'), cert: certificateOf(self), ca: certificateOf(self) },
  endpointsOf: (id) => [{ host: HOST, port: 7000 + id }],
  authenticate: ({ fingerprint256 }, id) =>
    fingerprint256 === new X509Certificate(certificateOf(id)).fingerprint256,
});
const store = new Store();
const node = await RaftNode.start({
  id: self,
  storage,
  transport,
  stateMachine: store,
  // The replica has stopped permanently: end the process.
  onFatal: (error) => {
    throw error;
  },
});

node.onTransition(({ role, leader }) => {
  process.stderr.write(`replica ${self} is ${role}, the leader is ${leader ?? 'not known'}\n`);
  if (role === 'leader') void addReplicas();
});

/** Adds each other replica: as a learner, then as a voter once it has caught up. Retries any that is not running yet. */
async function addReplicas(): Promise<void> {
  const isIncomplete = ({ role, configuration }: RaftStatus): boolean =>
    role === 'leader' && configuration.voters.length < REPLICAS.length;
  while (isIncomplete(node.status())) {
    const { kind } = await node.changeConfiguration({ voters: REPLICAS, learners: [] });
    if (kind === 'applied') process.stderr.write('all replicas are voters\n');
    else await setTimeout(100);
  }
}

await transport.listen();
transport.setPeers(REPLICAS);

/** Tells the client where the leader is, because only the leader reads and writes. */
function redirect(request: IncomingMessage, response: ServerResponse, leader: ReplicaId | null): void {
  if (leader === null) response.writeHead(503, { 'Retry-After': 1 }).end('there is no leader; try again\n');
  else response.writeHead(307, { Location: `http://${HOST}:${8000 + leader}${request.url}` }).end();
}

async function read(request: IncomingMessage, response: ServerResponse, key: string): Promise<void> {
  const answer = await node.readIndex();
  if (answer.kind !== 'ready') return redirect(request, response, node.status().leader);
  const value = store.get(key);
  response.writeHead(value === undefined ? 404 : 200).end(value ?? 'no such key\n');
}

async function write(request: IncomingMessage, response: ServerResponse, key: string): Promise<void> {
  const chunks: Buffer[] = [];
  let bytes = 0;
  for await (const chunk of request) {
    bytes += chunk.length;
    if (bytes > VALUE_BYTES_MAX) return void response.writeHead(413).end('the value is too large\n');
    chunks.push(chunk);
  }
  const command = Buffer.from(JSON.stringify([key, Buffer.concat(chunks).toString()]));
  const outcome = await node.propose(command, { signal: AbortSignal.timeout(DEADLINE_MS) });
  switch (outcome.kind) {
    case 'applied':
      return void response.writeHead(204).end();
    case 'not-leader':
      return redirect(request, response, outcome.leader);
    case 'lost':
      return void response.writeHead(504).end('the outcome of the write is unknown; retry it\n');
    default:
      return void response.writeHead(503).end(`${outcome.kind}; try again later\n`);
  }
}

const server = createServer((request, response) => {
  const handle = request.method === 'PUT' ? write : read;
  handle(request, response, request.url ?? '').catch((error) => response.destroy(error));
});
server.listen(8000 + self, HOST);

// A clean shutdown is optional: an acknowledged write is on the disks of a majority, however the process ends.
process.once('SIGTERM', async () => {
  server.close();
  await node.close();
  await transport.close();
  await storage.close();
});
