/**
 * Ephemeral hosts under three voters, in simulated time. The leader's decisions, the voters' roll calls and the state
 * machine are real. Sessions, pings and Raft are simulated: a proposal is applied at once, or lost.
 */
import { onTestFinished, vi } from 'vitest';
import { type ReplicaId, toReplicaId, toTerm } from '../../raft/core/types.ts';
import type { Claim } from '../../src/cluster/absence/cluster-capacity.ts';
import { EphemeralHosts } from '../../src/cluster/absence/ephemeral-hosts.ts';
import { RollCall } from '../../src/cluster/absence/roll-call.ts';
import { SlotRecords } from '../../src/cluster/absence/slot-records.ts';
import { REPLACEMENT_PENDING, replacementFor } from '../../src/cluster/admission/replacement.ts';
import type { RpcAnswer, RpcRequest } from '../../src/cluster/rpc/rpc.ts';
import type { CommandResult, Proposal } from '../../src/cluster/state/command.ts';
import { leaseKey, toClusterTime } from '../../src/cluster/state/leases/lease.ts';
import type { Member } from '../../src/cluster/state/members/member.ts';
import { type ClusterState, memberByReplica } from '../../src/cluster/state/state.ts';
import { type Cidr, cidrBase } from '../../src/lib/net/cidr.ts';
import { recordingLog } from '../support/fakes/fake-agent.ts';
import {
  acquireCommand,
  attributes,
  cluster,
  configOf,
  DAY_MS,
  grant,
  joinCommand,
  node,
  profile,
  type Replica,
} from '../support/samples/cluster-state.ts';

export const VOTERS: readonly ReplicaId[] = [1, 2, 3].map(toReplicaId);
export const MINUTE_MS = 60_000;

export interface Machine {
  readonly number: number;
  readonly name: string;
  /** The number of the sample host whose address it has. */
  readonly place: number;
  readonly tokenId: 't1' | 'ephemeral';
  /** The voters that its packets reach; none for a deleted machine. */
  voters: readonly ReplicaId[];
  hasAgent: boolean;
  dropsPings: boolean;
  replicaId?: ReplicaId;
  subnet?: Cidr;
}

export class EphemeralWorld {
  /** The machines of the members other than voters. */
  readonly machines: Map<ReplicaId, Machine> = new Map();
  /** A voter that the other voters do not reach, although hosts may. */
  isolated: ReplicaId | null = null;
  losesProposal: () => boolean = () => false;
  slotRecords: SlotRecords = new SlotRecords();
  /** The last holder of each subnet, by its base address. */
  readonly #byBase = new Map<string, Machine>();
  #log: Replica;
  #leader: ReplicaId | null = toReplicaId(1);
  #term = 1;
  #nowMs = 0;
  #count = VOTERS.length;
  readonly #voters = new Map(VOTERS.map((id) => [id, this.#startVoter(id)]));

  /** The voters take three of the subnets. */
  constructor(subnets: number) {
    vi.useFakeTimers({ toFake: ['performance', 'setTimeout', 'clearTimeout'] });
    onTestFinished(() => void vi.useRealTimers());
    const config = configOf(JSON.stringify({ Network: '10.5.0.0/16', SubnetMax: `10.5.${subnets}.0` }));
    const ttlMs = 1_000 * DAY_MS;
    this.#log = cluster(VOTERS.length, { config, featureLevel: 11, token: grant('t1', { ttlMs }) });
    for (const voter of VOTERS) this.apply(acquireCommand(voter));
    this.apply({ kind: 'token-create', token: grant('ephemeral', { ttlMs, ephemeral: true }) });
  }

  get state(): ClusterState {
    return this.#log.state;
  }

  memberOf({ replicaId }: Machine): Member | undefined {
    return replicaId && memberByReplica(this.state, replicaId);
  }

  /** Every eighth leader starts from a snapshot. Null leaves the cluster without a leader. */
  elect(leader: ReplicaId | null): void {
    this.#leader = leader;
    this.#term += 1;
    if (this.#term % 8 === 0) this.#log = this.#log.fromSnapshot();
  }

  /** Lets time pass. The voters do their work before it and after each step. */
  async run(ms: number, stepMs: number = ms): Promise<void> {
    await this.#work();
    for (let passedMs = 0; passedMs < ms; passedMs += stepMs) {
      this.#nowMs += stepMs;
      vi.advanceTimersByTime(stepMs);
      await this.#work();
    }
  }

  machine(change: Partial<Machine> = {}): Machine {
    const number = ++this.#count;
    const running = { voters: VOTERS, hasAgent: true, dropsPings: false };
    return { number, name: `host-${number}`, place: number, tokenId: 'ephemeral', ...running, ...change };
  }

  /** Goes through the steps of `join`. Resolves with `joined`, or with the code of the refusal. */
  async join(machine: Machine): Promise<string> {
    const leader = this.#leader && this.#voters.get(this.#leader)?.hosts;
    if (!leader) return 'no-quorum';
    const { number, name, place, tokenId } = machine;
    const { address } = profile(place);
    const requestId = `request-${this.state.index}`;
    const join = joinCommand(number, { name, address, tokenId, requestId });
    const replacement = replacementFor(this.state, join, address);
    if (replacement && !(await leader.replace(replacement.predecessor, replacement.reason)))
      return REPLACEMENT_PENDING;
    const claim = (command: Claim): Promise<CommandResult> =>
      leader.withRoom(command, async (final) => {
        // Other claims may arrive before this one is committed.
        await Promise.resolve();
        return this.apply(final);
      });
    const joined = await claim(join);
    if (joined.kind !== 'joined') return codeOf(joined);
    const previous = machine.subnet ? [machine.subnet] : [];
    const acquired = await claim(
      acquireCommand(number, { requestId: `lease-${requestId}`, attributes: attributes(place), previous }),
    );
    if (acquired.kind !== 'acquired') {
      this.apply({ kind: 'member-remove', nodeId: join.nodeId, keepsLease: false });
      return codeOf(acquired);
    }
    const subnet = leaseKey(acquired.lease);
    const holder = [...this.machines.values()].find((other) => other.subnet === subnet);
    if (holder !== undefined) throw new Error(`${subnet} is leased to both ${holder.name} and ${name}`);
    machine.subnet = subnet;
    this.#byBase.set(cidrBase(subnet), machine);
    machine.replicaId = joined.member.replicaId;
    this.machines.set(machine.replicaId, machine);
    return 'joined';
  }

  /** Applies a command. Throws if it removes a host that a voter reaches. */
  apply(proposal: Proposal): CommandResult {
    const result = this.#log.apply({ ...proposal, time: toClusterTime(this.#nowMs) });
    this.slotRecords.observe(this.state);
    if (result.kind !== 'member-removed') return result;
    const { replicaId, name } = result.member;
    const machine = this.machines.get(replicaId);
    if (machine && machine.voters.length > 0 && (machine.hasAgent || !machine.dropsPings))
      throw new Error(`${name} was removed, although voters ${machine.voters} reach it`);
    this.machines.delete(replicaId);
    return result;
  }

  async #work(): Promise<void> {
    for (const { hosts } of this.#voters.values()) await hosts.check();
  }

  #isConnected(voter: ReplicaId, peer: ReplicaId): boolean {
    if (VOTERS.includes(peer)) return this.isolated !== voter && this.isolated !== peer;
    const machine = this.machines.get(peer);
    return machine?.hasAgent === true && machine.voters.includes(voter);
  }

  async #propose(proposal: Proposal): Promise<RpcAnswer> {
    if (this.losesProposal()) return { kind: 'uncertain' };
    return { kind: 'applied', result: this.apply(proposal), index: this.state.index };
  }

  #startVoter(id: ReplicaId): { readonly rollCall: RollCall; readonly hosts: EphemeralHosts } {
    const world = this;
    const configuration = { voters: VOTERS, outgoing: [], learners: [] };
    const replica = {
      id,
      identity: { nodeId: node(id) },
      get state() {
        return world.state;
      },
      get raft() {
        return {
          role: world.#leader === id ? 'leader' : 'follower',
          term: toTerm(world.#term),
          configuration,
        } as const;
      },
      get clusterTime() {
        return toClusterTime(world.#nowMs);
      },
      get slotRecords() {
        return world.slotRecords;
      },
      sessions: { onChange: () => () => undefined },
      onChange: () => undefined,
      leadership: { propose: (proposal: Proposal) => this.#propose(proposal) },
      reachesAgent: (peer: ReplicaId) => this.#isConnected(id, peer),
      ask: async (to: ReplicaId, request: RpcRequest): Promise<RpcAnswer | undefined> =>
        request.method === 'roll-call' ? this.#voters.get(to)?.rollCall.respond(request.replicas) : undefined,
    };
    const rollCall = new RollCall(replica, async ({ to }) => {
      const target = this.#byBase.get(to);
      return target?.voters.includes(id) && !target.dropsPings
        ? { kind: 'answered', rttMs: 1 }
        : { kind: 'silent' };
    });
    return { rollCall, hosts: new EphemeralHosts(Object.assign(replica, { rollCall }), recordingLog().log) };
  }
}

function codeOf(result: CommandResult): string {
  return result.kind === 'refused' ? result.refusal.code : result.kind;
}
