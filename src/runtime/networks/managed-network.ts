/**
 * Plans the Docker network `tsflannel`: a bridge network in the host's subnet, for docker compose and for Docker
 * daemons that must not be restarted. Docker refuses networks that overlap, so either docker0 or this network has the
 * subnet. A network is removed only if it has tsflannel's label and no containers. Pure.
 */

import { commandWord } from '../../api/problems/definition.ts';
import { DOCKER_TERMS, type RuntimeTerms } from '../../api/problems/runtime-terms.ts';
import { EXIT, shortList, type UserError, userError } from '../../lib/errors.ts';
import { type Cidr, cidrBase, cidrFamily, cidrsOverlap } from '../../lib/net/cidr.ts';
import { ipAdd } from '../../lib/net/ip.ts';
import type { EngineNetwork } from '../engine/engine.ts';
import { DEFAULT_BRIDGE, NETWORK_DEVICE, NETWORK_NAME } from '../names.ts';
import type { NetworkRequest } from '../runtime.ts';
import { type BridgeSettings, bridgeOptions, hasSettings, isOpen } from './bridge-options.ts';
import { moveDocker0Steps } from './free-bip.ts';

export interface NetworkSpec {
  /** The subnets of the lease, one for each address family. */
  readonly subnets: readonly Cidr[];
  readonly mtu: number;
  /** Whether Docker masquerades packets to external networks. If not, the agent does. */
  readonly masquerade: boolean;
}

export type NetworkPlan =
  /** Create the network with `request`, after removing the old network whose id is `remove`, if any. */
  | {
      readonly kind: 'create';
      readonly remove: string | null;
      readonly request: NetworkRequest;
      readonly isOpen: boolean;
    }
  /** The network is as wanted. */
  | { readonly kind: 'keep'; readonly isOpen: boolean }
  /** docker0 has the host's subnet, so the network is not needed and cannot be created. */
  | { readonly kind: 'docker0' }
  | { readonly kind: 'refuse'; readonly refusal: UserError };

const LABEL = 'io.tsflannel.managed';
/** The first API version, 1.48 (Docker 28), with the gateway mode `nat-unprotected` and the drop rules that make it necessary. */
const UNPROTECTED_API_MINOR = 48;

/** Whether this is the network `tsflannel`, and not a foreign one of that name. */
export function isManagedNetwork({ name, labels }: EngineNetwork): boolean {
  return name === NETWORK_NAME && labels[LABEL] !== undefined;
}

/** Plans the change to our network. `networks` must list stopped containers too, which refer to a network by its id. */
export function planNetwork(
  networks: readonly EngineNetwork[],
  apiMinor: number,
  spec: NetworkSpec,
  runtime: RuntimeTerms = DOCKER_TERMS,
  usedRanges: readonly Cidr[] = networks.flatMap(({ subnets }) => subnets),
): NetworkPlan {
  const existing = networks.find(({ name }) => name === NETWORK_NAME);
  if (existing !== undefined && !isManagedNetwork(existing))
    return { kind: 'refuse', refusal: foreign(runtime) };
  const overlapping = networks.filter((network) => network !== existing && overlaps(network, spec));
  const [other] = overlapping;
  if (overlapping.some((network) => network.name === DEFAULT_BRIDGE && hasSubnet(network, spec)))
    return { kind: 'docker0' };
  if (other !== undefined) return { kind: 'refuse', refusal: overlap(other, spec, runtime, usedRanges) };
  const request = requestFor(spec, apiMinor);
  const creation = { request, isOpen: isOpen({ options: request.Options }) };
  if (existing === undefined) return { kind: 'create', remove: null, ...creation };
  if (hasSubnet(existing, spec) && hasSettings(existing, settingsOf(spec, apiMinor)))
    return { kind: 'keep', isOpen: isOpen(existing) };
  if (existing.containers.length > 0) return { kind: 'refuse', refusal: inUse(existing, spec, runtime) };
  return { kind: 'create', remove: existing.id, ...creation };
}

/** The body of the Docker API request that creates the network. */
function requestFor(spec: NetworkSpec, apiMinor: number): NetworkRequest {
  const families = spec.subnets.map(cidrFamily);
  return {
    Name: NETWORK_NAME,
    Driver: 'bridge',
    // Without this flag, Docker before 25 allows two networks with one name.
    CheckDuplicate: true,
    EnableIPv6: families.includes(6),
    EnableIPv4: families.includes(4),
    IPAM: {
      Driver: 'default',
      Config: spec.subnets.map((subnet) => ({ Subnet: subnet, Gateway: ipAdd(cidrBase(subnet), 1) })),
    },
    Options: bridgeOptions(settingsOf(spec, apiMinor)),
    Labels: { [LABEL]: 'true' },
  };
}

/**
 * The bridge settings for a spec. From Docker 28 on, the network is `open` (gateway mode `nat-unprotected`): Docker
 * passes other hosts' packets to unpublished ports, and tsflannel's rules keep external hosts out.
 */
function settingsOf({ mtu, masquerade, subnets }: NetworkSpec, apiMinor: number): BridgeSettings {
  const open = apiMinor >= UNPROTECTED_API_MINOR ? subnets.map(cidrFamily) : [];
  return { device: NETWORK_DEVICE, mtu, masquerade, open };
}

/**
 * Whether the network has exactly the subnets of the lease. A subnet of another family does not count, because engines
 * before 28 choose one themselves.
 */
function hasSubnet(network: EngineNetwork, spec: NetworkSpec): boolean {
  const families = spec.subnets.map(cidrFamily);
  const subnets = network.subnets.filter((subnet) => families.includes(cidrFamily(subnet)));
  return subnets.length === spec.subnets.length && spec.subnets.every((subnet) => subnets.includes(subnet));
}

function overlaps({ subnets }: EngineNetwork, spec: NetworkSpec): boolean {
  return subnets.some((subnet) => spec.subnets.some((wanted) => cidrsOverlap(subnet, wanted)));
}

function foreign(runtime: RuntimeTerms): UserError {
  return userError(
    'network-not-ours',
    EXIT.conflict,
    `A ${runtime.name} network named ${NETWORK_NAME} already exists and was not created by tsflannel.`,
    `Remove it with "${runtime.cli} network rm ${NETWORK_NAME}", or recreate it under another name.`,
  );
}

function overlap(
  { name, subnets }: EngineNetwork,
  spec: NetworkSpec,
  runtime: RuntimeTerms,
  usedRanges: readonly Cidr[],
): UserError {
  const isDefault = name === DEFAULT_BRIDGE;
  const which = isDefault ? 'default bridge docker0' : `network ${name}`;
  return userError(
    'subnet-in-docker',
    EXIT.conflict,
    `${runtime.name}'s ${which} (${subnets.join(', ')}) overlaps this host's subnet ` +
      `${spec.subnets.join(', ')}, and ${runtime.name} does not allow overlapping networks.`,
    isDefault
      ? `${runtime.name} remembers the subnet of docker0, so change it explicitly: remove --bip, ${moveDocker0Steps(usedRanges, runtime)}. Then run this command again.`
      : `Remove it with "${runtime.cli} network rm ${commandWord(name, 'NETWORK')}", then run this again.`,
  );
}

function inUse({ containers, subnets }: EngineNetwork, spec: NetworkSpec, runtime: RuntimeTerms): UserError {
  return userError(
    'network-in-use',
    EXIT.conflict,
    `The ${runtime.name} network ${NETWORK_NAME} (${subnets.join(', ')}) must be recreated for this host's subnet ` +
      `${spec.subnets.join(', ')}, but still has containers: ${shortList(containers, 5)}.`,
    `Remove them ("${runtime.cli} compose down"), run this command again, then recreate them.`,
  );
}
