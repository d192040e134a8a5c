/**
 * Asks other members at which address they see this host. A session keeps its addresses, so one query for each session
 * is enough. When a router gets another address, the old sessions end, and the new ones show that address.
 *
 * But a session that a member has opened through a forwarded port keeps showing the old address for as long as that
 * leads to the router. So when the data path to a member is down although its session works, this host asks once more,
 * on a connection that it opens itself.
 *
 * Only a host with a private address may be behind NAT without knowing it. So only such a host asks the learners too.
 */
import type { X509Certificate } from 'node:crypto';
import type { ReplicaId } from '../../../raft/index.ts';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { keyOf } from '../../cluster/certificates/credentials.ts';
import type { ObservedAddress } from '../../cluster/peers/public-address.ts';
import type { Replica } from '../../cluster/replica/replica.ts';
import { probe } from '../../cluster/rpc/probe.ts';
import { isPlaceholder } from '../../cluster/state/members/address-claims.ts';
import { type Member, nodeIdOf } from '../../cluster/state/members/member.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { memberByReplica } from '../../cluster/state/state.ts';
import { backoffMs } from '../../lib/async/backoff.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { type Ip, ipFamily } from '../../lib/net/ip.ts';
import { isPrivate } from '../../lib/net/private-ranges.ts';
import type { HostResources } from './host-resources.ts';

const ASK_MS = 5_000;
/** The bounds of the backoff after a query on a new connection has failed, as it does while a router reconnects. */
const RETRY_MS_MIN = 10_000;
const RETRY_MS_MAX = 300_000;

interface Query {
  /** Identifies the session that the query was sent on. */
  readonly openedMs: number;
  /**
   * What the member has reported. Undefined until the response arrives; null if the response has no
   * address.
   */
  seen?: Omit<ObservedAddress, 'observer'> | null;
  /** True if this host has opened a connection for the query since the path to the member last worked. */
  isCurrent: boolean;
  /** The address that the member reported on the session itself, as opposed to a new connection. */
  ofSession?: Ip | undefined;
  /** How often a query on a new connection has failed since the path last worked, and when the next may start. */
  failures: number;
  retryAtMs: number;
}

export interface ObservedAddressesOptions extends Pick<HostResources, 'options' | 'watcher'> {
  readonly isPathDown: (host: NodeId) => boolean;
  readonly onResponse: () => void;
}

/** A `--public-ip` at which no member sees this host any more, and the address at which they do. */
export interface OutdatedAddress {
  readonly configured: Ip;
  readonly seenAt: Ip;
}

export class ObservedAddresses {
  readonly #replica: Replica;
  readonly #host: ObservedAddressesOptions;
  #queries = new Map<ReplicaId, Query>();
  #isAskingAgain = false;

  constructor(replica: Replica, host: ObservedAddressesOptions) {
    this.#replica = replica;
    this.#host = host;
  }

  /**
   * Queries each trusted member that has a new session, and returns the addresses, in the family of `local`, at which
   * the connected members see this host. Null if there are other voters and none has responded yet.
   */
  update(local: Ip): readonly ObservedAddress[] | null {
    const replica = this.#replica;
    const { voters, learners } = replica.raft.configuration;
    const others = voters.filter((id) => id !== replica.id);
    const asked = isPrivate(local) ? [...others, ...learners] : others;
    const observers = asked.filter((id) => id !== replica.id && replica.trust.counts('own-address', id));
    const before = this.#queries;
    this.#queries = new Map();
    for (const id of observers) {
      const session = replica.sessions.with(id);
      if (session === null) continue;
      const old = before.get(id);
      this.#queries.set(id, old?.openedMs === session.openedMs ? old : this.#ask(id, session.openedMs));
    }
    this.#reviewQueries();
    const hasResponse = this.#queries.values().some(({ seen }) => seen !== undefined);
    return hasResponse || others.length === 0 ? this.#inFamilyOf(local) : null;
  }

  get problem(): Problem | null {
    const { outdated } = this;
    return outdated && problem('public-ip-outdated', outdated);
  }

  get outdated(): OutdatedAddress | null {
    const { publicIp, publicIpv6 } = this.#host.options;
    for (const configured of [publicIp, publicIpv6].filter((ip) => ip !== null)) {
      // Ignore a member that reports the configured address if the query on a new connection has failed: its session
      // may still show the old address.
      const seen = this.#inFamilyOf(
        configured,
        (query) => query.failures === 0 || query.seen?.address !== configured,
      );
      const other = seen.find(({ address, isTranslated }) => isTranslated && !isPrivate(address));
      if (other !== undefined && !seen.some(({ address }) => address === configured))
        return { configured, seenAt: other.address };
    }
    return null;
  }

  #inFamilyOf(ip: Ip, counts: (query: Query) => boolean = () => true): readonly ObservedAddress[] {
    const queries = [...this.#queries].filter(([, query]) => counts(query));
    return queries.flatMap(([id, { seen }]) => {
      const observer = memberByReplica(this.#replica.state, id);
      return observer && seen && ipFamily(seen.address) === ipFamily(ip) ? [{ ...seen, observer }] : [];
    });
  }

  #ask(id: ReplicaId, openedMs: number): Query {
    const query: Query = {
      openedMs,
      isCurrent: this.#replica.sessions.hasDialled(id),
      failures: 0,
      retryAtMs: 0,
    };
    void this.#replica.ask(id, { method: 'probe' }, deadline(ASK_MS)).then((response) => {
      if (response?.kind !== 'probe') {
        // The next update asks again.
        if (this.#queries.get(id) === query) this.#queries.delete(id);
        return;
      }
      query.ofSession = response.seenAt;
      this.#record(query, response.seenAt);
    });
    return query;
  }

  /** Repeats the queries to members whose path is down, one at a time. */
  #reviewQueries(): void {
    for (const [id, query] of this.#queries) {
      const observer = memberByReplica(this.#replica.state, id);
      if (observer === undefined || !query.seen?.isTranslated) continue;
      const isDue = !query.isCurrent && !this.#isAskingAgain && performance.now() >= query.retryAtMs;
      if (!this.#host.isPathDown(observer.nodeId)) this.#notePathUp(query);
      else if (isDue) void this.#askAgain(observer, query);
    }
  }

  /**
   * Resets a query once the path to its member works. If the session showed the `--public-ip`, that response
   * counts again: a host may receive at that address and send from another, and a working path shows that the
   * option is right.
   */
  #notePathUp(query: Query): void {
    Object.assign(query, { isCurrent: false, failures: 0, retryAtMs: 0 });
    const { publicIp, publicIpv6 } = this.#host.options;
    const { ofSession, seen } = query;
    const isConfigured = ofSession === publicIp || ofSession === publicIpv6;
    if (isConfigured && seen?.address !== ofSession) this.#record(query, ofSession);
  }

  /** Repeats a query on a new connection. Keeps the earlier response if the member accepts no connection. */
  async #askAgain({ replicaId, nodeId }: Member, query: Query): Promise<void> {
    query.isCurrent = true;
    const [endpoint] = this.#replica.directory.endpointsOf(replicaId);
    if (endpoint === undefined) return;
    const isObserver = (leaf: X509Certificate): boolean => nodeIdOf(keyOf(leaf)) === nodeId;
    this.#isAskingAgain = true;
    const response = await probe(endpoint, isObserver, deadline(ASK_MS));
    this.#isAskingAgain = false;
    if (response !== null) return this.#record(query, response.seenAt);
    const failures = query.failures + 1;
    const pauseMs = backoffMs(failures, RETRY_MS_MIN, RETRY_MS_MAX);
    Object.assign(query, { isCurrent: false, failures, retryAtMs: performance.now() + pauseMs });
    setTimeout(this.#host.onResponse, pauseMs + 1).unref();
  }

  #record(query: Query, address: Ip | undefined): void {
    const { watcher, onResponse } = this.#host;
    const isUsable = address !== undefined && !isPlaceholder(address);
    query.seen = isUsable ? { address, isTranslated: !watcher.addresses.has(address) } : null;
    onResponse();
  }
}
