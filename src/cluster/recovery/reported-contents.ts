/**
 * Caches the contents of other members' copies of the cluster state, as they last reported them. A running agent
 * uses them to list the changes that a recovery or rejoin would discard.
 */
import type { Losses } from '../../api/problems/losses.ts';
import { deadline } from '../../lib/async/deadline.ts';
import type { Replica } from '../replica/replica.ts';
import { requestHistory } from './history-request.ts';
import { type Contents, contentsIn, contentsOf, lossesOf, type NamedContents } from './losses.ts';

const REQUEST_MS = 3_000;

/** A host, by its node id. */
interface Host {
  readonly id: string;
  readonly name: string;
}

export class ReportedContents {
  readonly #replica: Replica;
  /** The last report of each host, by node id. */
  #reported: ReadonlyMap<string, Contents> = new Map();

  constructor(replica: Replica) {
    this.#replica = replica;
  }

  /** Queries these hosts, and forgets all others. One that does not respond keeps its last report. */
  async refresh(hosts: readonly Host[], signal: AbortSignal): Promise<void> {
    const replica = this.#replica;
    const wanted = new Set(hosts.map(({ id }) => id));
    wanted.delete(replica.identity.nodeId);
    const members = wanted.size === 0 ? [] : [...(replica.state?.members.values() ?? [])];

    const requests = members
      .filter(({ nodeId }) => wanted.has(nodeId))
      .map(async (member) => {
        const query = { wantsInventory: true } as const;
        const response = await requestHistory(replica, member, query, deadline(REQUEST_MS, signal));
        const contents = contentsIn(response) ?? this.#reported.get(member.nodeId);
        return contents === undefined ? [] : [[member.nodeId, contents] as const];
      });
    this.#reported = new Map((await Promise.all(requests)).flat());
  }

  /** The changes that `others` lose if the state of `kept` replaces theirs; null if the state of `kept` is unknown. */
  losses(kept: Host, others: readonly Host[]): Losses | null {
    const [contents] = this.#contentsOf(kept);
    if (contents === undefined) return null;
    const reported = others.flatMap((host) => this.#contentsOf(host));
    return { kept: kept.name, losses: lossesOf(contents, reported) };
  }

  /**
   * The contents of a host's state; empty if unknown. This host's own state is read again, so a change that
   * the user has repeated here is no longer named as lost.
   */
  #contentsOf({ id, name }: Host): readonly NamedContents[] {
    const { identity, state } = this.#replica;
    const contents = id === identity.nodeId && state !== null ? contentsOf(state) : this.#reported.get(id);
    return contents === undefined ? [] : [{ ...contents, name }];
  }
}
