/**
 * The name service of this host: answers its containers' queries for names of the container network. It uses local state,
 * so it works without a quorum.
 */
import { isDeepStrictEqual } from 'node:util';
import type { Replica } from '../cluster/replica.ts';
import { CONTAINER_NAMES_MAX } from '../config/limits.ts';
import type { RunningContainer } from '../docker/engine-watcher.ts';
import { leaseContainers } from '../docker/lease-containers.ts';
import { TsflannelError } from '../errors.ts';
import type { Cidr } from '../net/cidr.ts';
import type { Log } from '../observe/log.ts';
import type { Problem } from '../observe/status.ts';
import type { NodeId } from '../state/lease.ts';
import type { NamedContainer } from '../state/names.ts';
import { Announcer } from './announcer.ts';
import { containerNames, Directory } from './directory.ts';
import { Interceptor, type Unreached } from './interceptor.ts';
import type { NamedHost } from './names.ts';

export interface NameServiceOptions {
  readonly nodeId: NodeId;
  /** This host's replica; null while its database is damaged. */
  readonly replica: () => Pick<Replica, 'state' | 'propose'> | null;
  /** The containers that run on this host; null while no engine answers. */
  readonly containers: () => readonly RunningContainer[] | null;
  /** The hosts whose containers cannot be reached from here. */
  readonly downPeers: () => ReadonlySet<NodeId>;
  /** The subnets that this host's containers may be in. With none, no query is answered. */
  readonly subnets: () => readonly Cidr[];
  /** Whether Docker sends the queries of containers from this host's own address. */
  readonly engineAsksAsHost: () => boolean;
  readonly log: Log;
}

export class NameService implements AsyncDisposable {
  readonly #options: NameServiceOptions;
  readonly #directory: Directory;
  readonly #interceptor: Interceptor;
  readonly #announcer: Announcer;
  /** This host's named containers; null before the engine has answered. */
  #own: readonly NamedContainer[] | null = null;
  #unusable: readonly string[] = [];

  constructor(options: NameServiceOptions) {
    const { nodeId, replica, subnets, engineAsksAsHost, log } = options;
    this.#options = options;
    this.#directory = new Directory(nodeId);
    this.#interceptor = new Interceptor({
      subnets,
      engineAsksAsHost,
      hosts: () => this.hosts,
      onError: (error) => log.warn('names-unavailable', textOf(error)),
    });
    this.#announcer = new Announcer({
      nodeId,
      replica,
      own: () => this.#own,
      onError: (error) => log.warn('names-not-shared', textOf(error)),
    });
    this.wake();
  }

  /** All known hosts, this one first. */
  get hosts(): readonly NamedHost[] {
    return this.#directory.hosts(this.#options.replica()?.state ?? null);
  }

  /** How many DNS queries were answered here and how many passed on, since the start. */
  get questions(): Interceptor['counters'] {
    return this.#interceptor.counters;
  }

  get problems(): readonly Problem[] {
    const [unanswered, unshared] = [this.#interceptor.error, this.#announcer.error];
    return [
      ...(unanswered === null ? [] : [unavailable(unanswered)]),
      ...(unshared === null ? [] : [notShared(unshared)]),
      ...((this.#own?.length ?? 0) > CONTAINER_NAMES_MAX ? [TOO_MANY] : []),
      ...this.#interceptor.unreached.map(resolverUnreached),
    ];
  }

  /** Updates which hosts are down. To be called when paths to other hosts may have changed. */
  followPaths(): void {
    this.#directory.down = this.#options.downPeers();
  }

  /** Updates this host's names. To be called when the containers or the subnets of this host may have changed. */
  wake(): void {
    const running = this.#options.containers();
    if (running !== null) this.#setOwn(running);
    else void this.#clearOwn();
    this.#interceptor.wake();
    this.#announcer.wake();
  }

  /**
   * Clears this host's container names once no engine answers and the bridge has no ports left. Until then containers may
   * run on without the engine (live-restore).
   */
  async #clearOwn(): Promise<void> {
    const { containers, subnets } = this.#options;
    if (subnets().length === 0) return;
    const left = await leaseContainers(subnets());
    if (left === null && containers() === null) this.#setOwn([]);
  }

  #setOwn(running: readonly RunningContainer[]): void {
    const { subnets, log } = this.#options;
    const { named, unusable } = containerNames(running, subnets());
    if (!isDeepStrictEqual(named, this.#own)) {
      this.#own = named;
      this.#directory.own = named;
      this.#announcer.wake();
    }
    const added = unusable.filter((name) => !this.#unusable.includes(name));
    this.#unusable = unusable;
    const text = 'Containers have names that DNS does not allow, and are not found by them.';
    if (added.length > 0) log.warn('names-unusable', text, { names: added });
  }

  /** Wakes the announcer. To be called when the log has changed the cluster's state. */
  follow(): void {
    this.#announcer.wake();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#announcer[Symbol.asyncDispose]();
    await this.#interceptor[Symbol.asyncDispose]();
  }
}

const TOO_MANY: Problem = {
  code: 'names-not-shared',
  severity: 'warning',
  text: `This host runs more than ${CONTAINER_NAMES_MAX} containers, and other hosts know only that many by name.`,
  fix: 'Reach the others by their addresses, or start them on another host.',
};

function unavailable(error: unknown): Problem {
  return {
    code: 'names-unavailable',
    severity: 'warning',
    text: `Containers of this host cannot ask for other containers by name: ${textOf(error)}`,
    fix: fixOf(error) ?? 'Use a kernel with nfnetlink_log and nft_log; the agent tries again.',
  };
}

function resolverUnreached({ resolver, reason }: Unreached): Problem {
  return reason === 'dropped'
    ? {
        code: 'names-resolver-closed',
        severity: 'warning',
        text: `Containers that ask the resolver ${resolver} get no answers about other containers: the firewall of this host drops questions that the agent passes on.`,
        fix: `Accept UDP port 53 to ${resolver} in the rules for OUTPUT; "nft list ruleset" shows them.`,
      }
    : {
        code: 'names-resolver-unreachable',
        severity: 'warning',
        text: `No route leads from this host to the resolver ${resolver}, which its containers ask.`,
        fix: 'Check the routes of this host, and the resolvers in /etc/resolv.conf and /etc/docker/daemon.json.',
      };
}

function notShared(error: unknown): Problem {
  return {
    code: 'names-not-shared',
    severity: 'warning',
    text: `Other hosts do not know the newest names of this host's containers: ${textOf(error)}`,
    fix: fixOf(error) ?? 'The agent tries again; look at its log.',
  };
}

function textOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}

function fixOf(error: unknown): string | null {
  return error instanceof TsflannelError ? error.refusal.fix : null;
}
