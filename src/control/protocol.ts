/**
 * The protocol between the command line and the agent of one host: its methods, their parameters and answers, and the
 * envelope around them. A call is an HTTP POST of one JSON document over the unix socket `agent.sock`, which only root can
 * open. A new method is added to `Calls` and `METHODS` here, and to the daemon's AgentApi; server and client need no change.
 */
import {
  accepts,
  array,
  boolean,
  cidr,
  ip,
  nullable,
  number,
  oneOf,
  type Parser,
  shape,
  string,
} from '../config/strict-json.ts';
import { EXIT, type ExitCode, type Refusal } from '../errors.ts';
import type { Cidr } from '../net/cidr.ts';
import type { Ip } from '../net/ip.ts';
import { WAIT_TARGETS, type WaitTarget } from '../observe/health.ts';
import { LOG_LEVELS, type LogLevel } from '../observe/log-level.ts';
import { type Status, status } from '../observe/status.ts';
import {
  type ChangedConfig,
  type ConfigHistoryEntry,
  type ConfigRevision,
  type CreatedToken,
  changedConfig,
  configHistoryEntry,
  configRevision,
  createdToken,
  type HostAnswer,
  hostAnswer,
  type LeaseEntry,
  type Left,
  type LocalRead,
  leaseEntry,
  left,
  localRead,
  type Member,
  type MemberRole,
  member,
  memberRole,
  type NameEntry,
  type NewLeader,
  nameEntry,
  newLeader,
  type PingAnswer,
  pingAnswer,
  type ReleasedLease,
  type RemovedMember,
  type ReservedLease,
  type RoleChange,
  type RouteEntry,
  releasedLease,
  removedMember,
  reservedLease,
  roleChange,
  routeEntry,
  type SavedState,
  savedState,
  type TenureEntry,
  type TokenEntry,
  tenureEntry,
  tokenEntry,
  type VersionAnswer,
  versionAnswer,
  type WhyAnswer,
  whyAnswer,
} from './answers.ts';

export const PROTOCOL_VERSION = 1;
export const MAX_REQUEST_BYTES: number = 1 << 20;
/** The longest answer. 10,000 leases have about 3 MiB. */
export const MAX_ANSWER_BYTES: number = 16 << 20;
/** How long after the caller's deadline an agent may take to say what was not reached. */
export const DEADLINE_GRACE_MS = 1_000;
export const SOCKET_NAME = 'agent.sock';

export type NoParams = Record<never, never>;

export interface TokenCreateParams {
  readonly role: MemberRole;
  readonly ttlMs: number;
  /** How many hosts may join with the token; null for any number. */
  readonly uses: number | null;
}

export interface LeaseHistoryParams {
  /** The subnet to look up; null for any subnet. */
  readonly subnet: Cidr | null;
  /** The time to look up, in milliseconds since 1970 by this host's clock; null for any time. */
  readonly atMs: number | null;
}

export interface Calls {
  readonly version: { readonly params: NoParams; readonly answer: VersionAnswer };
  readonly status: { readonly params: NoParams; readonly answer: Status };
  /** The status of any member, by its id, as its own agent gives it. */
  readonly hostStatus: { readonly params: { readonly id: string }; readonly answer: HostAnswer };
  /** Answers when the target is reached. At the deadline a refusal says what is missing. */
  readonly wait: { readonly params: { readonly target: WaitTarget }; readonly answer: Status };
  readonly members: { readonly params: NoParams; readonly answer: LocalRead<readonly Member[]> };
  readonly leases: { readonly params: NoParams; readonly answer: LocalRead<readonly LeaseEntry[]> };
  readonly routes: { readonly params: NoParams; readonly answer: readonly RouteEntry[] };
  /** Resolves a name as a container of this host would; null lists all names. */
  readonly names: {
    readonly params: { readonly name: string | null };
    readonly answer: readonly NameEntry[];
  };
  readonly why: {
    readonly params: { readonly ip: Ip; readonly from: Ip | null };
    readonly answer: WhyAnswer;
  };
  /** Pings `target`: an address, or a host named as in `memberRole`. `size` is the length of the ICMP payload. */
  readonly ping: {
    readonly params: { readonly target: string; readonly size: number | null };
    readonly answer: PingAnswer;
  };
  readonly configGet: { readonly params: NoParams; readonly answer: LocalRead<ConfigRevision> };
  /** Sets the configuration. Needs `yes` if hosts would get other subnets; otherwise a refusal names those hosts. */
  readonly configSet: {
    readonly params: { readonly config: object; readonly yes: boolean };
    readonly answer: ChangedConfig;
  };
  readonly configRollback: {
    readonly params: { readonly revision: number; readonly yes: boolean };
    readonly answer: ChangedConfig;
  };
  /** Replaces the WireGuard key of this host. */
  readonly rekey: {
    readonly params: { readonly yes: boolean };
    readonly answer: { readonly publicKey: string };
  };
  readonly configHistory: {
    readonly params: NoParams;
    readonly answer: LocalRead<readonly ConfigHistoryEntry[]>;
  };
  readonly leaseReserve: {
    readonly params: { readonly subnet: Cidr; readonly node: string };
    readonly answer: ReservedLease;
  };
  readonly leaseRelease: {
    readonly params: { readonly subnet: Cidr; readonly yes: boolean };
    readonly answer: ReleasedLease;
  };
  readonly leaseHistory: {
    readonly params: LeaseHistoryParams;
    readonly answer: LocalRead<readonly TenureEntry[]>;
  };
  readonly tokenCreate: { readonly params: TokenCreateParams; readonly answer: CreatedToken };
  readonly tokenList: { readonly params: NoParams; readonly answer: LocalRead<readonly TokenEntry[]> };
  readonly tokenRevoke: {
    readonly params: { readonly id: string };
    readonly answer: { readonly id: string };
  };
  readonly snapshotSave: { readonly params: NoParams; readonly answer: LocalRead<SavedState> };
  /** Changes a member's role. `node` is the name or id of a host, or an unambiguous beginning of one. */
  readonly memberRole: {
    readonly params: { readonly node: string; readonly role: MemberRole };
    readonly answer: RoleChange;
  };
  readonly memberRemove: {
    readonly params: { readonly node: string; readonly yes: boolean };
    readonly answer: RemovedMember;
  };
  readonly transferLeader: { readonly params: { readonly node: string | null }; readonly answer: NewLeader };
  /** Gives the lease back and leaves the cluster. The agent stops after it has answered. */
  readonly leave: { readonly params: { readonly yes: boolean }; readonly answer: Left };
  /** Sets the log level until the agent stops; null only asks for it. */
  readonly logLevel: {
    readonly params: { readonly level: LogLevel | null };
    readonly answer: { readonly level: LogLevel };
  };
  /** Checks kernel, firewall, sysctls and subnet.env now, repairs them, and answers when that is done. */
  readonly resync: { readonly params: NoParams; readonly answer: NoParams };
  /** Answers, and then stops the agent as SIGTERM does: the kernel keeps everything. */
  readonly shutdown: { readonly params: NoParams; readonly answer: NoParams };
}

export type MethodName = keyof Calls;
export type Params<M extends MethodName> = Calls[M]['params'];
export type Answer<M extends MethodName> = Calls[M]['answer'];

/**
 * The methods as the daemon implements them. The server has checked the parameters. A refusal is thrown as a TsflannelError
 * and reaches the user unchanged.
 */
export type AgentApi = {
  readonly [M in MethodName]: (params: Params<M>, call: Call) => Promise<Answer<M>>;
};

export interface Call {
  /**
   * Aborted when the caller is gone or its deadline has passed. A method that waits must end then, with a refusal that says
   * what is missing (`no-quorum`, exit 4). If it does not, the server reports that the time is over (exit 8).
   */
  readonly signal: AbortSignal;
}

export interface Request {
  readonly version: number;
  readonly method: string;
  readonly params: unknown;
  readonly timeoutMs: number;
}
const anything: Parser<unknown> = (value) => value;
const request: Parser<Request> = shape<Request>({
  version: number,
  method: string,
  params: anything,
  timeoutMs: number,
});

export function isRequest(value: unknown): value is Request {
  return accepts(request, value);
}

/** The envelope of an answer, with either a result or an error. */
export type Response = { readonly version: number } & (
  | { readonly result: unknown }
  | { readonly error: Refusal }
);

const none: Parser<NoParams> = shape<NoParams>({});

export const METHODS: {
  readonly [M in MethodName]: { readonly params: Parser<Params<M>>; readonly answer: Parser<Answer<M>> };
} = {
  version: { params: none, answer: versionAnswer },
  status: { params: none, answer: status },
  hostStatus: { params: shape<Params<'hostStatus'>>({ id: string }), answer: hostAnswer },
  wait: { params: shape<Params<'wait'>>({ target: oneOf(...WAIT_TARGETS) }), answer: status },
  members: { params: none, answer: localRead(array(member)) },
  leases: { params: none, answer: localRead(array(leaseEntry)) },
  routes: { params: none, answer: array(routeEntry) },
  names: { params: shape<Params<'names'>>({ name: nullable(string) }), answer: array(nameEntry) },
  why: { params: shape<Params<'why'>>({ ip, from: nullable(ip) }), answer: whyAnswer },
  ping: { params: shape<Params<'ping'>>({ target: string, size: nullable(number) }), answer: pingAnswer },
  configGet: { params: none, answer: localRead(configRevision) },
  configSet: {
    params: shape<Params<'configSet'>>({ config: shape<object>({}), yes: boolean }),
    answer: changedConfig,
  },
  configRollback: {
    params: shape<Params<'configRollback'>>({ revision: number, yes: boolean }),
    answer: changedConfig,
  },
  rekey: {
    params: shape<Params<'rekey'>>({ yes: boolean }),
    answer: shape<{ readonly publicKey: string }>({ publicKey: string }),
  },
  configHistory: { params: none, answer: localRead(array(configHistoryEntry)) },
  leaseReserve: {
    params: shape<Params<'leaseReserve'>>({ subnet: cidr, node: string }),
    answer: reservedLease,
  },
  leaseRelease: {
    params: shape<Params<'leaseRelease'>>({ subnet: cidr, yes: boolean }),
    answer: releasedLease,
  },
  leaseHistory: {
    params: shape<LeaseHistoryParams>({ subnet: nullable(cidr), atMs: nullable(number) }),
    answer: localRead(array(tenureEntry)),
  },
  tokenCreate: {
    params: shape<TokenCreateParams>({ role: memberRole, ttlMs: number, uses: nullable(number) }),
    answer: createdToken,
  },
  tokenList: { params: none, answer: localRead(array(tokenEntry)) },
  tokenRevoke: {
    params: shape<Params<'tokenRevoke'>>({ id: string }),
    answer: shape<Answer<'tokenRevoke'>>({ id: string }),
  },
  snapshotSave: { params: none, answer: localRead(savedState) },
  memberRole: {
    params: shape<Params<'memberRole'>>({ node: string, role: memberRole }),
    answer: roleChange,
  },
  memberRemove: {
    params: shape<Params<'memberRemove'>>({ node: string, yes: boolean }),
    answer: removedMember,
  },
  transferLeader: { params: shape<Params<'transferLeader'>>({ node: nullable(string) }), answer: newLeader },
  leave: { params: shape<Params<'leave'>>({ yes: boolean }), answer: left },
  logLevel: {
    params: shape<Params<'logLevel'>>({ level: nullable(oneOf(...LOG_LEVELS)) }),
    answer: shape<Answer<'logLevel'>>({ level: oneOf(...LOG_LEVELS) }),
  },
  resync: { params: none, answer: none },
  shutdown: { params: none, answer: none },
};

export function isMethodName(name: string): name is MethodName {
  return Object.hasOwn(METHODS, name);
}

const exitCodes: readonly ExitCode[] = Object.values(EXIT);
export const refusal: Parser<Refusal> = shape<Refusal>({
  code: string,
  exitCode: oneOf(...exitCodes),
  text: string,
  fix: string,
});
