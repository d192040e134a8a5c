/**
 * Adds simulated hosts to a cluster without a join for each, which is slow for hundreds. Their commands
 * are applied offline, and the result replaces the log of every voter. learners.ts starts the hosts from the same snapshot.
 */
import { createHash, createPrivateKey, randomUUID } from 'node:crypto';
import { readFile, writeFile } from 'node:fs/promises';
import { deserialize, serialize } from 'node:v8';
import { toLogIndex, toTerm } from '../../raft/core/types.ts';
import { type InitialState, replay, type Survivor, surveySurvivor } from '../../raft/index.ts';
import { openDatabase } from '../../src/agent/membership/replica-start.ts';
import { Credentials } from '../../src/cluster/certificates/credentials.ts';
import { createIdentity, loadIdentity } from '../../src/cluster/certificates/identity.ts';
import { loadCaKey, loadClusterFile, type Membership } from '../../src/cluster/cluster-file.ts';
import { acquireCommand } from '../../src/cluster/lease-holder.ts';
import type { CommandResult, Proposal } from '../../src/cluster/state/command.ts';
import { type ClusterState, encodeState } from '../../src/cluster/state/state.ts';
import { ClusterStateMachine, transition } from '../../src/cluster/state/state-machine.ts';
import type { Ip } from '../../src/lib/net/ip.ts';
import { announcement, describeHost, type Learner } from './simulated-host.ts';

export interface Seed {
  /** What the storage of every replica holds. */
  readonly stored: InitialState;
  readonly learners: readonly Learner[];
}

interface Voter {
  readonly dataDir: string;
  readonly membership: Membership;
  readonly credentials: Credentials;
}

/** Applies commands as a leader would, all at the cluster time of the first state. */
class OfflineLog {
  state: ClusterState;
  index: number;

  constructor(survivor: Survivor) {
    const machine = new ClusterStateMachine();
    replay(survivor, machine);
    if (machine.state === null) throw new Error('the voters have an empty log');
    this.state = machine.state;
    this.index = survivor.last.index;
  }

  apply(proposal: Proposal): CommandResult {
    this.index += 1;
    const { state, result } = transition(this.state, { ...proposal, time: this.state.time }, this.index);
    if (result.kind === 'refused') throw new Error(`${proposal.kind} was refused: ${result.refusal.text}`);
    // A cluster that has grown over time has long forgotten the responses to these requests.
    this.state = { ...(state ?? this.state), answers: [] };
    return result;
  }
}

/** Gives each address a member with a lease and containers. The agents of these data directories must be stopped. */
export async function seedVoters(dataDirs: readonly string[], addresses: readonly Ip[]): Promise<Seed> {
  const voters = await Promise.all(dataDirs.map(readVoter));
  const logs = await Promise.all(voters.map(readLog));
  const [newest] = logs.toSorted((a, b) => b.last.term - a.last.term || b.last.index - a.last.index);
  const [founder] = voters;
  if (newest === undefined || founder === undefined) throw new Error('a seed needs at least one voter');

  const log = new OfflineLog(newest);
  const learners = addresses.map((address) => admit(log, founder, address));

  const term = toTerm(Math.max(...logs.map((each) => each.term)) + 1);
  const index = toLogIndex(log.index);
  const learnerIds = learners.map(({ membership }) => membership.replicaId);
  const configuration = { ...newest.configuration, learners: learnerIds };
  const data = encodeState(log.state);
  const digest = createHash('sha256').update(data).digest();
  const stored: InitialState = {
    hardState: { term, vote: null, commit: index },
    snapshot: { meta: { last: { term, index }, configuration }, data, digest },
    entries: [],
  };
  for (const { dataDir, membership } of voters) {
    await using database = await openDatabase(dataDir, membership);
    await database.load();
    await database.write({ ...stored, truncateFrom: null, compactTo: index });
  }
  return { stored, learners };
}

/** A key object cannot be serialised, so the file has it as PEM. */
export async function saveSeed(path: string, { stored, learners }: Seed): Promise<void> {
  const exported = learners.map(({ identity: { privateKey, ...identity }, ...learner }) => ({
    learner,
    identity,
    pem: privateKey.export({ format: 'pem', type: 'pkcs8' }),
  }));
  await writeFile(path, serialize({ stored, exported }));
}

interface ExportedLearner {
  readonly learner: Omit<Learner, 'identity'>;
  readonly identity: Omit<Learner['identity'], 'privateKey'>;
  readonly pem: string;
}

/** Reads the hosts at these addresses from a file of `saveSeed`. */
export async function loadSeed(path: string, addresses: readonly Ip[]): Promise<Seed> {
  const file: { stored: InitialState; exported: ExportedLearner[] } = deserialize(await readFile(path));
  const learners = file.exported
    .filter(({ learner }) => addresses.includes(learner.address))
    .map(({ learner, identity, pem }) => ({
      ...learner,
      identity: { ...identity, privateKey: createPrivateKey(pem) },
    }));
  return { stored: file.stored, learners };
}

async function readVoter(dataDir: string): Promise<Voter> {
  const identity = await loadIdentity(dataDir);
  const membership = await loadClusterFile(dataDir);
  if (identity === null || membership?.state !== 'member') throw new Error(`${dataDir} is not a member's`);
  const caKey = await loadCaKey(dataDir, membership.epoch);
  return { dataDir, membership, credentials: new Credentials(identity, membership, caKey) };
}

async function readLog({ dataDir, membership }: Voter): Promise<Survivor> {
  await using database = await openDatabase(dataDir, membership);
  return surveySurvivor(await database.load(), { discardUncommitted: false });
}

function admit(log: OfflineLog, voter: Voter, address: Ip): Learner {
  const identity = createIdentity();
  const { nodeId } = identity;
  const self = describeHost(identity, address);
  const [tokenId] = log.state.tokens.keys();
  if (tokenId === undefined) throw new Error('the cluster has no join token');

  const publicKey = identity.publicKey.toString('base64');
  const profile = { ...self.profile, nodeId, publicKey, wantsVoter: null };
  log.apply({ kind: 'join', requestId: randomUUID(), tokenId, ...profile });
  const request = { requestId: randomUUID(), wanted: [] };
  const acquired = log.apply(acquireCommand({ nodeId, previous: () => [] }, self, request));
  if (acquired.kind !== 'acquired') throw new Error(`${address} got no lease, but ${acquired.kind}`);
  log.apply(announcement(acquired.lease));

  const member = log.state.members.get(nodeId);
  const certificates = member && voter.credentials.certify(member, log.state);
  if (!member || !certificates) throw new Error(`${voter.dataDir} cannot issue a certificate for ${address}`);
  const membership = { ...voter.membership, ...certificates, replicaId: member.replicaId, levels: [] };
  return { address, identity, self, membership };
}
