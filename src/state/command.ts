/**
 * The commands of the log and their JSON form. Nothing else can change the replicated state. The leader stamps `time`
 * when it proposes a command; no other clock counts. Reading is strict: an unknown kind, version or field stops the
 * replica, because if it skipped what others apply, its state would differ from theirs.
 */
import type { ReplicaId } from '../../raft/index.ts';
import {
  COMMAND_BYTES_MAX,
  FLANNEL_HOSTS_MAX,
  LEASES_MAX,
  PEERS_MAX,
  PREVIOUS_SUBNETS_MAX,
} from '../config/limits.ts';
import { type NetworkConfig, networkConfigFromJson } from '../config/network-config.ts';
import {
  boolean,
  canonicalJson,
  cidr,
  DecodeError,
  Fields,
  integer,
  ip,
  list,
  nullable,
  oneOf,
  type Parser,
  parseJsonBytes,
  text,
} from '../config/strict-json.ts';
import type { Cidr } from '../net/cidr.ts';
import type { Ip } from '../net/ip.ts';
import { type CaRecord, caCertificates, readCaRecord } from './ca.ts';
import { type FlannelHost, flannelHost } from './flannel-host.ts';
import type { ClusterTime, LeaseAttributes, NodeId } from './lease.ts';
import { clusterTime, leaseAttributes, nodeId } from './lease-codec.ts';
import {
  type MemberProfile,
  memberName,
  memberPort,
  memberProfile,
  readProfile,
  replicaId,
} from './member.ts';
import { type NamesDifference, readDifference } from './names.ts';
import { type TokenGrant, tokenGrant, tokenId } from './token.ts';

/**
 * Version of a command's JSON form: 2 has IPv6 in it, 3 the host that changed the configuration, 5 the CA, 6 names of
 * containers and encryption; 4 is not used. Whatever an older program would misread needs a new version, and a new
 * feature level.
 */
type CommandVersion = 1 | 2 | 3 | 5 | 6;

interface CommandBase {
  /** Cluster time at which the leader proposed the command. */
  readonly time: ClusterTime;
}

/** Founds the cluster, as the first command of its log. The host that runs `init` becomes replica 1. */
export interface BootstrapCommand extends CommandBase {
  readonly kind: 'bootstrap';
  readonly clusterId: string;
  readonly epoch: number;
  readonly config: NetworkConfig;
  /** The addresses named by `--peers`. */
  readonly peers: readonly Ip[];
  readonly member: MemberProfile;
  readonly token: TokenGrant;
  /** The feature level that every member has to support. */
  readonly featureLevel: number;
  /** Hosts of flannel that keep their subnets (`--import-flannel`). */
  readonly flannelHosts: readonly FlannelHost[];
  /** The certificate of the first CA; PEM. */
  readonly caCertificates: string;
}

/** Admits a host, or one that joins again. Proposed by the leader after it has checked the secret. */
export interface JoinCommand extends CommandBase, MemberProfile {
  readonly kind: 'join';
  readonly requestId: string;
  readonly tokenId: string;
}

export interface MemberUpdateCommand extends CommandBase {
  readonly kind: 'member-update';
  readonly nodeId: NodeId;
  readonly name: string;
  readonly address: Ip;
  readonly port: number;
}

/** Gives a member whose disk is lost or damaged a new replica id. Node id, lease and role stay. */
export interface RejoinCommand extends CommandBase {
  readonly kind: 'rejoin';
  readonly requestId: string;
  readonly nodeId: NodeId;
  /** The replica that the member was until now. */
  readonly retired: ReplicaId;
}

/** Says whether a member is to vote. The autopilot decides when it does. */
export interface MemberRoleCommand extends CommandBase {
  readonly kind: 'member-role';
  readonly nodeId: NodeId;
  readonly wantsVoter: boolean;
}

export interface MemberRemoveCommand extends CommandBase {
  readonly kind: 'member-remove';
  readonly nodeId: NodeId;
  /** True: the lease stays with the host, as absent. False: it is given back at once. */
  readonly keepsLease: boolean;
}

export interface TokenCreateCommand extends CommandBase {
  readonly kind: 'token-create';
  readonly token: TokenGrant;
}

export interface TokenRevokeCommand extends CommandBase {
  readonly kind: 'token-revoke';
  readonly tokenId: string;
}

export interface AcquireCommand extends CommandBase {
  readonly kind: 'acquire';
  readonly requestId: string;
  readonly nodeId: NodeId;
  readonly attributes: LeaseAttributes;
  /** The subnet from `--subnet`: the host gets exactly this one or a refusal. */
  readonly wanted: Cidr | null;
  /** The IPv6 subnet from `--subnet`; left out if none is named. */
  readonly wantedIpv6?: Cidr;
  /** Subnets that the host had before, best first. They are hints. */
  readonly previous: readonly Cidr[];
}

export interface RenewCommand extends CommandBase {
  readonly kind: 'renew';
  readonly nodeId: NodeId;
  readonly subnet: Cidr;
}

export interface UpdateAttributesCommand extends CommandBase {
  readonly kind: 'update-attributes';
  readonly nodeId: NodeId;
  readonly attributes: LeaseAttributes;
}

export interface ReleaseCommand extends CommandBase {
  readonly kind: 'release';
  readonly nodeId: NodeId;
  readonly subnet: Cidr;
}

export interface ReserveCommand extends CommandBase {
  readonly kind: 'reserve';
  readonly subnet: Cidr;
  readonly nodeId: NodeId;
}

export interface UnreserveCommand extends CommandBase {
  readonly kind: 'unreserve';
  readonly subnet: Cidr;
}

/** Proposed by the leader for leases whose lifetime has ended. One that was renewed meanwhile stays active. */
export interface MarkAbsentCommand extends CommandBase {
  readonly kind: 'mark-absent';
  readonly subnets: readonly Cidr[];
}

export interface SetConfigCommand extends CommandBase {
  readonly kind: 'set-config';
  /** The revision that the change is based on. */
  readonly expectedRevision: number;
  readonly config: NetworkConfig;
  /** From `--yes`: leases that do not fit any more may move. */
  readonly moveLeases: boolean;
  /** The host where the change was asked for. 08b84b3 leaves it out where nothing changes. */
  readonly by?: NodeId;
}

/** Raises the feature level. All members know this feature level, and every host that joins from now on has to. */
export interface RaiseLevelCommand extends CommandBase {
  readonly kind: 'raise-level';
  readonly featureLevel: number;
}

/** Proposed by the leader to replace the CA, or to give its key to more voters. */
export interface SetCaCommand extends CommandBase, CaRecord {
  readonly kind: 'set-ca';
}

/** Records changes in the names of a host's containers. */
export interface SetNamesCommand extends CommandBase, NamesDifference {
  readonly kind: 'set-names';
  readonly nodeId: NodeId;
}

export type Command =
  | BootstrapCommand
  | JoinCommand
  | RejoinCommand
  | MemberUpdateCommand
  | MemberRoleCommand
  | MemberRemoveCommand
  | TokenCreateCommand
  | TokenRevokeCommand
  | AcquireCommand
  | RenewCommand
  | UpdateAttributesCommand
  | ReleaseCommand
  | ReserveCommand
  | UnreserveCommand
  | MarkAbsentCommand
  | SetConfigCommand
  | RaiseLevelCommand
  | SetCaCommand
  | SetNamesCommand;

export type CommandKind = Command['kind'];

type WithoutTime<C> = C extends Command ? Omit<C, 'time'> : never;
/** A command before the leader has stamped it. */
export type Proposal = WithoutTime<Command>;

/** The bytes are no command that this program knows. Fatal in the log; in a proposal it leads to a refusal. */
export class UnknownCommandError extends Error {
  override readonly name = 'UnknownCommandError';
}

/** The one version in which this command is written and read. */
export function commandVersion(command: Command): CommandVersion {
  switch (command.kind) {
    case 'bootstrap':
      return levelFor(command.config);
    case 'raise-level':
    case 'set-ca':
      return 5;
    case 'set-names':
      return 6;
    case 'set-config':
      if (levelFor(command.config) === 6) return 6;
      if (command.by !== undefined) return 3;
      return command.config.EnableIPv6 ? 2 : 1;
    case 'acquire':
      if (command.attributes.wireguard !== undefined) return 6;
      return command.wantedIpv6 !== undefined || needsIpv6(command.attributes) ? 2 : 1;
    case 'update-attributes':
      if (command.attributes.wireguard !== undefined) return 6;
      return needsIpv6(command.attributes) ? 2 : 1;
    default:
      return 1;
  }
}

/** The lowest feature level at which all hosts understand a configuration. */
export function levelFor({ Names: names, Encryption: encryption }: NetworkConfig): 5 | 6 {
  return names === undefined && encryption === undefined ? 5 : 6;
}

function needsIpv6({ publicIp, interfaceIp, backendV6Data }: LeaseAttributes): boolean {
  return publicIp === null || interfaceIp === null || backendV6Data !== undefined;
}

/** Gives a copy of the command that has the leader's time. */
export function stampCommand(command: Command, time: ClusterTime): Command {
  return { ...command, time };
}

/** Encodes a command. Throws RangeError for a command that is too large for the log. */
export function encodeCommand(command: Command): Uint8Array {
  const bytes = new TextEncoder().encode(canonicalJson({ version: commandVersion(command), ...command }));
  if (bytes.length > COMMAND_BYTES_MAX) throw new RangeError(`command of ${bytes.length} bytes`);
  return bytes;
}

/** Decodes a command. Throws UnknownCommandError and nothing else, whatever the bytes. */
export function decodeCommand(bytes: Uint8Array): Command {
  try {
    const fields = new Fields(parseJsonBytes(bytes, COMMAND_BYTES_MAX));
    const version = fields.get('version', oneOf(1, 2, 3, 5, 6));
    const command = readCommand(fields);
    fields.end();
    if (version !== commandVersion(command)) throw new DecodeError('version: not the one it is written in');
    return command;
  } catch (error) {
    if (!(error instanceof DecodeError)) throw error;
    throw new UnknownCommandError(
      `The log holds a command that this version of tsflannel does not know (${error.message}): upgrade this host.`,
      { cause: error },
    );
  }
}

/** Accepts a network configuration only in its normalised form. */
export const networkConfig: Parser<NetworkConfig> = (value) => {
  const parsed = networkConfigFromJson(value);
  if (!parsed.ok) throw new DecodeError(parsed.refusal.text);
  if (canonicalJson(parsed.config) !== canonicalJson(value))
    throw new DecodeError('not a normalised configuration');
  return parsed.config;
};

export const requestId: Parser<string> = text(/^[A-Za-z0-9_-]{8,64}$/);
export const clusterId: Parser<string> = text(/^[A-Za-z0-9_-]{1,64}$/);
export const epoch: Parser<number> = integer(1, Number.MAX_SAFE_INTEGER);
export const revision: Parser<number> = integer(1, Number.MAX_SAFE_INTEGER);

/**
 * The feature level of a cluster is what its members know, and so what may be in its log. This is the highest level
 * that this program knows. A cluster keeps its level until `raise-level`, so that hosts can be upgraded one by one.
 */
export const FEATURE_LEVEL = 6;
/** The level that clusters begin with, which includes a CA that can be replaced. None is below it. */
export const CA_LEVEL = 5;
export const featureLevel: Parser<number> = integer(CA_LEVEL, FEATURE_LEVEL);

const commandKind: Parser<CommandKind> = oneOf(
  'bootstrap',
  'join',
  'rejoin',
  'member-update',
  'member-role',
  'member-remove',
  'token-create',
  'token-revoke',
  'acquire',
  'renew',
  'update-attributes',
  'release',
  'reserve',
  'unreserve',
  'mark-absent',
  'set-config',
  'raise-level',
  'set-ca',
  'set-names',
);

function readCommand(fields: Fields): Command {
  const kind = fields.get('kind', commandKind);
  const time = fields.get('time', clusterTime);
  switch (kind) {
    case 'bootstrap':
      return readBootstrap(time, fields);
    case 'join':
      return {
        kind,
        time,
        requestId: fields.get('requestId', requestId),
        tokenId: fields.get('tokenId', tokenId),
        ...readProfile(fields),
      };
    case 'member-update':
      return {
        kind,
        time,
        nodeId: fields.get('nodeId', nodeId),
        name: fields.get('name', memberName),
        address: fields.get('address', ip),
        port: fields.get('port', memberPort),
      };
    case 'rejoin':
      return {
        kind,
        time,
        requestId: fields.get('requestId', requestId),
        nodeId: fields.get('nodeId', nodeId),
        retired: fields.get('retired', replicaId),
      };
    case 'member-role':
      return {
        kind,
        time,
        nodeId: fields.get('nodeId', nodeId),
        wantsVoter: fields.get('wantsVoter', boolean),
      };
    case 'member-remove':
      return {
        kind,
        time,
        nodeId: fields.get('nodeId', nodeId),
        keepsLease: fields.get('keepsLease', boolean),
      };
    case 'token-create':
      return { kind, time, token: fields.get('token', tokenGrant) };
    case 'token-revoke':
      return { kind, time, tokenId: fields.get('tokenId', tokenId) };
    default:
      return readLeaseCommand(kind, time, fields);
  }
}

function readBootstrap(time: ClusterTime, fields: Fields): BootstrapCommand {
  return {
    kind: 'bootstrap',
    time,
    clusterId: fields.get('clusterId', clusterId),
    epoch: fields.get('epoch', epoch),
    config: fields.get('config', networkConfig),
    peers: fields.get('peers', list(ip, PEERS_MAX)),
    member: fields.get('member', memberProfile),
    token: fields.get('token', tokenGrant),
    featureLevel: fields.get('featureLevel', featureLevel),
    flannelHosts: fields.get('flannelHosts', list(flannelHost, FLANNEL_HOSTS_MAX)),
    caCertificates: fields.get('caCertificates', caCertificates),
  };
}

type LeaseCommandKind = Exclude<
  CommandKind,
  | 'bootstrap'
  | 'join'
  | 'rejoin'
  | 'member-update'
  | 'member-role'
  | 'member-remove'
  | 'token-create'
  | 'token-revoke'
>;

function readLeaseCommand(kind: LeaseCommandKind, time: ClusterTime, fields: Fields): Command {
  switch (kind) {
    case 'acquire':
      return {
        kind,
        time,
        requestId: fields.get('requestId', requestId),
        nodeId: fields.get('nodeId', nodeId),
        attributes: fields.get('attributes', leaseAttributes),
        wanted: fields.get('wanted', nullable(cidr)),
        ...(fields.has('wantedIpv6') && { wantedIpv6: fields.get('wantedIpv6', cidr) }),
        previous: fields.get('previous', list(cidr, PREVIOUS_SUBNETS_MAX)),
      };
    case 'update-attributes':
      return {
        kind,
        time,
        nodeId: fields.get('nodeId', nodeId),
        attributes: fields.get('attributes', leaseAttributes),
      };
    case 'renew':
    case 'release':
    case 'reserve':
      return { kind, time, nodeId: fields.get('nodeId', nodeId), subnet: fields.get('subnet', cidr) };
    case 'unreserve':
      return { kind, time, subnet: fields.get('subnet', cidr) };
    case 'mark-absent':
      return { kind, time, subnets: fields.get('subnets', list(cidr, LEASES_MAX)) };
    case 'set-config':
      return {
        kind,
        time,
        expectedRevision: fields.get('expectedRevision', revision),
        config: fields.get('config', networkConfig),
        moveLeases: fields.get('moveLeases', boolean),
        ...(fields.has('by') && { by: fields.get('by', nodeId) }),
      };
    case 'raise-level':
      return { kind, time, featureLevel: fields.get('featureLevel', featureLevel) };
    case 'set-ca':
      return { kind, time, ...readCaRecord(fields) };
    case 'set-names':
      return { kind, time, nodeId: fields.get('nodeId', nodeId), ...readDifference(fields) };
  }
}
