/** What agents report about forwarded ports. An entry host forwards a port's connections to a target host. */
import {
  array,
  boolean,
  looseObject,
  nullable,
  oneOf,
  optional,
  type Parsed,
  string,
} from '../lib/text/strict-json.ts';

const targetState = oneOf(
  'ready',
  'partial',
  'unhealthy',
  'stopping',
  'one-address',
  'unpublished',
  'unreachable',
  'no-tunnel',
  'unknown',
);
export type TargetState = Parsed<typeof targetState>;

const VERDICT = {
  /**
   * Whether the port is served. `kept`: the entry host uses the port itself. `target`: this host is no entry
   * host, and so cannot tell.
   */
  state: oneOf('served', 'unserved', 'kept', 'unknown', 'target'),
  /** `reason` says what is wrong, and `fix` what to do. Both are empty if nothing is wrong. */
  reason: string,
  fix: string,
  /** The target hosts. An active one gets this host's new connections. */
  targets: array(looseObject({ name: string, state: targetState, active: boolean })),
};

/** A port as one of its entry or target hosts sees it. `port` is written as for `port add`: `2222:22/tcp`. */
export const portStatus = looseObject({ port: string, ...VERDICT });
export type PortStatus = Parsed<typeof portStatus>;
export type PortVerdict = Omit<PortStatus, 'port'>;

/** A port with its state as each entry host sees it. */
export const portDetails = looseObject({
  port: string,
  onAll: boolean,
  to: array(string),
  entries: array(looseObject({ name: string, ...VERDICT })),
});
export type PortDetails = Parsed<typeof portDetails>;

const connectionResult = oneOf('open', 'closed', 'filtered');

/** The result of an entry host's TCP connection to its own port; null if it has made none. */
export const portConnection = nullable(connectionResult);

/** The result of an entry host's TCP connection straight to one target host. */
export const targetConnection = looseObject({ name: string, result: connectionResult });
export type TargetConnection = Parsed<typeof targetConnection>;

export const portExamination = looseObject({
  entry: string,
  status: portStatus,
  connection: portConnection,
  /**
   * The results of direct test connections to the target hosts. A target host that gets
   * all of the port's traffic is not listed, because `connection` already tests it.
   */
  targetConnections: optional(array(targetConnection)),
});
export type PortExamination = Parsed<typeof portExamination>;

/** The state of a port in words, such as `served by nas` or `not served`. */
export function portStateText({ state, targets }: PortVerdict): string {
  const active = targets.filter((target) => target.active).map(({ name }) => name);
  const texts = {
    served: `served by ${active.join(', ')}`,
    unserved: 'not served',
    kept: 'kept by the host',
    unknown: 'unknown',
    target: `target, ${targets[0]?.state}`,
  };
  return texts[state];
}

/** A forwarded port of which a host is the only entry host or the only target host. */
export const lastRole = looseObject({ port: string, role: oneOf('entry', 'target') });
export type LastRole = Parsed<typeof lastRole>;
