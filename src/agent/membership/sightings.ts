/**
 * Asks other members at which address they see this host. A session keeps its addresses, so one query for each session
 * is enough. When a router gets another address, the old sessions end, and the new ones show that address.
 *
 * Only a host with a private address may be behind NAT without knowing it, so no other asks its learners.
 */
import type { ReplicaId } from '../../../raft/index.ts';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { Sighting } from '../../cluster/peers/public-address.ts';
import type { Replica } from '../../cluster/replica/replica.ts';
import { isPlaceholder } from '../../cluster/state/members/address-claims.ts';
import { memberByReplica } from '../../cluster/state/state.ts';
import { deadline } from '../../lib/deadline.ts';
import { type Ip, ipFamily } from '../../lib/net/ip.ts';
import { isPrivate } from '../../lib/net/private-ranges.ts';
import type { HostResources } from './host-resources.ts';

const ASK_MS = 5_000;

interface Query {
  /** Identifies the session that the query was sent on. */
  readonly openedMs: number;
  /** Undefined until the response arrives; null if the member runs an older version, which reports no address. */
  seen?: Omit<Sighting, 'witness'> | null;
}

export class Sightings {
  readonly #replica: Replica;
  readonly #resources: Pick<HostResources, 'options' | 'watcher'>;
  readonly #onResponse: () => void;
  #queries = new Map<ReplicaId, Query>();

  constructor(
    replica: Replica,
    resources: Pick<HostResources, 'options' | 'watcher'>,
    onResponse: () => void,
  ) {
    this.#replica = replica;
    this.#resources = resources;
    this.#onResponse = onResponse;
  }

  /**
   * Queries the witnesses with new sessions, and returns what the connected ones have said in the family of `local`. Null
   * if there are other voters and none has responded yet.
   */
  update(local: Ip): readonly Sighting[] | null {
    const replica = this.#replica;
    const { voters, learners } = replica.raft.configuration;
    const others = voters.filter((id) => id !== replica.id);
    const asked = isPrivate(local) ? [...others, ...learners] : others;
    const witnesses = asked.filter((id) => id !== replica.id && replica.trust.counts('own-address', id));
    const before = this.#queries;
    this.#queries = new Map();
    for (const id of witnesses) {
      const session = replica.sessions.with(id);
      if (session === null) continue;
      const old = before.get(id);
      this.#queries.set(id, old?.openedMs === session.openedMs ? old : this.#ask(id, session.openedMs));
    }
    const hasResponse = [...this.#queries.values()].some(({ seen }) => seen !== undefined);
    return hasResponse || others.length === 0 ? this.#inFamilyOf(local) : null;
  }

  /** The problem of a `--public-ip` at which no member sees this host any more. */
  get problem(): Problem | null {
    const { publicIp, publicIpv6 } = this.#resources.options;
    for (const configured of [publicIp, publicIpv6].filter((ip) => ip !== null)) {
      const seen = this.#inFamilyOf(configured);
      const other = seen.find(({ address, isTranslated }) => isTranslated && !isPrivate(address));
      if (other !== undefined && !seen.some(({ address }) => address === configured))
        return problem('public-ip-outdated', { configured, seenAt: other.address });
    }
    return null;
  }

  #inFamilyOf(ip: Ip): readonly Sighting[] {
    return [...this.#queries].flatMap(([id, { seen }]) => {
      const witness = memberByReplica(this.#replica.state, id);
      return witness && seen && ipFamily(seen.address) === ipFamily(ip) ? [{ ...seen, witness }] : [];
    });
  }

  #ask(id: ReplicaId, openedMs: number): Query {
    const query: Query = { openedMs };
    void this.#replica.ask(id, { method: 'probe' }, deadline(ASK_MS)).then((response) => {
      if (response?.kind !== 'probe') {
        // The next update asks again.
        if (this.#queries.get(id) === query) this.#queries.delete(id);
        return;
      }
      const { seenAt: address } = response;
      const { addresses } = this.#resources.watcher;
      const isUsable = address !== undefined && !isPlaceholder(address);
      query.seen = isUsable ? { address, isTranslated: !addresses.has(address) } : null;
      this.#onResponse();
    });
    return query;
  }
}
