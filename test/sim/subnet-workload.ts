/**
 * The product's state machine as a workload of the simulator. Commands are drawn at random for few hosts and subnets, so
 * that they conflict often. Cluster time is kept as in the product, and a LeaseLedger checks the leases.
 */
import type { CommandEntry, ReplicaId } from '../../raft/core/types.ts';
import type { StateMachine } from '../../raft/runtime/state-machine.ts';
import type { Random, SimulatedProcess, Workload } from '../../raft/sim/index.ts';
import type { CommandResult } from '../../src/cluster/state/command.ts';
import {
  type AcquireCommand,
  type Command,
  encodeCommand,
  FEATURE_LEVEL_MIN,
} from '../../src/cluster/state/command.ts';
import {
  type ClusterTime,
  clusterTimeAt,
  expiredLeases,
  leaseKey,
  observeStamp,
  type TimeAnchor,
  toClusterTime,
} from '../../src/cluster/state/leases/lease.ts';
import type { MemberProfile } from '../../src/cluster/state/members/member.ts';
import type { ClusterState } from '../../src/cluster/state/state.ts';
import { ClusterStateMachine } from '../../src/cluster/state/state-machine.ts';
import type { NetworkConfig } from '../../src/config/network-config.ts';
import { type Cidr, toCidr } from '../../src/lib/net/cidr.ts';
import { toIp } from '../../src/lib/net/ip.ts';
import {
  attributes,
  bootstrapCommand,
  configOf,
  DAY_MS,
  dualAttributes,
  grant,
  profile,
} from '../support/samples/cluster-state.ts';
import { LeaseLedger } from './lease-ledger.ts';

/** Nearly six days of lease time in a second: leases expire, and absent ones are given to others. */
const TIME_SCALE = 500_000;
/** The fastest clock of a simulated process. */
const CLOCK_RATE_MAX = 1.02;

const HOSTS = Array.from({ length: 8 }, (_, n) => profile(n + 1));
const IPV4_SUBNETS = [
  ...Array.from({ length: 8 }, (_, n) => toCidr(`10.5.0.${16 * n}/28`)),
  ...Array.from({ length: 8 }, (_, n) => toCidr(`10.5.0.${8 * n}/29`)),
];
const IPV6_SUBNETS = [
  ...Array.from({ length: 8 }, (_, n) => toCidr(`fd05::${(16 * n).toString(16)}/124`)),
  ...Array.from({ length: 8 }, (_, n) => toCidr(`fd05::${(8 * n).toString(16)}/125`)),
];
const dual = (networks: string): NetworkConfig => configOf(`{"EnableIPv6":true,${networks}}`);

/** An IPv4 and a dual-stack cluster, each with the configurations that it switches between. The first has too few subnets. */
const WORLDS = [
  {
    configs: [
      configOf('{"Network":"10.5.0.0/26","SubnetLen":28}'),
      configOf('{"Network":"10.5.0.0/25","SubnetLen":28,"SubnetMin":"10.5.0.0"}'),
      configOf('{"Network":"10.5.0.0/26","SubnetLen":29,"Backend":{"Type":"vxlan"}}'),
    ],
    subnets: IPV4_SUBNETS,
    attributes,
  },
  {
    configs: [
      dual('"Network":"10.5.0.0/26","SubnetLen":28,"IPv6Network":"fd05::/121","IPv6SubnetLen":124'),
      dual('"Network":"10.5.0.0/25","SubnetLen":28,"IPv6Network":"fd05::/122","IPv6SubnetLen":124'),
      dual('"Network":"10.5.0.0/26","SubnetLen":28,"IPv6Network":"fd05::/122","IPv6SubnetLen":125'),
      dual('"EnableIPv4":false,"IPv6Network":"fd05::/122","IPv6SubnetLen":124'),
    ],
    subnets: [...IPV4_SUBNETS, ...IPV6_SUBNETS],
    attributes: dualAttributes,
  },
] as const;

/** The state machine of one simulated replica. It also keeps cluster time, as the agent does. */
export class SimulatedSubnet implements StateMachine<CommandResult> {
  readonly #inner: ClusterStateMachine;
  readonly #process: SimulatedProcess;
  readonly #ledger: LeaseLedger;
  #anchor: TimeAnchor;

  constructor(inner: ClusterStateMachine, process: SimulatedProcess, ledger: LeaseLedger) {
    this.#inner = inner;
    this.#process = process;
    this.#ledger = ledger;
    this.#anchor = { time: toClusterTime(0), monotonicMs: this.#monotonicMs };
  }

  get state(): ClusterState | null {
    return this.#inner.state;
  }

  get clusterTime(): ClusterTime {
    return clusterTimeAt(this.#anchor, this.#monotonicMs);
  }

  apply(entry: CommandEntry): CommandResult {
    const before = this.#inner.state;
    const result = this.#inner.apply(entry);
    const after = this.#inner.state;
    this.#observe();
    const timeMax = this.#process.simulatedMs() * CLOCK_RATE_MAX * TIME_SCALE + TIME_SCALE;
    this.#ledger.applied({ entry, before, after, timeMax });
    return result;
  }

  snapshot(): Iterable<Uint8Array> {
    return this.#inner.snapshot();
  }

  restore(data: Uint8Array): void {
    this.#inner.restore(data);
    this.#observe();
  }

  get #monotonicMs(): number {
    return this.#process.monotonicMs() * TIME_SCALE;
  }

  #observe(): void {
    const { state } = this.#inner;
    if (state !== null) this.#anchor = observeStamp(this.#anchor, state.time, this.#monotonicMs);
  }
}

/** Creates the workload of one run. Tests of the ledger pass a `make` that returns faulty state machines. */
export function subnetWorkload(make: () => ClusterStateMachine = () => new ClusterStateMachine()): Workload {
  const ledger = new LeaseLedger();
  return {
    machine: (process) => new SimulatedSubnet(make(), process, ledger),
    command: (random, count, machine) => {
      if (!(machine instanceof SimulatedSubnet)) throw new TypeError('the machine of another workload');
      return encodeCommand(draw(random, count, machine));
    },
  };
}

const KINDS = [
  ...Array<'acquire'>(8).fill('acquire'),
  ...Array<'renew'>(6).fill('renew'),
  ...Array<'join'>(4).fill('join'),
  ...Array<'release'>(2).fill('release'),
  ...Array<'mark-absent'>(3).fill('mark-absent'),
  'reserve',
  'reserve',
  'unreserve',
  'unreserve',
  'update-attributes',
  'member-update',
  'member-role',
  'rejoin',
  'member-remove',
  'token-create',
  'token-revoke',
  'set-config',
  'set-config',
  'raise-level',
] as const;

/** Draws a command for a random host, stamped with the leader's cluster time. */
function draw(random: Random, count: number, machine: SimulatedSubnet): Command {
  const { state } = machine;
  const time = machine.clusterTime;
  if (state === null) {
    const { configs } = pick(random, WORLDS);
    const token = grant('t1', { ttlMs: 300 * DAY_MS });
    return bootstrapCommand({ time, token, config: configs[0] });
  }
  const world = WORLDS[state.config.EnableIPv6 ? 1 : 0];
  const number = random.integer(1, HOSTS.length);
  const host = { profile: profile(number), attributes: world.attributes(number) };
  const { nodeId } = host.profile;
  // One request in ten repeats a recent id, as after a lost answer.
  const requestId = `request-${random.chance(0.9) ? count : random.integer(Math.max(0, count - 9), count)}`;
  const held = [...state.leases.values()].find((lease) => lease.nodeId === nodeId);
  const subnet = held !== undefined && random.chance(0.8) ? leaseKey(held) : pick(random, world.subnets);
  const kind = pick(random, KINDS);
  switch (kind) {
    case 'acquire':
      return {
        kind,
        time,
        requestId,
        nodeId,
        attributes: host.attributes,
        ...drawWanted(random, world.subnets),
        previous: random.sample(world.subnets, random.integer(0, 2)),
      };
    case 'renew':
    case 'release':
    case 'reserve':
      return { kind, time, nodeId, subnet };
    case 'unreserve':
      return { kind, time, subnet: pick(random, [...state.reservations.keys(), subnet]) };
    case 'mark-absent':
      return { kind, time, subnets: expiredLeases(state.leases.values(), time).map(leaseKey) };
    case 'update-attributes': {
      const n = random.integer(1, 9);
      const { publicIpv6 } = host.attributes;
      const elsewhere = {
        publicIp: toIp(`198.51.100.${n}`),
        publicIpv6: publicIpv6 && toIp(`2001:db8:1::${n}`),
      };
      return { kind, time, nodeId, attributes: { ...host.attributes, ...elsewhere } };
    }
    case 'set-config':
      return {
        kind,
        time,
        expectedRevision: state.configRevision,
        config: pick(random, world.configs),
        moveLeases: random.chance(0.5),
        by: nodeId,
      };
    case 'raise-level':
      return { kind, time, featureLevel: FEATURE_LEVEL_MIN };
    default:
      return drawMembers(random, kind, time, {
        requestId,
        profile: host.profile,
        replica: state.members.get(nodeId)?.replicaId ?? state.nextReplicaId,
      });
  }
}

/** One acquire in ten asks for a specific subnet. */
function drawWanted(random: Random, subnets: readonly Cidr[]): Pick<AcquireCommand, 'wanted' | 'wantedIpv6'> {
  const subnet = random.chance(0.1) ? pick(random, subnets) : null;
  const isIpv6 = subnet?.includes(':') === true;
  return isIpv6 ? { wanted: null, wantedIpv6: subnet } : { wanted: subnet };
}

function drawMembers(
  random: Random,
  kind:
    | 'join'
    | 'rejoin'
    | 'member-update'
    | 'member-role'
    | 'member-remove'
    | 'token-create'
    | 'token-revoke',
  time: ClusterTime,
  host: {
    readonly requestId: string;
    readonly profile: MemberProfile;
    /** The host's replica id, or an unused one if the host is no member. */
    readonly replica: ReplicaId;
  },
): Command {
  const { requestId, replica: retired } = host;
  const { nodeId, name, address } = host.profile;
  const tokenId = pick(random, kind === 'token-revoke' ? ['t2', 't3'] : ['t1', 't1', 't1', 't2', 't3']);
  switch (kind) {
    case 'join':
      return { kind, time, requestId, tokenId, ...host.profile };
    case 'rejoin':
      return { kind, time, requestId, nodeId, retired };
    case 'member-role':
      return { kind, time, nodeId, wantsVoter: random.chance(0.5) };
    case 'member-update':
      return { kind, time, nodeId, name, address, port: random.integer(1, 9) };
    case 'member-remove':
      return { kind, time, nodeId, keepsLease: random.chance(0.5) };
    case 'token-create':
      return {
        kind,
        time,
        token: grant(pick(random, ['t2', 't3', `t-${requestId}`]), { ttlMs: random.integer(1, 5) * DAY_MS }),
      };
    case 'token-revoke':
      return { kind, time, tokenId };
  }
}

function pick<T>(random: Random, items: readonly T[]): T {
  const item = random.pick(items);
  if (item === undefined) throw new RangeError('nothing to pick from');
  return item;
}
