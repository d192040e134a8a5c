/**
 * Finds the interface by which the other hosts reach this one, when the chosen interface is missing or does not lead to
 * them. Routes cannot tell: the default route also matches the addresses of a VPN that is down. A working session can, so
 * the connected members are asked at which address they see this host. Not used where an option selects the interface.
 */
import type { ReplicaId } from '../../../raft/index.ts';
import type { Replica } from '../../cluster/replica/replica.ts';
import { subnetsOf } from '../../cluster/state/leases/lease.ts';
import { memberByReplica, ownLease } from '../../cluster/state/state.ts';
import type { DataPlane } from '../../dataplane/data-plane.ts';
import type { InterfaceWatcher } from '../../dataplane/interface/interface-watcher.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { Worker } from '../../lib/async/worker.ts';
import { type Log, reportTo } from '../../lib/logging/log.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import { type Ip, parseIp } from '../../lib/net/ip.ts';

const INTERVAL_MS = 1_000;
const ASK_MS = 2_000;
/**
 * How long all paths to a connected member must be down before the interface is suspected. Longer than a peer takes
 * to start.
 */
const PATIENCE_MS = 5_000;
const ASKED_MAX = 5;

interface Parts {
  readonly replica: Replica;
  readonly watcher: InterfaceWatcher;
  readonly dataPlane: Pick<DataPlane, 'paths'>;
  readonly log: Log;
}

/** Starts the search for the interface. It queries no host while the interface exists and all paths work. */
export function startInterfaceRecovery({ replica, watcher, dataPlane, log }: Parts): Worker {
  let suspectSinceMs: number | null = null;
  const run = async (signal: AbortSignal): Promise<void> => {
    const connected = replica.peers().flatMap((peer) => (peer.connected ? [peer.replica] : []));
    const cutOff = withoutPath(replica, dataPlane, connected);
    suspectSinceMs = cutOff.length === 0 ? null : (suspectSinceMs ?? performance.now());
    const hasWaited = suspectSinceMs !== null && performance.now() - suspectSinceMs >= PATIENCE_MS;
    if (watcher.selection !== null && !hasWaited) return;
    suspectSinceMs = null;
    const observers = connected.filter((member) => replica.trust.counts('own-address', member));
    // Before an existing interface is given up, also ask untrusted members: a differing response prevents the change.
    const objectors = watcher.selection === null ? [] : [...cutOff, ...connected];
    const asked = [...new Set([...observers.slice(0, 1), ...objectors, ...observers])].slice(0, ASKED_MAX);
    const seen = await Promise.all(
      asked.map((member) => addressSeenBy({ replica, watcher }, member, signal)),
    );
    // Members that disagree reach this host by different interfaces, and a change would help some at the cost of others.
    const [address, ...others] = new Set(seen.filter((ip) => ip !== undefined));
    const isConfirmed = asked.some(
      (member, place) => observers.includes(member) && seen[place] !== undefined,
    );
    if (address !== undefined && others.length === 0 && isConfirmed) watcher.useAddress(address);
  };
  return new Worker({
    intervalMs: INTERVAL_MS,
    run,
    onError: reportTo(
      log,
      'interface-recovery-failed',
      'Cannot query the other hosts for the address of this host.',
    ),
  });
}

/** The members to whose subnets no path works. */
function withoutPath(
  replica: Replica,
  { paths }: Parts['dataPlane'],
  members: readonly ReplicaId[],
): readonly ReplicaId[] {
  const { state } = replica;
  if (state === null) return [];
  const isSuspect = (subnet: Cidr): boolean => {
    const path = paths.current.get(subnet);
    return path?.state === 'down' || path?.state === 'unproven';
  };
  return members.filter((id) => {
    const member = memberByReplica(state, id);
    const lease = member && ownLease(state, member.nodeId);
    return (
      lease !== undefined && subnetsOf(lease).every((subnet) => isSuspect(subnet) && paths.isCutOff(subnet))
    );
  });
}

/**
 * The address at which a member sees this host. Behind NAT no interface has that address, so the session's local address is
 * returned.
 */
async function addressSeenBy(
  { replica, watcher }: Pick<Parts, 'replica' | 'watcher'>,
  member: ReplicaId,
  signal: AbortSignal,
): Promise<Ip | undefined> {
  const request = { method: 'whereabouts', replicas: [replica.id] } as const;
  const response = await replica.ask(member, request, deadline(ASK_MS, signal));
  const seen = response?.kind === 'whereabouts' ? parseIp(response.known[0]?.endpoint.host ?? '') : undefined;
  if (seen === undefined || watcher.addresses.has(seen)) return seen;
  return parseIp(replica.sessions.with(member)?.localAddress ?? '');
}
