/**
 * `rejoin`: gives a host whose database is outdated a new replica id and an empty database, while no agent runs. The node id
 * and the lease stay. Only a user can ask for this, because an old clone that did so by itself would evict its original.
 *
 * Nothing changes here before the leader has agreed. The new replica id is stored before its database is created, so an agent
 * that starts after an interruption finds a damaged database, and replaces it.
 */

import { rm } from 'node:fs/promises';
import { EMPTY_STATE, type Endpoint, quarantine } from '../../../raft/index.ts';
import { LEARNER_TAKES_OVER } from '../../api/problems/recovery-advice.ts';
import { type RejoinParameters, rejoinCluster } from '../../cluster/admission/admission-request.ts';
import { type KnownMember, type Membership, saveCaKey, saveClusterFile } from '../../cluster/cluster-file.ts';
import { namedEndpoints, resolveEndpoints } from '../../cluster/peers/dns-names.ts';
import { toKnownMember } from '../../cluster/peers/known-members.ts';
import { knownEndpoints } from '../../cluster/peers/member-endpoints.ts';
import type { JoinAnswer } from '../../cluster/rpc/rpc.ts';
import { readLeaseCache, writeLeaseCache } from '../../cluster/state/leases/lease-cache.ts';
import { endpointOf } from '../../config/user-input.ts';
import { ownAddress } from '../../dataplane/interface/interface-selection.ts';
import { deadline } from '../../lib/deadline.ts';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import { FAMILIES } from '../../lib/net/ip.ts';
import { pause } from '../../lib/poll.ts';
import type { System } from '../../linux/system.ts';
import type { Rejoined, RejoinOptions } from '../control/local-api.ts';
import { requireOriginal } from './copy-marker.ts';
import { databasePath, dataFiles, loadLife } from './data-directory.ts';
import { discardBackups, keepDiscardedState, readOwnState } from './discarded-state.ts';
import { type HostResources, openHostResources } from './host-resources.ts';
import { requireMember, type StoredMember } from './life.ts';
import { createDatabase } from './replica-start.ts';

/** How many learners a former only voter asks for the leader. */
const LEARNERS_MAX = 8;
/** How long the leader may still have a session with this machine as it was before the rollback. */
const OLD_SESSION_MS = 20_000;
const RETRY_MS = 1_000;
const WITHOUT_LEADER =
  'Start the other voters and repeat this command, or name a member with "tsflannel rejoin ADDR". If they have no quorum ' +
  `without this host, run "tsflannel recover --force-new-cluster" on the host with the newest state. ${LEARNER_TAKES_OVER}`;

export async function rejoin(system: System, options: RejoinOptions): Promise<Rejoined> {
  const { dataDir } = options;
  requireMember(await loadLife(dataDir)); // before the lock creates a data directory
  await using resources = await openHostResources(system, options, {
    joins: null,
    peers: [],
    families: FAMILIES,
  });
  const member = requireMember(await loadLife(dataDir));
  await requireOriginal(dataDir, member.membership);
  const { kind: _, ...admitted } = await askLeader(resources, member, options.contacts.map(endpointOf));
  const backup = await keepDiscardedState(options, member);
  await discardBackups(dataDir, member);
  await outdateLeaseCache(dataDir);

  const { contacts } = member.membership;
  const membership: Membership = {
    state: 'member',
    ...admitted,
    ...(contacts && { contacts }),
    announced: true,
  };
  await saveClusterFile(dataDir, membership);
  await saveCaKey(dataDir, membership.epoch, null); // the new replica is a learner
  const database = databasePath(dataDir, membership.epoch);
  if (backup === null) await quarantine(database);
  else await rm(database, { recursive: true });
  const storage = await createDatabase(dataDir, membership, EMPTY_STATE);
  await storage.close();
  const node = { id: member.identity.nodeId, name: resources.options.name };
  return { clusterId: membership.clusterId, node, backup };
}

async function askLeader(
  { watcher, start }: HostResources,
  member: StoredMember,
  given: readonly Endpoint[],
): Promise<JoinAnswer> {
  const { identity, membership } = member;
  const signal = deadline(start.timeoutMs);
  const selection = watcher.require();
  const known = await membersToAsk(start.dataDir, member);
  const candidates = [
    ...(await resolveEndpoints(given, signal)),
    ...knownEndpoints(known, [selection.host.address, selection.host.address6]),
    ...(membership.rolledBack === undefined ? [] : [membership.rolledBack.endpoint]),
    ...(await resolveEndpoints([...(membership.contacts ?? []), ...namedEndpoints(known)], signal)),
  ];
  const contacts = [...new Map(candidates.map((one) => [`${one.host} ${one.port}`, one])).values()];
  if (contacts.length === 0)
    throw TsflannelError.of('no-quorum', EXIT.noQuorum, 'This host knows no other member.', WITHOUT_LEADER);
  const parameters: RejoinParameters = {
    contacts,
    identity,
    own: (family) => ownAddress(selection, family),
    membership: { ...membership, known },
    isManual: true,
  };
  const patience = deadline(OLD_SESSION_MS, signal);
  for (;;) {
    try {
      return await rejoinCluster(parameters, signal);
    } catch (error) {
      if (!(error instanceof TsflannelError)) throw error;
      if (error.refusal.code !== 'still-running') throw withAdvice(error);
      await pause(RETRY_MS, patience);
      if (patience.aborted) throw error;
    }
  }
}

/** The other voters. For an only voter, the learners: they may have been promoted in the time that its disk has lost. */
async function membersToAsk(dataDir: string, member: StoredMember): Promise<readonly KnownMember[]> {
  const self = member.identity.nodeId;
  const voters = member.membership.known.filter(({ nodeId }) => nodeId !== self);
  if (voters.length > 0) return voters;
  const state = (await readOwnState(dataDir, member))?.state;
  if (state === undefined) return [];
  const others = [...state.members.values()].filter(({ nodeId }) => nodeId !== self);
  return others.slice(0, LEARNERS_MAX).flatMap(({ replicaId }) => toKnownMember(replicaId, state) ?? []);
}

/** Replaces the advice that is meant for `join`. */
function withAdvice(error: TsflannelError): TsflannelError {
  const { refusal } = error;
  switch (refusal.code) {
    case 'no-quorum':
    case 'nobody-listens':
      return new TsflannelError({ ...refusal, fix: WITHOUT_LEADER });
    case 'wrong-cluster':
      return new TsflannelError({
        ...refusal,
        text: 'A contacted host is not in the cluster that this host knows: it was reinstalled, or the cluster was recovered.',
        fix: 'Name another member with "tsflannel rejoin ADDR". After a recovery, join with the command that "tsflannel token create" prints on a voter.',
      });
    default:
      return error;
  }
}

/** The cached leases serve until the log arrives. Their index is of the discarded history, and may be above the cluster's. */
async function outdateLeaseCache(dataDir: string): Promise<void> {
  const path = dataFiles(dataDir).leaseCache;
  const cache = await readLeaseCache(path);
  if (cache !== undefined)
    await writeLeaseCache(path, { ...cache, snapshot: { ...cache.snapshot, index: 0 } });
}
