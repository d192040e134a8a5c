/**
 * The protocol between the command line and the agent of one host: its methods, their parameters and answers, and the
 * envelope around them. A call is an HTTP POST of one JSON document over the unix socket `agent.sock`, which only root can
 * open. A new method is added to `METHODS` here and to operations/agent-api.ts; server and client need no change.
 */
import type { IncomingMessage } from 'node:http';
import { PORT_HOSTS_MAX, PORT_PROTOCOLS } from '../config/ports.ts';
import { readBounded } from '../lib/async/read-bounded.ts';
import { EXIT } from '../lib/errors.ts';
import { LOG_LEVELS } from '../lib/logging/log-level.ts';
import {
  accepts,
  anyObject,
  array,
  boolean,
  cidr,
  flag,
  list,
  looseObject,
  nullable,
  number,
  oneOf,
  optional,
  string,
} from '../lib/text/strict-json.ts';
import * as answers from './answers.ts';
import { applications } from './applications.ts';
import { withChanged } from './changed.ts';
import { reportedCheck } from './checks.ts';
import { networkDetails, networkEntry, networkOptions, serviceEntry } from './networks.ts';
import { lastRole, portDetails, portExamination } from './ports.ts';
import { goneHosts } from './prune.ts';
import { status, WAIT_TARGETS } from './status.ts';
import { hostVersion } from './versions.ts';
import { tcpPort, whyFields } from './why.ts';

export const PROTOCOL_VERSION = 1;
export const MAX_REQUEST_BYTES = 1 << 20;
/** The size limit of an answer. 10,000 leases have about 3 MiB. */
export const MAX_ANSWER_BYTES = 16 << 20;
/** How long after the caller's deadline an agent may take to say why it has not finished. */
export const DEADLINE_GRACE_MS = 1_000;
export const SOCKET_NAME = 'agent.sock';

const { localRead } = answers;
const none = looseObject({});
const portHosts = list(string, PORT_HOSTS_MAX);
const logLevel = oneOf(...LOG_LEVELS);

/**
 * Every method with the parsers of its parameters and answer. A `node` is a host's name or id, or a unique prefix of
 * one.
 */
export const METHODS = {
  /** The agent's version and process id. `dataDir` is the path that the agent sees; an agent on Kubernetes has none. */
  version: { params: none, answer: looseObject({ version: string, pid: number, dataDir: optional(string) }) },
  status: { params: none, answer: status },
  /** The status of any member, as its own agent reports it. With `withoutVoting`, that agent does not query the voters. */
  hostStatus: { params: looseObject({ id: string, withoutVoting: flag }), answer: answers.hostAnswer },
  /** The responses of several methods at once, for the web UI, which polls them. See overview.ts. */
  overview: {
    params: none,
    answer: looseObject({
      status,
      members: array(answers.member),
      networks: array(networkEntry),
      leases: array(answers.leaseEntry),
      names: array(answers.nameEntry),
      config: anyObject,
      configHistory: array(answers.configHistoryEntry),
      tenures: array(answers.leasePeriodEntry),
    }),
  },
  /** The version of every member's agent, as far as it is known at the deadline. */
  hostVersions: { params: none, answer: array(hostVersion) },
  /** Answers once the agent has reached the state `target`. At the deadline, fails and says what is missing. */
  wait: { params: looseObject({ target: oneOf(...WAIT_TARGETS) }), answer: status },
  members: { params: none, answer: localRead(array(answers.member)) },
  leases: { params: none, answer: localRead(array(answers.leaseEntry)) },
  routes: { params: none, answer: array(answers.routeEntry) },
  /** Lists the containers, hosts and services with the DNS name `name`, in all projects. A null `name` lists all. */
  names: {
    params: looseObject({ name: nullable(string), withUnreachable: optional(boolean) }),
    answer: array(answers.nameEntry),
  },
  why: { params: looseObject(whyFields), answer: answers.whyAnswer },
  /** Runs `why` on the host `node`. Only a voter may name another host. */
  hostWhy: { params: looseObject({ node: string, ...whyFields }), answer: answers.whyAnswer },
  /** Runs the checks of `doctor` on the host `node`, and repairs nothing. Only a voter may name another host. */
  hostChecks: { params: looseObject({ node: string }), answer: array(reportedCheck) },
  /** The containers of all hosts, and on request their connections. Made to be polled once a second. */
  applications: { params: looseObject({ withConnections: boolean }), answer: applications },
  /** Pings `target`, which is an address or a node. `size` is the length of the ICMP payload. */
  ping: { params: looseObject({ target: string, size: nullable(number) }), answer: answers.pingAnswer },
  configGet: { params: none, answer: localRead(answers.configRevision) },
  /**
   * Sets the configuration. Needs `yes` if hosts would get other subnets; otherwise an error names those hosts. With
   * `expectedRevision` it fails if the configuration has changed since that revision.
   */
  configSet: {
    params: looseObject({
      config: anyObject,
      yes: boolean,
      expectedRevision: optional(number),
      /** Set if the user has typed `AllowUnencrypted=true`, which `config` does not show if it was true before. */
      allowsClearText: optional(boolean),
    }),
    answer: answers.changedConfig,
  },
  configRollback: { params: looseObject({ revision: number, yes: boolean }), answer: answers.changedConfig },
  configHistory: { params: none, answer: localRead(array(answers.configHistoryEntry)) },
  /** Replaces the WireGuard key of this host. */
  rekey: { params: looseObject({ yes: boolean }), answer: looseObject({ publicKey: string }) },
  leaseReserve: {
    params: looseObject({ subnet: cidr, node: string }),
    answer: withChanged(answers.reservedLease),
  },
  leaseRelease: { params: looseObject({ subnet: cidr, yes: boolean }), answer: answers.releasedLease },
  /** Which hosts held `subnet` at `atMs` (Unix time in ms, by this host's clock). Null means any subnet or any time. */
  leaseHistory: {
    params: looseObject({ subnet: nullable(cidr), atMs: nullable(number) }),
    answer: localRead(array(answers.leasePeriodEntry)),
  },
  /**
   * Creates a network. A null `subnet` takes a free range from the pool. With `ifNeeded`, an existing network with
   * the same name and settings is not an error. Returns once all reachable hosts have the network.
   */
  networkCreate: {
    params: looseObject({
      name: string,
      subnet: nullable(cidr),
      internal: boolean,
      ifNeeded: optional(boolean),
      ...networkOptions,
    }),
    answer: withChanged(networkDetails),
  },
  /** Changes the given options of a network. Returns once all reachable hosts have applied them. */
  networkUpdate: {
    params: looseObject({ network: string, yes: optional(boolean), ...networkOptions }),
    answer: withChanged(networkDetails),
  },
  networkList: { params: none, answer: localRead(array(networkEntry)) },
  /** A network with its state on every host. `network` is a name, an id, or the start of an id. */
  networkInspect: { params: looseObject({ network: string }), answer: networkDetails },
  /**
   * Removes a network. Needs `yes` if stopped containers use the network, or if the containers of a host are
   * not known.
   */
  networkRemove: {
    params: looseObject({ network: string, yes: boolean }),
    answer: withChanged(networkDetails),
  },
  serviceList: { params: none, answer: array(serviceEntry) },
  /** One service with its replicas. `service` is NAME or NAME.NETWORK. */
  serviceInspect: { params: looseObject({ service: string }), answer: serviceEntry },
  serviceRemove: { params: looseObject({ service: string, yes: boolean }), answer: serviceEntry },
  /** Returns when the agent knows the containers that have started, on its own host or on all. Waits up to 3 s. */
  catchUp: { params: looseObject({ scope: oneOf('host', 'cluster') }), answer: none },
  /** The other hosts on which the last `spread` placed one of these Compose services. */
  placements: {
    params: looseObject({ project: string, services: array(string) }),
    answer: array(looseObject({ service: string, host: string })),
  },
  /** Adds forwarded ports. `ports` are written as on the command line. A null `on` means all hosts. */
  portAdd: {
    params: looseObject({ ports: array(string), on: nullable(portHosts), to: portHosts }),
    answer: array(withChanged(portDetails)),
  },
  portList: { params: none, answer: array(portDetails) },
  portRemove: {
    params: looseObject({ ports: array(string) }),
    answer: looseObject({ removed: array(string), unconfirmed: array(string) }),
  },
  /** Examines a forwarded port. Null unless `host` is the name or address of an entry host of the port. */
  portWhy: {
    params: looseObject({ host: string, protocol: oneOf(...PORT_PROTOCOLS), port: tcpPort }),
    answer: nullable(portExamination),
  },
  /** Creates a join token. `uses` is how many hosts may join with the token; null for any number. */
  tokenCreate: {
    params: looseObject({
      role: answers.memberRole,
      binding: optional(boolean),
      ephemeral: optional(boolean),
      ttlMs: number,
      uses: nullable(number),
    }),
    answer: answers.createdToken,
  },
  tokenList: { params: none, answer: localRead(array(answers.tokenEntry)) },
  tokenRevoke: { params: looseObject({ id: string }), answer: withChanged(looseObject({ id: string })) },
  snapshotSave: { params: none, answer: localRead(answers.savedState) },
  memberRole: {
    params: looseObject({ node: string, role: answers.memberRole }),
    answer: withChanged(answers.roleChange),
  },
  memberDrain: {
    params: looseObject({ node: nullable(string), drained: boolean }),
    answer: withChanged(answers.drainChange),
  },
  /** The forwarded ports that the removal of a member would leave without an entry host or a target host. */
  memberPorts: { params: looseObject({ node: string }), answer: array(lastRole) },
  memberRemove: { params: looseObject({ node: string, yes: boolean }), answer: answers.removedMember },
  /** The learners that no voter has reached for `downForMs`. */
  memberGone: { params: looseObject({ downForMs: number }), answer: goneHosts },
  /** Removes those of the hosts with these ids that are still gone, and lists them. */
  memberPrune: {
    params: looseObject({ downForMs: number, ids: array(string), missingVoters: array(string) }),
    answer: goneHosts,
  },
  transferLeader: { params: looseObject({ node: nullable(string) }), answer: withChanged(answers.newLeader) },
  /** Connects to the member at an address or DNS name, and returns that member's name. */
  contact: {
    params: looseObject({ host: string, port: tcpPort }),
    answer: looseObject({ name: string }),
  },
  /** Fails as `leave --yes` would, and changes nothing. */
  leaveCheck: { params: none, answer: none },
  /** Releases the lease and leaves the cluster. The agent stops after it has answered. */
  leave: { params: looseObject({ yes: boolean }), answer: answers.left },
  /** Sets the log level until the agent stops; null only reads it. */
  logLevel: {
    params: looseObject({ level: nullable(logLevel) }),
    answer: withChanged(looseObject({ level: logLevel })),
  },
  /** Checks kernel, firewall, sysctls and subnet.env now, repairs them, and answers when that is done. */
  resync: { params: none, answer: none },
  /** Answers, and then stops the agent as SIGTERM does. Routes, devices and firewall rules stay in the kernel. */
  shutdown: { params: none, answer: none },
} as const;

export type MethodName = keyof typeof METHODS;
export type Params<M extends MethodName> = ReturnType<(typeof METHODS)[M]['params']>;
export type Answer<M extends MethodName> = ReturnType<(typeof METHODS)[M]['answer']>;
export type TokenCreateParams = Params<'tokenCreate'>;

export function isMethodName(name: string): name is MethodName {
  return Object.hasOwn(METHODS, name);
}

/** `METHODS` with a type by which the compiler knows that the parsers of method M give Params<M> and Answer<M>. */
export const PARSERS = METHODS as {
  readonly [M in MethodName]: {
    readonly params: (value: unknown) => Params<M>;
    readonly answer: (value: unknown) => Answer<M>;
  };
};

/**
 * The methods as the agent implements them. The server has checked the parameters. A refusal is thrown as a TsflannelError
 * and reaches the user unchanged.
 */
export type AgentApi = {
  readonly [M in MethodName]: (params: Params<M>, call: Call) => Promise<Answer<M>>;
};

export interface Call {
  /**
   * Aborted when the caller is gone or its deadline has passed. A method that waits must end then, with a refusal that says
   * what is missing (`no-quorum`, exit 4). If it does not, the server reports a timeout (exit 8).
   */
  readonly signal: AbortSignal;
}

const request = looseObject({ version: number, method: string, params: (value) => value, timeoutMs: number });
export type Request = ReturnType<typeof request>;

export function isRequest(value: unknown): value is Request {
  return accepts(request, value);
}

export const refusal = looseObject({
  code: string,
  exitCode: oneOf(...Object.values(EXIT)),
  text: string,
  fix: string,
});

/**
 * Reads the JSON body of a request or response; undefined if it is not JSON. Throws a RangeError if it is too long, and
 * keeps the connection then, so that a server can still send its refusal.
 */
export async function readJsonBody(message: IncomingMessage, bytesMax: number): Promise<unknown> {
  const body = await readBounded(message.iterator({ destroyOnReturn: false }), bytesMax);
  try {
    return JSON.parse(body.toString('utf8'));
  } catch {
    return undefined;
  }
}
