/**
 * Runs many learners in one process, so that a cluster of hundreds fits on one machine. Each has its own address,
 * identity, transport, state machine and list exchange. They join and take a lease as hosts do, but have no disk and program no
 * kernel. fleet.ts starts this file as `learners.js TOKEN VOTERS FIRST COUNT`. Whenever all learners know of the same
 * number of leases, the process prints that number. With `--hold-lease` they take their leases only at SIGUSR2.
 */

import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { EMPTY_STATE } from '../../raft/core/bootstrap.ts';
import { MemoryStorage } from '../../raft/storage/memory-storage.ts';
import { joinCluster } from '../../src/cluster/admission/admission-request.ts';
import { type JoinToken, parseToken } from '../../src/cluster/admission/token.ts';
import { createIdentity } from '../../src/cluster/certificates/identity.ts';
import { LeaseHolder } from '../../src/cluster/lease-holder.ts';
import { ListExchange } from '../../src/cluster/lists/list-exchange.ts';
import { Replica } from '../../src/cluster/replica/replica.ts';
import { EMPTY_LIST } from '../../src/cluster/state/containers/host-list.ts';
import { DEFAULT_PORT } from '../../src/config/limits.ts';
import { vtepMac } from '../../src/dataplane/tunnels/vxlan.ts';
import type { Log } from '../../src/lib/log.ts';
import { type Ip, ipAdd, toIp } from '../../src/lib/net/ip.ts';

const JOIN_MS = 900_000;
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

async function startLearner(
  token: JoinToken,
  voters: readonly Ip[],
  address: Ip,
  all: number,
): Promise<void> {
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
  const replica = await Replica.start({
    identity,
    membership: { ...joined, state: 'member', announced: true },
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
    describe: () => ({
      profile: { name, address, port: DEFAULT_PORT },
      attributes: {
        publicIp: address,
        publicIpv6: null,
        interfaceIp: address,
        linkMtu: 1500,
        backendType: 'host-gw',
        backendData: { VNI: 1, VtepMAC: vtepMac(nodeId) },
      },
    }),
    previous: () => [],
    bridgesOn: () => [],
    renewMarginMs: RENEW_MARGIN_MS,
    log,
  });
}

const [text = '', voters = '', first = '', howMany = ''] = process.argv.slice(2);
const token = parseToken(text);
if (token === undefined) throw new Error('usage: learners.js TOKEN VOTERS FIRST COUNT');
const all = Number(howMany);
await Promise.all(
  Array.from({ length: all }, (_, place) =>
    startLearner(token, voters.split(',').map(toIp), ipAdd(toIp(first), place), all),
  ),
);
