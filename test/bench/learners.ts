/**
 * Runs many learners in one process, so that a cluster of hundreds fits on one machine. Each has its own address,
 * identity, transport, state machine and list exchange. They join and take a lease as hosts do, but have no disk and program no
 * kernel. fleet-lab.ts starts this file as `learners.js TOKEN VOTERS FIRST COUNT`. Whenever all learners know of the same
 * number of leases, the process prints that number. With `--hold-lease` they take their leases only at SIGUSR2. With
 * `--hold-start` they take their leases without reading the log, print `leased`, and start their replicas at SIGUSR2.
 * With `--containers` each announces five containers. After the Nth SIGHUP the process prints `lists N`, as soon as all its
 * learners receive the list of every host with containers.
 */

import { once } from 'node:events';
import { EMPTY_STATE } from '../../raft/core/bootstrap.ts';
import { MemoryStorage } from '../../raft/storage/memory-storage.ts';
import { parseToken } from '../../src/cluster/admission/token.ts';
import { LeaseHolder } from '../../src/cluster/lease-holder.ts';
import { ListExchange } from '../../src/cluster/lists/list-exchange.ts';
import { WayBackWatch } from '../../src/cluster/recovery/way-back-watch.ts';
import { Replica } from '../../src/cluster/replica/replica.ts';
import { EMPTY_LIST } from '../../src/cluster/state/containers/host-list.ts';
import { ownLease } from '../../src/cluster/state/state.ts';
import { mapLimited } from '../../src/lib/map-limited.ts';
import { ipAdd, toIp } from '../../src/lib/net/ip.ts';
import { until } from '../lab/eventually.ts';
import {
  announcement,
  containersIn,
  fail,
  JOIN_MS,
  join,
  type Learner,
  log,
  replicaOptions,
  takeLease,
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

/** The learners whose replicas run. */
const running: { readonly replica: Replica; readonly lists: ListExchange }[] = [];

/** Offers the host's list once it has a lease, and writes it to the log unless `takeLease` has. */
async function announce(replica: Replica, lists: ListExchange): Promise<void> {
  const { nodeId } = replica.identity;
  const signal = AbortSignal.timeout(JOIN_MS);
  const lease = await replica.until(
    () => (replica.state ? ownLease(replica.state, nodeId) : undefined),
    signal,
  );
  if (lease === undefined) throw new Error(`replica ${replica.id} got no lease`);
  lists.publish({ ...EMPTY_LIST, containers: containersIn(lease) });
  if (process.argv.includes('--hold-start')) return;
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

async function start(learner: Learner, all: number): Promise<Replica> {
  const { identity, membership, self } = learner;
  const replica = await Replica.start(replicaOptions(learner, new MemoryStorage(EMPTY_STATE)));
  new WayBackWatch(replica, membership, log);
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
  running.push({ replica, lists });
  if (HAS_CONTAINERS) void announce(replica, lists);
  else lists.publish(EMPTY_LIST);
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
