/**
 * The commands of the log, their results, and the JSON of both. Only a command can change the replicated state.
 * Decoding is strict: an unknown kind, version or field stops the replica, because a replica that skipped a command
 * would end up with a different state than the others.
 */

import {
  COMMAND_BYTES_MAX,
  FLANNEL_HOSTS_MAX,
  LEASES_MAX,
  MEMBERS_MAX,
  PEERS_MAX,
  PREVIOUS_SUBNETS_MAX,
} from '../../config/limits.ts';
import { networkConfig } from '../../config/network-config.ts';
import { hasRestrictions, restrictionLevel } from '../../config/restrictions.ts';
import { levelFor } from '../../config/setting-levels.ts';
import { EXIT } from '../../lib/errors.ts';
import {
  boolean,
  canonicalJson,
  cidr,
  DecodeError,
  integer,
  ip,
  list,
  nullable,
  object,
  oneOf,
  optional,
  parseJsonBytes,
  record,
  text,
  type Variant,
} from '../../lib/text/strict-json.ts';
import { IDENTITY_CHANGES } from './containers/identities.ts';
import { LABEL_CHANGES } from './containers/label-changes.ts';
import { levelOfNames, NAMES_DIFFERENCE } from './containers/names.ts';
import { labelGroups } from './containers/shared-labels.ts';
import { flannelHost } from './leases/flannel-host.ts';
import {
  type ClusterTime,
  clusterTime,
  type LeaseAttributes,
  lease,
  leaseAttributes,
} from './leases/lease.ts';
import { CA_RECORD } from './members/ca.ts';
import {
  ephemeralRecord,
  LOCATION,
  type Location,
  member,
  memberProfile,
  PROFILE,
  replicaId,
} from './members/member.ts';
import { nodeId } from './members/node-id.ts';
import { type TokenGrant, token, tokenGrant, tokenId } from './members/token.ts';
import {
  hasOptions,
  NETWORK_OPTIONS,
  NETWORK_SPEC,
  namedNetwork,
  networkId,
} from './networks/named-network.ts';
import { SERVICE_ID, serviceIds } from './networks/service-addresses.ts';
import { PORT_HOSTS, portMappings, portRanges, publications } from './ports/forwarded-ports.ts';

/**
 * The highest feature level that this program knows. The level of a cluster is the highest command version that all its
 * members can read. The cluster's level changes only by the command `raise-level`, so that hosts can be upgraded one by
 * one.
 */
export const FEATURE_LEVEL = 11;
/** The level that every supported release knows. A new cluster starts there, and the leader raises an older one to it. */
export const BASE_LEVEL = 11;
/** The lowest feature level in stored data. */
export const FEATURE_LEVEL_MIN = 5;

export const featureLevel = integer(FEATURE_LEVEL_MIN, FEATURE_LEVEL);
/** The id by which the state machine recognises a request that is repeated because its answer was lost. */
export const requestId = text(/^[A-Za-z0-9_-]{8,64}$/);
export const clusterId = text(/^[A-Za-z0-9_-]{1,64}$/);
export const epoch = integer(1);
export const revision = integer(1);

/** The fields of each kind of command, apart from `version`, `kind` and `time`. */
const COMMANDS = {
  /** Creates the cluster, as the first command of its log. The host that runs `init` becomes replica 1. */
  bootstrap: {
    clusterId,
    epoch,
    config: networkConfig,
    /** The addresses named by `--peers`. */
    peers: list(ip, PEERS_MAX),
    member: memberProfile,
    token: tokenGrant,
    featureLevel,
    /** The hosts imported from flannel with `--import-flannel`, which keep their subnets. */
    flannelHosts: list(flannelHost, FLANNEL_HOSTS_MAX),
    /** The certificate of the first CA; PEM. */
    caCertificates: CA_RECORD.certificates,
  },
  /** Admits a new host, or a member that joins again. The leader proposes it after checking the token's secret. */
  join: { requestId, tokenId, ...PROFILE },
  /** Gives a member whose database is lost a new replica id in place of `retired`. Node id, lease and role stay. */
  rejoin: { requestId, nodeId, retired: replicaId },
  'member-update': { nodeId, name: PROFILE.name, ...LOCATION },
  /** Records whether a member should be a voter. voters.ts decides when the role actually changes. */
  'member-role': { nodeId, wantsVoter: boolean },
  /** Takes a member out of service for maintenance, or puts it back. */
  'member-drain': { nodeId, drained: boolean },
  /** Removes a member. With `keepsLease` its leases are kept, marked absent; otherwise they are released. */
  'member-remove': { nodeId, keepsLease: boolean },
  /** Advances the state's `leaderTime`, and replaces the records of the listed hosts that are still ephemeral. */
  'ephemeral-update': {
    leaderTime: integer(0),
    hosts: list(object({ replicaId, record: ephemeralRecord }), MEMBERS_MAX),
  },
  /** Removes an ephemeral host with its leases and reservations. Unlike `member-remove`, this lets it join again unattended. */
  'ephemeral-expire': { nodeId, replicaId },
  'token-create': { token: tokenGrant },
  'token-revoke': { tokenId },
  acquire: {
    requestId,
    nodeId,
    attributes: leaseAttributes,
    /** The IPv4 subnet from `--subnet`: the host gets exactly this one or a refusal. */
    wanted: nullable(cidr),
    /** The IPv6 subnet from `--subnet`; left out if none is named. */
    wantedIpv6: optional(cidr),
    /** Subnets that the host had before, best first. They are only hints. */
    previous: list(cidr, PREVIOUS_SUBNETS_MAX),
    /**
     * The requested slot, which selects the host's slices of named networks: its former slot, or the leader's
     * choice. The host gets it if it is free.
     */
    slot: optional(integer(1, LEASES_MAX)),
  },
  renew: { nodeId, subnet: cidr },
  'update-attributes': { nodeId, attributes: leaseAttributes },
  release: { nodeId, subnet: cidr },
  reserve: { nodeId, subnet: cidr },
  unreserve: { subnet: cidr },
  /** Marks expired leases absent. A lease that was renewed since the leader proposed this stays active. */
  'mark-absent': { subnets: list(cidr, LEASES_MAX) },
  'set-config': {
    /** The configuration revision that the change is based on. The change is refused if that is no longer current. */
    expectedRevision: revision,
    config: networkConfig,
    /** True (from `--yes`) if hosts whose leases do not fit the new configuration may get other subnets. */
    moveLeases: boolean,
    /** The host on which the user asked for the change. Logs of 0.1.0 lack it where the configuration stays the same. */
    by: optional(nodeId),
  },
  /** Raises the feature level. All members support the new level, and hosts that join later must support it too. */
  'raise-level': { featureLevel },
  /** Replaces the CA, or allows more voters to have its key. */
  'set-ca': CA_RECORD,
  /** Records changes in the names of a host's containers. */
  'set-names': { nodeId, ...NAMES_DIFFERENCE },
  /** Replaces all that a host shares about its containers on networks with `--share-labels`. */
  'set-labels': { nodeId, groups: labelGroups },
  /** Records changes in what a host shares on networks with `--share-labels`. */
  'change-labels': { nodeId, ...LABEL_CHANGES },
  /** Records changes of a host's containers on networks with a policy. */
  'change-identities': { nodeId, ...IDENTITY_CHANGES },
  /** Gives each of these services an address, unless it has one or none is left. */
  'assign-addresses': { nodeId, services: serviceIds },
  'release-address': SERVICE_ID,
  'network-create': { ...NETWORK_SPEC, ...NETWORK_OPTIONS },
  /** Sets the network options that the command has, and leaves the others as they are. */
  'network-update': { id: networkId, ...NETWORK_OPTIONS },
  /** Starts the removal of a named network. Its range stays reserved until every host has confirmed the removal. */
  'network-remove': { id: networkId },
  'network-confirm-removal': { nodeId, id: networkId },
  /** Adds forwarded ports, and replaces existing ones with the same numbers. */
  'port-add': { ports: portMappings, ...PORT_HOSTS },
  'port-remove': { ports: portRanges },
  /** Replaces what a target host reports about the ports that are forwarded to it. */
  'set-publications': { nodeId, publications },
};

/** A command before the leader has stamped it with the cluster time. */
export type Proposal = Variant<'kind', typeof COMMANDS>;
export type Command = Proposal & { readonly time: ClusterTime };
export type CommandOf<K extends Command['kind']> = Extract<Command, { readonly kind: K }>;
export type AcquireCommand = CommandOf<'acquire'>;

const sentence = text(/^[^\n\r]{0,4096}$/);

/** The fields of each kind of result. Results are sent as JSON, because the host that asks is often not the leader. */
const RESULTS = {
  /** The result of `bootstrap`, `join` and `rejoin`. */
  joined: { clusterId, epoch, member },
  'member-updated': { member },
  'member-removed': { member, released: list(cidr, LEASES_MAX) },
  'ephemeral-updated': {},
  'token-created': { token },
  'token-revoked': { tokenId },
  /**
   * The result of `acquire`. `reusedFrom` is the absent host that lost the subnet because no other was free.
   */
  acquired: { lease, reusedFrom: nullable(nodeId) },
  renewed: { lease },
  'attributes-updated': { lease },
  released: { subnet: cidr },
  reserved: { subnet: cidr, nodeId },
  unreserved: { subnet: cidr },
  'marked-absent': { subnets: list(cidr, LEASES_MAX) },
  'config-set': { revision },
  'level-raised': { featureLevel: integer(1) },
  'ca-set': {},
  'names-set': {},
  'labels-set': {},
  'identities-set': {},
  'addresses-assigned': {},
  'address-released': {},
  'network-created': { network: namedNetwork },
  'network-updated': { network: namedNetwork },
  'network-removed': {},
  'ports-set': {},
  /** The command was refused and has changed nothing. */
  refused: {
    refusal: object({
      code: text(/^[a-z0-9-]{1,64}$/),
      exitCode: oneOf(...Object.values(EXIT)),
      text: sentence,
      fix: sentence,
    }),
  },
};

/** The result of applying a command. It is the same on every replica. */
export type CommandResult = Variant<'kind', typeof RESULTS>;
export type CommandResultKind = CommandResult['kind'];

/**
 * Thrown for bytes that are not a command known to this program. Such bytes in the log stop the replica; in a proposal
 * they only get the proposal refused.
 */
export class UnknownCommandError extends Error {
  override readonly name = 'UnknownCommandError';
}

/**
 * The format version of a command; decoding accepts no other. Version 2 adds IPv6, 3 the host that changed the
 * configuration, 5 the CA, 6 container names and encryption, 7 Compose projects, named networks and hosts behind NAT,
 * 8 services, shared labels and network options, 9 changes of shared labels, drained hosts and
 * restricted networks, 10 confined projects and port ranges, 11 ephemeral hosts; 4 is not used.
 * Any change that an older program would misread needs a new version and a new feature level.
 */
export function commandVersion(command: Proposal): number {
  switch (command.kind) {
    case 'bootstrap':
      return Math.max(levelOfLocation(command.member), levelFor(command.config), levelOfToken(command.token));
    case 'token-create':
      return levelOfToken(command.token);
    case 'ephemeral-update':
    case 'ephemeral-expire':
      return 11;
    case 'join':
    case 'member-update':
      return levelOfLocation(command);
    case 'raise-level':
    case 'set-ca':
      return 5;
    case 'network-create':
      if (hasRestrictions(command)) return restrictionLevel(command);
      return hasOptions(command) ? 8 : 7;
    case 'network-remove':
    case 'network-confirm-removal':
      return 7;
    case 'network-update':
      return hasRestrictions(command) ? restrictionLevel(command) : 8;
    case 'assign-addresses':
    case 'set-labels':
      return 8;
    case 'change-identities':
      return Math.max(9, ...command.identities.map(restrictionLevel));
    case 'change-labels':
    case 'member-drain':
    case 'release-address':
      return 9;
    case 'port-add':
    case 'port-remove':
    case 'set-publications':
      return 10;
    case 'set-names':
      return levelOfNames(command);
    case 'set-config':
      if (levelFor(command.config) > FEATURE_LEVEL_MIN) return levelFor(command.config);
      if (command.by !== undefined) return 3;
      return command.config.EnableIPv6 ? 2 : 1;
    case 'acquire':
      if (command.slot !== undefined) return 8;
      return versionOfAttributes(command.attributes, command.wantedIpv6 !== undefined);
    case 'update-attributes':
      return versionOfAttributes(command.attributes, false);
    default:
      return 1;
  }
}

function levelOfToken({ ephemeral }: TokenGrant): 1 | 11 {
  return ephemeral ? 11 : 1;
}

function levelOfLocation({ localAddress, behindNat, dnsName }: Location): 1 | 7 | 8 {
  if (dnsName !== undefined) return 8;
  return localAddress !== undefined || behindNat !== undefined ? 7 : 1;
}

function versionOfAttributes(attributes: LeaseAttributes, wantsIpv6: boolean): 1 | 2 | 6 | 7 {
  if (attributes.behindNat || attributes.noRelay) return 7;
  if (attributes.wireguard !== undefined) return 6;
  return wantsIpv6 || needsIpv6(attributes) ? 2 : 1;
}

function needsIpv6({ publicIp, interfaceIp, backendV6Data }: LeaseAttributes): boolean {
  return publicIp === null || interfaceIp === null || backendV6Data !== undefined;
}

/** Encodes a command. Throws RangeError for a command that is too large for the log. */
export function encodeCommand(command: Command): Uint8Array {
  const bytes = new TextEncoder().encode(canonicalJson({ version: commandVersion(command), ...command }));
  if (bytes.length > COMMAND_BYTES_MAX) throw new RangeError(`command of ${bytes.length} bytes`);
  return bytes;
}

const versionedCommand = record((fields) => ({
  version: fields.get('version', integer(1, FEATURE_LEVEL)),
  command: { ...fields.readVariant('kind', COMMANDS), time: fields.get('time', clusterTime) },
}));

/** Decodes a command. Throws UnknownCommandError and nothing else, whatever the bytes. */
export function decodeCommand(bytes: Uint8Array): Command {
  try {
    const { version, command } = versionedCommand(parseJsonBytes(bytes, COMMAND_BYTES_MAX));
    if (version !== commandVersion(command)) throw new DecodeError('version: does not match the encoding');
    return command;
  } catch (error) {
    if (!(error instanceof DecodeError)) throw error;
    throw new UnknownCommandError(
      'The Raft log contains a command that this version of tsflannel does not ' +
        `support (${error.message}): upgrade this host.`,
      { cause: error },
    );
  }
}

export function encodeResult(result: CommandResult): Uint8Array {
  return new TextEncoder().encode(canonicalJson(result));
}

/** Decodes a command's result. Throws DecodeError for anything that encodeResult did not write. */
export function decodeResult(bytes: Uint8Array): CommandResult {
  return record((fields) => fields.readVariant('kind', RESULTS))(parseJsonBytes(bytes, COMMAND_BYTES_MAX));
}
