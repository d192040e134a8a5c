/**
 * Runs many learners in one process, so that a cluster of hundreds fits on one machine. Each has its own address,
 * identity, transport, state machine and list exchange. They join and take a lease as hosts do, but have no disk and program no
 * kernel. fleet-lab.ts starts this file as `learners.js TOKEN VOTERS FIRST COUNT`. Whenever all learners know of the same
 * number of leases, the process prints that number. With `--hold-lease` they take their leases only at SIGUSR2. With
 * `--hold-start` they take their leases without reading the log, print `leased`, and start their replicas at SIGUSR2.
 */

import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { EMPTY_STATE } from '../../raft/core/bootstrap.ts';
import { PeerTransport } from '../../raft/index.ts';
import { MemoryStorage } from '../../raft/storage/memory-storage.ts';
import { joinCluster } from '../../src/cluster/admission/admission-request.ts';
import { type JoinToken, parseToken } from '../../src/cluster/admission/token.ts';
import { Credentials } from '../../src/cluster/certificates/credentials.ts';
import { createIdentity, type Identity } from '../../src/cluster/certificates/identity.ts';
import type { Membership } from '../../src/cluster/cluster-file.ts';
import { acquireCommand, LeaseHolder, type SelfDescription } from '../../src/cluster/lease-holder.ts';
import { ListExchange } from '../../src/cluster/lists/list-exchange.ts';
import { EpochWatch } from '../../src/cluster/recovery/epoch-watch.ts';
import { Replica } from '../../src/cluster/replica/replica.ts';
import { encodeRpc, parseRpcAnswer } from '../../src/cluster/rpc/rpc.ts';
import { EMPTY_LIST } from '../../src/cluster/state/containers/host-list.ts';
import { DEFAULT_PORT } from '../../src/config/limits.ts';
import { vtepMac } from '../../src/dataplane/tunnels/vxlan.ts';
import type { Log } from '../../src/lib/log.ts';
import { mapLimited } from '../../src/lib/map-limited.ts';
import { type Ip, ipAdd, toIp } from '../../src/lib/net/ip.ts';
import { until } from '../lab/eventually.ts';

const JOIN_MS = 900_000;
/** With more hosts at once, the handshakes of one process time out. */
const AT_ONCE = 25;
const RENEW_MARGIN_MS = 60 * 60 * 1000;

const fail = (event: string, text: string): void => void process.stderr.write(`${event}: ${text}\n`);
const log: Log = { error: fail, warn: fail, info: () => undefined, debug: () => undefined };

/** For each number of leases, the number of replicas that know of exactly that many. */
const counts = new Map<number, number>();

function count(leases: number, change: number): number {
  const replicas = (counts.get(leases) ?? 0) + change;
  counts.set(leases, replicas);
  return replicas;
}

interface Learner {
  readonly address: Ip;
  readonly identity: Identity;
  readonly membership: Membership;
  readonly self: SelfDescription;
}

async function join(token: JoinToken, voters: readonly Ip[], address: Ip): Promise<Learner> {
  const identity = createIdentity();
  const name = `learner-${address}`;
  const { kind: _, ...joined } = await joinCluster(
    {
      token,
      contacts: voters.map((host) => ({ host, port: DEFAULT_PORT })),
      identity,
      requestId: randomUUID(),
      own: () => ({ local: address, announced: address }),
      accepts: () => null,
      name,
      port: DEFAULT_PORT,
      role: null,
    },
    AbortSignal.timeout(JOIN_MS),
  );
  const self: SelfDescription = {
    profile: { name, address, port: DEFAULT_PORT },
    attributes: {
      publicIp: address,
      publicIpv6: null,
      interfaceIp: address,
      linkMtu: 1500,
      backendType: 'host-gw',
      backendData: { VNI: 1, VtepMAC: vtepMac(identity.nodeId) },
    },
  };
  return { address, identity, self, membership: { ...joined, state: 'member', announced: true } };
}

/** Asks the voters in turn for a lease, over a transport without a replica. */
async function takeLease({ address, identity, membership, self }: Learner): Promise<void> {
  const { replicaId, clusterId, epoch, known } = membership;
  const credentials = new Credentials(identity, membership, null);
  await using transport = new PeerTransport({
    self: replicaId,
    context: Buffer.from(`${clusterId}/${epoch}`),
    bind: { host: address, port: DEFAULT_PORT },
    tls: credentials.tls,
    endpointsOf: (peer) => known.filter((voter) => voter.replicaId === peer).map(({ endpoint }) => endpoint),
    authenticate: (certificate, claimed) => credentials.isReplica(certificate, claimed, null),
  });
  await transport.listen();
  const host = { nodeId: identity.nodeId, previous: () => [] };
  const command = acquireCommand(host, self, { requestId: randomUUID(), wanted: [] });
  const isGranted = async (): Promise<boolean> => {
    for (const voter of known) {
      transport.setPeers([voter.replicaId]);
      const response = await transport.request(voter.replicaId, encodeRpc({ method: 'propose', command }));
      if (parseRpcAnswer(response)?.kind === 'applied') return true;
    }
    return false;
  };
  await until(`a lease for ${address}`, isGranted, JOIN_MS);
}

async function start({ address, identity, membership, self }: Learner, all: number): Promise<Replica> {
  const replica = await Replica.start({
    identity,
    membership,
    caKey: null,
    storage: new MemoryStorage(EMPTY_STATE),
    bind: { host: address, port: DEFAULT_PORT },
    address,
    founding: null,
    log,
    onFatal: (error) => {
      throw error;
    },
  });
  new EpochWatch(replica, membership, log);
  let known = 0;
  count(known, 1);
  replica.onChange(() => {
    const leases = replica.state?.leases.size ?? 0;
    if (leases === known) return;
    count(known, -1);
    known = leases;
    if (count(known, 1) === all) process.stdout.write(`${leases}\n`);
  });
  const { nodeId } = identity;
  const lists = new ListExchange({
    nodeId,
    onChange: () => undefined,
    onError: (error) => fail('lists', String(error)),
  });
  lists.attach(replica);
  lists.publish(EMPTY_LIST);
  if (process.argv.includes('--hold-lease')) await once(process, 'SIGUSR2');
  new LeaseHolder({
    replica,
    nodeId,
    describe: () => self,
    previous: () => [],
    bridgesOn: () => [],
    renewMarginMs: RENEW_MARGIN_MS,
    log,
  });
  return replica;
}

const [text = '', voters = '', first = '', howMany = ''] = process.argv.slice(2);
const token = parseToken(text);
if (token === undefined) throw new Error('usage: learners.js TOKEN VOTERS FIRST COUNT');
const all = Number(howMany);
const addresses = Array.from({ length: all }, (_, place) => ipAdd(toIp(first), place));
const contacts = voters.split(',').map(toIp);
if (process.argv.includes('--hold-start')) {
  const learners = await mapLimited(addresses, AT_ONCE, async (address) => {
    const learner = await join(token, contacts, address);
    await takeLease(learner);
    return learner;
  });
  const released = once(process, 'SIGUSR2');
  // A signal handler alone does not keep the process alive.
  const keepAlive = setInterval(() => undefined, JOIN_MS);
  process.stdout.write('leased\n');
  await released;
  clearInterval(keepAlive);
  await mapLimited(learners, AT_ONCE, async (learner) => {
    const replica = await start(learner, all);
    await replica.until(() => replica.state ?? undefined, AbortSignal.timeout(JOIN_MS));
  });
} else {
  await Promise.all(addresses.map(async (address) => start(await join(token, contacts, address), all)));
}
