/** Random commands for property tests. There are few hosts, subnets and tokens, so that commands often collide. */
import * as fc from 'fast-check';
import { toReplicaId } from '../../../raft/core/types.ts';
import {
  type AcquireCommand,
  type Command,
  FEATURE_LEVEL_MIN,
  type Proposal,
} from '../../../src/cluster/state/command.ts';
import type { FlannelHost } from '../../../src/cluster/state/leases/flannel-host.ts';
import { type LeaseAttributes, leaseKey, toClusterTime } from '../../../src/cluster/state/leases/lease.ts';
import type { MemberProfile } from '../../../src/cluster/state/members/member.ts';
import type { ClusterState } from '../../../src/cluster/state/state.ts';
import { type NetworkConfig, subnetRange } from '../../../src/config/network-config.ts';
import { parseMappings } from '../../../src/config/ports.ts';
import { rangeHolds } from '../../../src/config/subnet-range.ts';
import { type Cidr, cidrBase, cidrOf, toCidr } from '../../../src/lib/net/cidr.ts';
import { type Family, ipAdd, ipBits, toIp } from '../../../src/lib/net/ip.ts';
import { macFromBytes } from '../../../src/lib/net/mac.ts';
import {
  attributes,
  bootstrapCommand,
  configOf,
  DAY_MS,
  dualAttributes,
  grant,
  node,
  profile,
} from './cluster-state.ts';

const IPV4_CONFIGS: readonly NetworkConfig[] = [
  configOf('{"Network":"10.5.0.0/26","SubnetLen":28}'),
  configOf('{"Network":"10.5.0.0/26","SubnetLen":29,"Backend":{"Type":"vxlan"}}'),
  configOf('{"Network":"10.5.0.0/25","SubnetLen":28,"SubnetMin":"10.5.0.0"}'),
  configOf('{"Network":"10.6.0.0/26","SubnetLen":28,"Backend":{"Type":"alloc"}}'),
];
const dual = (ipv6: string, ipv4: string): NetworkConfig => configOf(`{"EnableIPv6":true,${ipv6},${ipv4}}`);
/** IPv4 subnets are scarce in the first configuration, IPv6 subnets in the second. */
const DUAL_CONFIGS: readonly NetworkConfig[] = [
  dual('"IPv6Network":"fd05::/120","IPv6SubnetLen":124', '"Network":"10.5.0.0/26","SubnetLen":28'),
  dual('"IPv6Network":"fd05::/122","IPv6SubnetLen":124', '"Network":"10.5.0.0/24","SubnetLen":28'),
  dual('"IPv6Network":"fd05::/122","IPv6SubnetLen":125', '"Network":"10.5.0.0/26","SubnetLen":28'),
  configOf('{"EnableIPv4":false,"EnableIPv6":true,"IPv6Network":"fd05::/122","IPv6SubnetLen":124}'),
];

const host = fc.integer({ min: 1, max: 6 });
const nodeId = host.map(node);
const ipv4Subnet = fc.oneof(
  fc.integer({ min: 0, max: 7 }).map((n) => toCidr(`10.5.0.${16 * n}/28`)),
  fc.integer({ min: 0, max: 7 }).map((n) => toCidr(`10.5.0.${8 * n}/29`)),
  fc.constant(toCidr('10.6.0.16/28')),
);
const ipv6Subnet = fc.oneof(
  fc.integer({ min: 0, max: 7 }).map((n) => toCidr(`fd05::${(16 * n).toString(16)}/124`)),
  fc.integer({ min: 0, max: 7 }).map((n) => toCidr(`fd05::${(8 * n).toString(16)}/125`)),
);
const requestId = fc.integer({ min: 1, max: 200 }).map((n) => `request-${n}`);
/** A wanted subnet, which is mostly null. */
const mostlyNone = (subnet: fc.Arbitrary<Cidr>): fc.Arbitrary<Cidr | null> =>
  fc.oneof({ weight: 6, arbitrary: fc.constant(null) }, { weight: 1, arbitrary: subnet });
const tokenId = fc.constantFrom('t1', 't1', 't1', 't2', 't3');

/** A host's own profile, or sometimes one with the name, address or id of another host. */
const profileArb: fc.Arbitrary<MemberProfile> = fc
  .tuple(
    host,
    fc.option(host, { freq: 8 }),
    fc.integer({ min: 0, max: 3 }),
    fc.constantFrom(null, true, false),
  )
  .map(([n, other, field, wantsVoter]) => {
    const own = { ...profile(n), wantsVoter };
    if (other === null) return own;
    const { name, address, nodeId: id } = profile(other);
    return (
      [
        { ...own, name },
        { ...own, address },
        { ...own, nodeId: id },
        { ...own, port: 7 },
      ][field] ?? own
    );
  });

const oddAttributes: fc.Arbitrary<LeaseAttributes> = fc
  .tuple(host, fc.option(fc.uint8Array({ minLength: 6, maxLength: 6 })))
  .map(([n, bytes]) => ({
    ...attributes(n),
    publicIpv6: bytes === null ? null : toIp(`fc00::${n}`),
    backendData: bytes === null ? null : { VNI: n, VtepMAC: macFromBytes(bytes) },
  }));

const grantArb = fc
  .tuple(
    fc.constantFrom('t2', 't3'),
    fc.constantFrom('voter', 'learner'),
    fc.integer({ min: 1, max: 5 * DAY_MS }),
  )
  .map(([id, role, ttlMs]) => grant(id, { role, ttlMs, usesMax: ttlMs % 2 === 0 ? null : 1 }));

const label = fc.constantFrom('web', 'db', '_my-app_1');
const replica = fc.integer({ min: 1, max: 9 }).map(toReplicaId);
/** Texts in the form of PEM certificates, whose content the state machine does not read. */
const certificates = fc
  .array(fc.constantFrom('AAAA', 'BBBB'), { minLength: 1, maxLength: 3 })
  .map((all) =>
    all.map((body) => `-----BEGIN CERTIFICATE-----\n${body}\n-----END CERTIFICATE-----\n`).join(''),
  );

/** Configurations that a cluster can switch between, with subnets and lease attributes that suit them. */
interface World {
  readonly configs: readonly NetworkConfig[];
  readonly subnet: fc.Arbitrary<Cidr>;
  readonly wanted: fc.Arbitrary<Pick<AcquireCommand, 'wanted' | 'wantedIpv6'>>;
  readonly attributes: (n: number) => LeaseAttributes;
}

const IPV4_WORLD: World = {
  configs: IPV4_CONFIGS,
  subnet: ipv4Subnet,
  wanted: mostlyNone(ipv4Subnet).map((wanted) => ({ wanted })),
  attributes,
};

const DUAL_WORLD: World = {
  configs: DUAL_CONFIGS,
  subnet: fc.oneof(ipv4Subnet, ipv6Subnet),
  wanted: fc
    .tuple(mostlyNone(ipv4Subnet), mostlyNone(ipv6Subnet))
    .map(([wanted, wantedIpv6]) => ({ wanted, ...(wantedIpv6 && { wantedIpv6 }) })),
  attributes: dualAttributes,
};

/** A command without its time. Each kind has a weight that says how often it comes. */
function proposalOf(world: World): fc.Arbitrary<Proposal> {
  const { subnet } = world;
  const config = fc.constantFrom(...world.configs);
  const hostAttributes = fc.tuple(host, oddAttributes, fc.nat({ max: 7 })).map(([n, any, odd]) => ({
    nodeId: node(n),
    attributes: odd === 0 ? any : world.attributes(n),
  }));
  const acquire = fc
    .tuple(requestId, hostAttributes, world.wanted, fc.array(subnet, { maxLength: 3 }))
    .map(([id, who, wanted, previous]) => ({ requestId: id, ...who, ...wanted, previous }));
  const join = fc
    .tuple(requestId, tokenId, profileArb)
    .map(([id, token, who]) => ({ requestId: id, tokenId: token, ...who }));
  const setConfig = fc.record(
    { expectedRevision: fc.integer({ min: 1, max: 3 }), config, moveLeases: fc.boolean(), by: nodeId },
    { requiredKeys: ['expectedRevision', 'config', 'moveLeases'] },
  );
  const setNames = fc.tuple(host, subnet, fc.nat({ max: 3 }), label).map(([n, where, last, name]) => ({
    nodeId: node(n),
    containers: last === 0 ? [] : [{ names: [name], addresses: [ipAdd(cidrBase(where), last)] }],
    gone: [ipAdd(cidrBase(where), 1)],
  }));
  const memberUpdate = profileArb.map(({ publicKey: _key, wantsVoter: _role, ...fields }) => fields);
  const id = fc.constantFrom('00000000a1', '00000000b2');
  const range = fc.constantFrom('172.30.0.0/16', '172.30.1.0/24', '172.31.0.0/16').map(toCidr);
  const bootstrap = fc.record({ config }).map(bootstrapCommand);
  return fc.oneof(
    weighted(10, 'acquire', acquire),
    weighted(4, 'join', join),
    weighted(3, 'renew', fc.record({ nodeId, subnet })),
    weighted(2, 'release', fc.record({ nodeId, subnet })),
    weighted(2, 'reserve', fc.record({ nodeId, subnet })),
    weighted(1, 'unreserve', fc.record({ subnet })),
    weighted(3, 'mark-absent', fc.record({ subnets: fc.array(subnet, { maxLength: 10 }) })),
    weighted(1, 'set-config', setConfig),
    weighted(1, 'raise-level', fc.constant({ featureLevel: FEATURE_LEVEL_MIN })),
    weighted(1, 'set-ca', fc.record({ certificates, holders: fc.array(replica) })),
    weighted(2, 'set-names', setNames),
    weighted(
      1,
      'network-create',
      fc.record({ id, name: fc.constantFrom('shop', 'blog'), range, internal: fc.boolean() }),
    ),
    weighted(
      1,
      'assign-addresses',
      fc.record({ nodeId, services: fc.array(fc.record({ network: id, name: label })) }),
    ),
    weighted(
      1,
      'network-update',
      fc.record({ id, hostAccess: fc.oneof(fc.constant('all'), fc.array(nodeId)) }),
    ),
    weighted(1, 'change-labels', fc.record({ nodeId, groups: fc.constant([]), gone: fc.constant([]) })),
    weighted(
      1,
      'change-identities',
      fc.record({ nodeId, identities: fc.constant([]), gone: fc.constant([]) }),
    ),
    weighted(1, 'set-labels', fc.record({ nodeId, groups: fc.constant([]) })),
    weighted(1, 'release-address', fc.record({ network: id, name: label })),
    weighted(
      1,
      'port-add',
      fc.record({
        ports: fc.subarray(['80', '70-90', '2222:80']).map(parseMappings),
        on: fc.oneof(fc.constant('all'), fc.tuple(nodeId)),
        to: fc.tuple(nodeId),
      }),
    ),
    weighted(1, 'port-remove', fc.constant({ ports: [{ protocol: 'tcp', first: 80, last: 80 }] })),
    weighted(
      1,
      'set-publications',
      fc.record({ nodeId, publications: fc.constant([{ port: '80/tcp', state: 'ready' }]) }),
    ),
    weighted(1, 'network-remove', fc.record({ id })),
    weighted(1, 'network-confirm-removal', fc.record({ id, nodeId })),
    weighted(1, 'update-attributes', hostAttributes),
    weighted(1, 'member-update', memberUpdate),
    weighted(2, 'member-remove', fc.record({ nodeId, keepsLease: fc.boolean() })),
    weighted(1, 'ephemeral-expire', fc.record({ nodeId, replicaId: replica })),
    weighted(1, 'ephemeral-update', fc.record({ leaderTime: fc.nat(), hosts: fc.constant([]) })),
    weighted(1, 'member-drain', fc.record({ nodeId, drained: fc.boolean() })),
    weighted(1, 'member-role', fc.record({ nodeId, wantsVoter: fc.boolean() })),
    weighted(2, 'rejoin', fc.record({ requestId, nodeId, retired: replica })),
    weighted(1, 'token-create', fc.record({ token: grantArb })),
    weighted(1, 'token-revoke', fc.record({ tokenId: fc.constantFrom('t2', 't3') })),
    weighted(1, 'bootstrap', bootstrap),
  );
}

function weighted<K extends Proposal['kind'], F extends object>(
  weight: number,
  kind: K,
  fields: fc.Arbitrary<F>,
) {
  return { weight, arbitrary: fields.map((values) => ({ kind, ...values })) };
}

const pause = fc.oneof(
  fc.integer({ min: -DAY_MS, max: DAY_MS }),
  fc.constantFrom(0, 0, 0, 2 * DAY_MS, 7 * DAY_MS),
);

/** A command with a random time. */
export const command: fc.Arbitrary<Command> = fc
  .tuple(fc.oneof(proposalOf(IPV4_WORLD), proposalOf(DUAL_WORLD)), fc.nat({ max: 30 * DAY_MS }))
  .map(([one, ms]) => ({ ...one, time: toClusterTime(ms) }));

/** A command that may look at the state first, so that renewals and releases often meet a lease that is there. */
export type Step = (state: ClusterState) => Command;

/** A new cluster and the commands that are applied to it. */
export interface Run {
  readonly config: NetworkConfig;
  readonly flannelHosts: readonly FlannelHost[];
  readonly steps: readonly Step[];
}

/** A run in one world. Time sometimes goes back, as a faulty leader's stamps would. */
function runOf(world: World): fc.Arbitrary<Run> {
  const steps = fc
    .array(fc.tuple(proposalOf(world), pause, fc.nat({ max: 9 })), { maxLength: 60, size: 'max' })
    .map((all) => {
      let now = 0;
      return all.map(([one, ms, aim]): Step => {
        now = Math.max(0, now + ms);
        const time = toClusterTime(now);
        return (state) => ({ ...aimed(state, one, aim), time });
      });
    });
  return fc.constantFrom(...world.configs).chain((config) =>
    fc.record({
      config: fc.constant(config),
      flannelHosts: fc.oneof(fc.constant([]), flannelOf(config)),
      steps,
    }),
  );
}

/** Host 2, or hosts 2 and 3, as hosts of flannel on the first subnets of the network. */
function flannelOf(config: NetworkConfig): fc.Arbitrary<Run['flannelHosts']> {
  const subnet = (family: Family, n: number): Cidr | null => {
    const range = subnetRange(config, family);
    if (range === null) return null;
    const size = 1n << BigInt(ipBits(family) - range.length);
    const subnet = cidrOf(ipAdd(range.min, size * BigInt(n)), range.length);
    return rangeHolds(range, subnet) ? subnet : null;
  };
  return fc.integer({ min: 1, max: 2 }).map((count) =>
    [2, 3].slice(0, count).map((n) => {
      const { publicIp, publicIpv6 } = dualAttributes(n);
      return {
        subnet: subnet(4, n - 2),
        ipv6Subnet: subnet(6, n - 2),
        publicIp,
        publicIpv6,
        backendData: null,
        backendV6Data: null,
      };
    }),
  );
}

/** An arbitrary run in either an IPv4 or a dual stack network. */
export const run: fc.Arbitrary<Run> = fc.oneof(runOf(IPV4_WORLD), runOf(DUAL_WORLD));

/** Adapts a command so that it affects the lease number `aim`, if there is such a lease and `aim` is below 7. */
function aimed(state: ClusterState, one: Proposal, aim: number): Proposal {
  const lease = [...state.leases.values()][aim];
  if (lease === undefined || aim >= 7) return one;
  const held = leaseKey(lease);
  const { nodeId: owner } = lease;
  if (one.kind === 'renew' || one.kind === 'release') return { ...one, subnet: held, nodeId: owner };
  if (one.kind === 'set-config') return { ...one, expectedRevision: state.configRevision, moveLeases: true };
  if (one.kind === 'rejoin') {
    const retired = state.members.get(owner)?.replicaId;
    return retired === undefined ? one : { ...one, nodeId: owner, retired };
  }
  if (one.kind === 'mark-absent') return { ...one, subnets: [...one.subnets, held] };
  return one;
}
