/** How a host that shares its process with many others joins, takes a lease and announces containers. */
import { randomUUID } from 'node:crypto';
import { PeerTransport } from '../../raft/index.ts';
import type { MemoryStorage } from '../../raft/storage/memory-storage.ts';
import { joinCluster } from '../../src/cluster/admission/admission-request.ts';
import type { JoinToken } from '../../src/cluster/admission/token.ts';
import { Credentials } from '../../src/cluster/certificates/credentials.ts';
import { createIdentity, type Identity } from '../../src/cluster/certificates/identity.ts';
import type { Membership } from '../../src/cluster/cluster-file.ts';
import { acquireCommand, type SelfDescription } from '../../src/cluster/lease-holder.ts';
import type { ReplicaOptions } from '../../src/cluster/replica/replica.ts';
import { encodeRpc, parseRpcAnswer } from '../../src/cluster/rpc/rpc.ts';
import type { Proposal } from '../../src/cluster/state/command.ts';
import type { NamedContainer } from '../../src/cluster/state/containers/names.ts';
import { type Lease, leaseKey } from '../../src/cluster/state/leases/lease.ts';
import { vtepMac } from '../../src/cluster/state/leases/vtep-mac.ts';
import { DEFAULT_PORT } from '../../src/config/limits.ts';
import type { Log } from '../../src/lib/logging/log.ts';
import { cidrBase } from '../../src/lib/net/cidr.ts';
import { type Ip, ipAdd } from '../../src/lib/net/ip.ts';
import { eventually } from '../support/eventually.ts';

export const JOIN_MS = 900_000;
const CONTAINERS = 5;

export const fail = (event: string, text: string): void => void process.stderr.write(`${event}: ${text}\n`);
export const log: Log = { error: fail, warn: fail, info: () => undefined, debug: () => undefined };

export interface Learner {
  readonly address: Ip;
  readonly identity: Identity;
  readonly membership: Membership;
  readonly self: SelfDescription;
}

export function containersIn(lease: Lease): readonly NamedContainer[] {
  return Array.from({ length: CONTAINERS }, (_, place) => ({
    names: [`app-${lease.nodeId.slice(0, 8)}-${place}`],
    addresses: [ipAdd(cidrBase(leaseKey(lease)), place + 2)],
    project: null,
  }));
}

export function announcement(lease: Lease): Proposal {
  return { kind: 'set-names', nodeId: lease.nodeId, containers: containersIn(lease), gone: [] };
}

export function describeHost({ nodeId }: Identity, address: Ip): SelfDescription {
  return {
    profile: { name: `learner-${address}`, address, port: DEFAULT_PORT },
    attributes: {
      publicIp: address,
      publicIpv6: null,
      interfaceIp: address,
      linkMtu: 1500,
      backendType: 'host-gw',
      backendData: { VNI: 1, VtepMAC: vtepMac(nodeId) },
    },
  };
}

export async function join(token: JoinToken, voters: readonly Ip[], address: Ip): Promise<Learner> {
  const identity = createIdentity();
  const self = describeHost(identity, address);
  const { kind: _, ...joined } = await joinCluster(
    {
      token,
      contacts: voters.map((host) => ({ host, port: DEFAULT_PORT })),
      identity,
      requestId: randomUUID(),
      own: () => ({ local: address, announced: address }),
      accepts: () => null,
      name: self.profile.name,
      port: DEFAULT_PORT,
      role: null,
    },
    AbortSignal.timeout(JOIN_MS),
  );
  return { address, identity, self, membership: { ...joined, state: 'member', announced: true } };
}

/** Takes a lease and announces its containers, over a transport without a replica. */
export async function takeLease({ address, identity, membership, self }: Learner): Promise<Lease> {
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
  let voters = known;
  const propose = async (command: Proposal) => {
    for (const voter of voters) {
      transport.setPeers([voter.replicaId]);
      const response = await transport.request(voter.replicaId, encodeRpc({ method: 'propose', command }));
      const parsed = parseRpcAnswer(response);
      if (parsed?.kind !== 'applied' || parsed.result.kind === 'refused') continue;
      // The next proposal uses this session with the leader.
      voters = [voter, ...known.filter((other) => other !== voter)];
      return parsed.result;
    }
    return undefined;
  };
  const acquire = acquireCommand(host, self, { requestId: randomUUID(), wanted: [] });
  const result = await eventually(`a lease for ${address}`, () => propose(acquire), JOIN_MS);
  if (result.kind !== 'acquired') throw new Error(`${address} got no lease, but ${result.kind}`);
  await eventually(`the containers of ${address}`, () => propose(announcement(result.lease)), JOIN_MS);
  return result.lease;
}

export function replicaOptions(
  { address, identity, membership }: Learner,
  storage: MemoryStorage,
): ReplicaOptions {
  return {
    identity,
    membership,
    caKey: null,
    storage,
    bind: { host: address, port: DEFAULT_PORT },
    address,
    founding: null,
    log,
    onFatal: (error) => {
      throw error;
    },
  };
}
