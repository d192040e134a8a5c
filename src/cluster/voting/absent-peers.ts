/** Finds the addresses in `init --peers` whose absence leaves the cluster with fewer than three voters. Pure. */
import type { ReplicaId } from '../../../raft/index.ts';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { ClusterState } from '../state/state.ts';

/** The fewest voters that survive a failure. */
const VOTERS = 3;

export function absentPeers(state: ClusterState, voters: readonly ReplicaId[]): Problem | null {
  // Report only a cluster with one voter. A cluster with two voters once had three, so its peers did join.
  if (voters.length !== 1) return null;
  const members = [...state.members.values()];
  const learners = members.filter(({ replicaId }) => !voters.includes(replicaId));
  const chosen = voters.length + learners.filter(({ wantsVoter }) => wantsVoter === true).length;
  if (chosen >= Math.min(VOTERS, state.peers.length)) return null;
  // Leases show presence too: after a recovery, the other hosts have a lease but no member record yet.
  const leased = [...state.leases.values()].flatMap(({ attributes }) => [
    attributes.publicIp,
    attributes.publicIpv6,
  ]);
  const present = new Set([...members.map(({ address }) => address), ...leased]);
  const addresses = state.peers.filter((address) => !present.has(address));
  if (addresses.length === 0) return null;
  const eligible = learners.filter(({ wantsVoter, behindNat }) => wantsVoter === null && !behindNat);
  const promote = eligible.slice(0, VOTERS - chosen).map(({ name }) => name);
  const voter = members.find(({ replicaId }) => voters.includes(replicaId))?.name ?? 'the voter';
  return problem('peer-not-joined', {
    addresses,
    voter,
    promote,
    hostsNeeded: VOTERS - chosen - promote.length,
  });
}
