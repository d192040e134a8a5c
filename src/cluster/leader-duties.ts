/**
 * What the leader does for the whole cluster: the Raft configuration follows the member records, and leases whose
 * lifetime has ended are marked absent. Decides nothing itself (src/state/voters.ts and cluster-time.ts do) and may be
 * interrupted anywhere: the next leader sees the same state and goes on.
 */
import { PeerHealth } from '../../raft/index.ts';
import { untilAborted } from '../deadline.ts';
import { type Log, reportTo } from '../observe/log.ts';
import { expiredLeases } from '../state/cluster-time.ts';
import { leaseKey } from '../state/lease.ts';
import { desiredConfiguration } from '../state/voters.ts';
import { Worker } from '../worker.ts';
import type { Replica } from './replica.ts';

/** Polling interval, for changes that cause no event: a learner has caught up, or a lease has expired. */
const INTERVAL_MS = 1_000;

/** Starts the worker for the leader's duties. It runs on every member until closed, and acts only on the leader. */
export function attendToCluster(replica: Replica, log: Log): Worker {
  const health = new PeerHealth();
  const worker = new Worker({
    intervalMs: INTERVAL_MS,
    run: async (signal) => {
      // A leader without a majority gets its answer only when it steps down.
      if (replica.raft.role === 'leader') await untilAborted(attend(replica, health, log), signal);
    },
    onError: reportTo(
      log,
      'leader-duty-refused',
      'This host leads the cluster and failed at one of its duties.',
    ),
  });
  replica.onChange(() => worker.wake());
  return worker;
}

async function attend(replica: Replica, peerHealth: PeerHealth, log: Log): Promise<void> {
  const { state, raft, leadership } = replica;
  if (state === null) return;
  const target = desiredConfiguration({
    members: [...state.members.values()].filter(({ nodeId }) => !leadership.leaving.has(nodeId)),
    peers: state.peers,
    current: raft.configuration,
    health: peerHealth.observe(raft, performance.now()),
  });
  if (target !== null) {
    log.info('configuration-change', 'The voters or learners of the cluster change.', { ...target });
    // A leader that is to lose its vote hands over first; its successor then changes the configuration.
    if (target.voters.includes(replica.id)) await leadership.changeConfiguration(target);
    else await leadership.handOver(null);
  }
  const expired = expiredLeases(state.leases.values(), replica.clusterTime);
  if (expired.length > 0) await leadership.propose({ kind: 'mark-absent', subnets: expired.map(leaseKey) });
}
