/**
 * The operations that the command line runs in its own process: starting an agent, cleaning up a host, and recovery.
 * src/main.ts injects these, so that src/cli imports none of their code. An expected failure is a TsflannelError, which
 * is thrown or rejects `Running.ready`, and leaves the data directory as it was.
 */

import type { MemberRole } from '../../api/answers.ts';
import type { StoppedAgent } from '../../api/problems/agent.ts';
import type { Loss } from '../../api/problems/losses.ts';
import type { LeaseStatus, NodeRef, NodeStatus, Problem } from '../../api/status.ts';
import type { InitCredentials } from '../../cluster/admission/init-credentials.ts';
import type { EpochEffects } from '../../cluster/recovery/epoch-effects.ts';
import type { FlannelHost } from '../../cluster/state/leases/flannel-host.ts';
import type { LeaseOverview, MemberOverview } from '../../cluster/state/overview.ts';
import type { SnapshotFile } from '../../cluster/state/snapshot-file.ts';
import type { RawAgentOptions } from '../../config/agent-options.ts';
import type { TransportChoice } from '../../config/clear-text.ts';
import type { KubeSettings } from '../../config/kube-settings.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import type { Address, Contact } from '../../config/user-input.ts';
import type { ExitCode, UserError } from '../../lib/errors.ts';
import type { Log, ProcessLog } from '../../lib/logging/log.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';

export interface Directories {
  readonly dataDir: string;
  readonly runDir: string;
}

export interface StartOptions extends Directories {
  /** The agent options that the user gave, all valid. They override stored options and defaults. */
  readonly flags: RawAgentOptions;
  /** How long to wait for other hosts. Then the start is refused (exit 4 or 8) and names the hosts that did not respond. */
  readonly timeoutMs: number;
  readonly log: ProcessLog;
  /** Shows a warning to a user who does not see the log. */
  readonly showWarning?: (text: string) => void;
}

export interface InitOptions extends StartOptions {
  readonly peers: readonly Address[];
  readonly network: NetworkConfig;
  /** What the user has chosen in `network`. Without a choice, a cluster on public addresses is encrypted. */
  readonly transportChoice?: TransportChoice | null;
  /** Hosts of a flannel network, whose subnets are reserved until they join. Empty without `--import-flannel`. */
  readonly flannelHosts: readonly FlannelHost[];
  /** Credentials from `token generate`. Without them `init` creates the CA and the first token itself. */
  readonly credentials?: InitCredentials | undefined;
}

export interface JoinOptions extends StartOptions {
  /** The token, of which only the form has been checked. */
  readonly token: string;
  readonly contacts: readonly Contact[];
  /** The role to join with; null for the role that the token gives. */
  readonly role: MemberRole | null;
  /**
   * Set on an ephemeral host that the cluster has removed. The host joins again, and replaces its stored membership.
   */
  readonly hasExpired?: true;
  /** The lease to ask for: at most one subnet of each address family. */
  readonly subnets: readonly Cidr[];
}

export interface AgentStart extends StartOptions {
  /** Set by `--kube-subnet-mgr`. */
  readonly kubernetes?: KubeSettings;
  readonly contacts: readonly Contact[];
}

/** What the user is shown when the agent is ready. */
export interface Ready {
  /** The cluster's id; in Kubernetes, the URL of the API server. */
  readonly clusterId: string;
  readonly node: NodeStatus;
  /** This host's lease; null if its subnet was given to another host while a bridge here still uses it. */
  readonly lease: LeaseStatus | null;
  readonly network: NetworkConfig;
  /** The subnets that this host had before, from its disk or from subnet.env. */
  readonly previousSubnets: readonly Cidr[];
  readonly subnetFile: string;
  /** Set if this host is meant to vote and is still a learner. */
  readonly promotion?: PendingPromotion;
  /** Set if traffic to other hosts, present or future, crosses public addresses without encryption. */
  readonly isExposed?: true;
  /**
   * The problems of an unwritable disk and of failed features, such as rejected firewall rules. Left out if there are
   * none.
   */
  readonly failures?: readonly Problem[];
  /** The commands that open firewalld or ufw for the cluster. Only `init` and `join` look for them. */
  readonly firewallSteps?: readonly Problem[];
}

export interface InitReady extends Ready {
  readonly token: string;
  readonly joinCommand: string;
}

export interface Running<R extends Ready> {
  /** Resolves when firewall rules and subnet.env are in place and the routes have been synchronised once. */
  readonly ready: Promise<R>;
  /** Resolves when the agent has ended, by itself or by `stop`. Rejects with TsflannelError when it had to give up. */
  readonly stopped: Promise<ExitCode>;
  /** Ends the agent within 5 s and leaves the kernel as it is. May be called again, and before `ready`. */
  stop(): Promise<void>;
}

/** The result of `init`'s checks of this host, for `init --dry-run`. */
export interface InitCheck {
  /** The addresses by which other hosts reach this one; empty if they cannot be determined. */
  readonly addresses: readonly Ip[];
  /** The subnets that this host had before, or that its containers are on. */
  readonly previousSubnets: readonly Cidr[];
  /** Why `init` would be refused; null if nothing on this host prevents it. */
  readonly refusal: UserError | null;
  /** The facts about flanneld for a takeover; left out if `init` would be refused. */
  readonly takeover?: TakeoverFacts;
}

/** How flanneld runs or ran on this host, and how the agent would. */
export interface TakeoverFacts {
  readonly isFlanneldRunning: boolean;
  /** Whether flanneld masqueraded; null if nothing on this host shows it. */
  readonly didMasquerade: boolean | null;
  readonly willMasquerade: boolean;
}

/** Starts an agent in this process. */
export interface Launcher {
  /** Runs the checks of `init` that need no other host. Changes nothing. */
  check(options: InitOptions): Promise<InitCheck>;
  init(options: InitOptions): Promise<Running<InitReady>>;
  join(options: JoinOptions): Promise<Running<Ready>>;
  agent(options: AgentStart): Promise<Running<Ready>>;
}

export interface TeardownOptions extends Directories {
  /** Whether the data directory is deleted, too. */
  readonly purge: boolean;
  /** Set if the host has just left its cluster permanently, although its data directory stays. */
  readonly hasLeft?: boolean;
  /** Set if the program is about to be removed, so that messages do not suggest tsflannel commands. */
  readonly isUninstalling?: true;
  readonly log: Log;
}

export interface TeardownResult {
  /** What was removed, in words: `3 routes`, `device flannel.1`. */
  readonly removed: readonly string[];
  /** What was left in place: one sentence each, with the reason and how to remove it. */
  readonly stays: readonly string[];
}

/** Removes our routes, devices and rules from this host, after its agent has stopped. Idempotent. */
export type Teardown = (options: TeardownOptions) => Promise<TeardownResult>;

export interface RecoverOptions extends Directories {
  /** Whether to drop log entries that are not known to be committed; the lost hosts may have acknowledged them. */
  readonly discardUncommitted: boolean;
}

/**
 * A summary of this host's Raft log and state, for choosing the host to recover from: the host with the highest last
 * term, then the highest last index.
 */
export interface Survey {
  readonly clusterId: string;
  readonly epoch: number;
  readonly node: NodeRef;
  readonly role: MemberRole;
  /** Set if the host's public address is that of a router. */
  readonly behindNat?: true;
  readonly term: number;
  readonly lastTerm: number;
  readonly lastIndex: number;
  readonly commitIndex: number;
  /** The last log entry that the new epoch (the cluster after the recovery) would keep. */
  readonly keptIndex: number;
  /** How many log entries not known to be committed the new epoch would keep. `dropped` counts those it would drop. */
  readonly keptUncommitted: number;
  readonly dropped: number;
  readonly members: readonly MemberOverview[];
  readonly leases: readonly LeaseOverview[];
  readonly effects: EpochEffects;
  /** The changes that the responding members report, and that the new epoch would lack. */
  readonly losses: readonly Loss[];
}

export interface NewEpoch {
  readonly clusterId: string;
  readonly epoch: number;
  readonly node: NodeRef;
  readonly token: string;
  readonly joinCommand: string;
  readonly effects: EpochEffects;
}

export interface RestoreOptions extends StartOptions {
  readonly snapshot: SnapshotFile;
}

export interface RejoinOptions extends StartOptions {
  /** Members to ask for the leader, besides those that this host knows. */
  readonly contacts: readonly Contact[];
  /**
   * Whether to wait for unreachable voters until the timeout, instead of giving up early when the reachable voters
   * have no quorum.
   */
  readonly waitsForVoters?: boolean;
}

export interface Rejoined {
  readonly clusterId: string;
  readonly node: NodeRef;
  /** The snapshot file with the state that this host had; null if its database was unusable. */
  readonly backup: string | null;
}

/** Replaces this host's database. Every method is refused (exit 7) while an agent runs on the directories. */
export interface Recovery {
  /** Reports the log and state that this host holds of its cluster. Changes nothing. */
  survey(options: RecoverOptions): Promise<Survey>;
  recover(options: RecoverOptions): Promise<NewEpoch>;
  /** The id of the cluster that this host is in; null when it is in none. */
  clusterOf(directories: Directories): Promise<string | null>;
  /** What restoring a snapshot on a member of its cluster would do. Changes nothing. */
  restoreEffects(directories: Directories, snapshot: SnapshotFile): Promise<EpochEffects>;
  restore(options: RestoreOptions): Promise<NewEpoch>;
  rejoin(options: RejoinOptions): Promise<Rejoined>;
  /** Why no agent runs on this host, and what its kernel still routes. */
  readStoppedAgent(directories: Directories): Promise<StoppedAgent>;
}

export interface PendingPromotion {
  /**
   * When this host becomes a voter. `soon`: shortly. `waits`: once a second new voter joins. `refused`: never,
   * because the cluster has the maximum number of voters.
   */
  readonly prospect: 'soon' | 'waits' | 'refused';
  /** The addresses in `init --peers` that have not joined. */
  readonly awaited: readonly Ip[];
}
