/**
 * Runs many learners in one process, so that a cluster of hundreds fits on one machine. Each has its own address,
 * identity, transport, state machine and list exchange. They join and take a lease as hosts do, but have no disk and program no
 * kernel. fleet-lab.ts starts this file as `learners.js TOKEN VOTERS FIRST COUNT`. Whenever all learners know of the same
 * number of leases, the process prints that number. With `--hold-lease` they take their leases only at SIGUSR2.
 * With `--containers` each announces five containers. With `--seed FILE` they are members already (seed.ts), share one
 * state, and print `connected` once all know the leader. After the Nth SIGHUP the process prints `lists N`,
 * as soon as all its learners receive the list of every host with containers.
 */

import { once } from 'node:events';
import { EMPTY_STATE, type InitialState } from '../../raft/core/bootstrap.ts';
import { MemoryStorage } from '../../raft/storage/memory-storage.ts';
import { parseToken } from '../../src/cluster/admission/token.ts';
import { LeaseHolder } from '../../src/cluster/lease-holder.ts';
import { ListExchange } from '../../src/cluster/lists/list-exchange.ts';
import { RecoveryPlanWatch } from '../../src/cluster/recovery/recovery-plan-watch.ts';
import { Replica } from '../../src/cluster/replica/replica.ts';
import { EMPTY_LIST, loggedList } from '../../src/cluster/state/containers/host-list.ts';
import { ownLease } from '../../src/cluster/state/state.ts';
import { mapLimited } from '../../src/lib/async/map-limited.ts';
import { ipAdd, toIp } from '../../src/lib/net/ip.ts';
import { until } from '../support/eventually.ts';
import { MemoryConfirmationStore } from '../support/fakes/confirmation-store.ts';
import { loadSeed } from './seed.ts';
import { shareState } from './shared-state.ts';
import {
  announcement,
  containersIn,
  fail,
  JOIN_MS,
  join,
  type Learner,
  log,
  replicaOptions,
} from './simulated-host.ts';

/** With more hosts at once, the handshakes of one process time out. */
const AT_ONCE = 25;
const RENEW_MARGIN_MS = 60 * 60 * 1000;
const HAS_CONTAINERS = process.argv.includes('--containers');

/** For each number of leases, the number of replicas that know of exactly that many. */
const counts = new Map<number, number>();

function count(leases: number, change: number): number {
  const replicas = (counts.get(leases) ?? 0) + change;
  counts.set(leases, replicas);
  return replicas;
}

interface Running {
  readonly replica: Replica;
  readonly lists: ListExchange;
}

const running: Running[] = [];

/** Offers the host's list once it has a lease, and writes it to the log. */
async function announce(replica: Replica, lists: ListExchange): Promise<void> {
  const { nodeId } = replica.identity;
  const signal = AbortSignal.timeout(JOIN_MS);
  const lease = await replica.until(
    () => (replica.state ? ownLease(replica.state, nodeId) : undefined),
    signal,
  );
  if (lease === undefined) throw new Error(`replica ${replica.id} got no lease`);
  lists.publish({ ...EMPTY_LIST, containers: containersIn(lease) });
  const { result } = await replica.propose(announcement(lease), signal);
  if (result.kind === 'refused') throw new Error(result.refusal.text);
}

function haveAllLists(): boolean {
  return running.every(({ replica, lists }) => {
    const owners = [...(replica.state?.names.keys() ?? [])];
    const { nodeId } = replica.identity;
    if (HAS_CONTAINERS && !owners.includes(nodeId)) return false;
    return owners.every((owner) => owner === nodeId || lists.versionOf(owner) !== null);
  });
}

async function start(learner: Learner, stored: InitialState, all: number): Promise<Running> {
  const { identity, membership } = learner;
  const replica = await Replica.start(replicaOptions(learner, new MemoryStorage(stored)));
  new RecoveryPlanWatch(replica, membership, log);
  let known = 0;
  count(known, 1);
  const countLeases = (): void => {
    const leases = replica.state?.leases.size ?? 0;
    if (leases === known) return;
    count(known, -1);
    known = leases;
    if (count(known, 1) === all) process.stdout.write(`${leases}\n`);
  };
  replica.onChange(countLeases);
  countLeases();
  const { nodeId } = identity;
  const lists = new ListExchange({
    nodeId,
    confirmationStore: new MemoryConfirmationStore(),
    onChange: () => undefined,
    onError: (error) => fail('lists', String(error)),
  });
  lists.attach(replica);
  running.push({ replica, lists });
  return { replica, lists };
}

async function startSeeded(learner: Learner, stored: InitialState, all: number): Promise<void> {
  const { replica, lists } = await start(learner, stored, all);
  lists.publish(loggedList(replica.state, learner.identity.nodeId));
  const leader = await replica.until(() => replica.raft.leader ?? undefined, AbortSignal.timeout(JOIN_MS));
  if (leader === undefined) throw new Error(`replica ${replica.id} found no leader`);
}

async function startJoined(learner: Learner, all: number): Promise<void> {
  const { replica, lists } = await start(learner, EMPTY_STATE, all);
  if (HAS_CONTAINERS) void announce(replica, lists);
  else lists.publish(EMPTY_LIST);
  if (process.argv.includes('--hold-lease')) await once(process, 'SIGUSR2');
  new LeaseHolder({
    replica,
    nodeId: learner.identity.nodeId,
    describe: () => learner.self,
    previous: () => [],
    bridgesOn: () => [],
    renewMarginMs: RENEW_MARGIN_MS,
    log,
  });
}

let listReports = 0;
process.on('SIGHUP', async () => {
  await until('all lists', haveAllLists, JOIN_MS);
  process.stdout.write(`lists ${++listReports}\n`);
});

const [text = '', voters = '', first = '', howMany = ''] = process.argv.slice(2);
const token = parseToken(text);
if (token === undefined) throw new Error('usage: learners.js TOKEN VOTERS FIRST COUNT');
const all = Number(howMany);
const addresses = Array.from({ length: all }, (_, place) => ipAdd(toIp(first), place));
const contacts = voters.split(',').map(toIp);
if (process.argv.includes('--seed')) {
  shareState();
  const { learners, stored } = await loadSeed(
    process.argv[process.argv.indexOf('--seed') + 1] ?? '',
    addresses,
  );
  await mapLimited(learners, AT_ONCE, (learner) => startSeeded(learner, stored, all));
  process.stdout.write('connected\n');
} else {
  await Promise.all(addresses.map(async (address) => startJoined(await join(token, contacts, address), all)));
}
