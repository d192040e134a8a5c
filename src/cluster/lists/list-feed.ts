/**
 * The lists that this agent offers to others, in the order of their last change. It keeps no state for a
 * reader: the reader's revision suggests which version it has, and digests catch a wrong guess. No I/O.
 */
import { MEMBERS_MAX } from '../../config/limits.ts';
import { cached } from '../../lib/immutable.ts';
import type { ListsPage, ListsRequest, Offer, SentOffer, Update } from '../rpc/list-protocol.ts';
import { sizeOf } from '../state/containers/digest.ts';
import { changesBetween, EMPTY_LIST, type HostList, listDigest } from '../state/containers/host-list.ts';
import type { NodeId } from '../state/members/node-id.ts';

/** A reader that is further behind fetches the whole list, unless its log has it. */
const VERSIONS_KEPT = 8;
/** A page ends with the update that takes it to this size, so that Raft's messages do not wait behind it. */
const PAGE_BYTES = 128 << 10;
/** The size of an update without its patch, rounded up. */
const UPDATE_BYTES = 256;

interface Entry {
  readonly revision: number;
  readonly offer: Offer | null;
  /** The last lists that were offered, the oldest first. */
  readonly versions: readonly (Offer & { readonly revision: number })[];
}

type HostEntry = readonly [NodeId, Entry];

export class ListFeed {
  readonly #ownId: NodeId;
  readonly #run: string;
  /** In the order of their revisions. */
  readonly #entries = new Map<NodeId, Entry>();
  #revision = 0;
  /** The result of the last search. Hundreds of readers are at the same revision. */
  #recent: { readonly since: number; readonly entries: readonly HostEntry[] } | null = null;

  constructor(ownId: NodeId, run: string) {
    this.#ownId = ownId;
    this.#run = run;
  }

  get revision(): number {
    return this.#revision;
  }

  get offersOwn(): boolean {
    return (this.#entries.get(this.#ownId)?.offer ?? null) !== null;
  }

  /** Offers a host's list, or withdraws it. Returns whether that is a change. */
  set(host: NodeId, offer: Offer | null): boolean {
    const before = this.#entries.get(host);
    if (isSameVersion(before?.offer ?? null, offer)) return false;
    const revision = ++this.#revision;
    const versions = offer === null ? [] : [...(before?.versions ?? []), { ...offer, revision }];
    this.#recent = null;
    this.#entries.delete(host);
    this.#entries.set(host, { revision, offer, versions: versions.slice(-VERSIONS_KEPT) });
    if (this.#entries.size > MEMBERS_MAX) this.#forgetOldestWithdrawal();
    return true;
  }

  /** The next page for a reader; null if there is nothing to tell it. */
  page(request: ListsRequest): ListsPage | null {
    const isFirst = request.run !== this.#run;
    const since = isFirst ? 0 : request.since;
    const missing = new Set(request.missing);
    const updates: Update[] = [];
    let revision = since;
    let bytes = 0;
    for (const [nodeId, entry] of this.#entriesFor(request, since)) {
      if (entry.revision <= since && !missing.has(nodeId)) continue;
      const known = entry.versions.findLast((version) => version.revision <= since);
      const offer = entry.offer && encode(entry.offer, missing.has(nodeId) ? EMPTY_LIST : known?.list);
      updates.push({ nodeId, offer });
      revision = Math.max(revision, entry.revision);
      bytes += UPDATE_BYTES + (offer?.patch ? sizeOf([offer.patch]) : 0);
      if (bytes >= PAGE_BYTES) break;
    }
    return updates.length > 0 || isFirst ? { run: this.#run, revision, updates } : null;
  }

  /** The version of this host's list that a reader has, as its request shows; 0 for none. */
  ownSequenceAt({ run, since, missing }: ListsRequest): number {
    if (run !== this.#run || missing.includes(this.#ownId)) return 0;
    const versions = this.#entries.get(this.#ownId)?.versions ?? [];
    return versions.findLast(({ revision }) => revision <= since)?.sequence ?? 0;
  }

  #entriesFor({ all, missing }: ListsRequest, since: number): Iterable<HostEntry> {
    if (all) return missing.length > 0 ? this.#entries : this.#changedSince(since);
    const own = this.#entries.get(this.#ownId);
    return own === undefined ? [] : [[this.#ownId, own]];
  }

  #changedSince(since: number): readonly HostEntry[] {
    if (since === this.#revision) return [];
    if (this.#recent?.since !== since)
      this.#recent = { since, entries: [...this.#entries].filter(([, { revision }]) => revision > since) };
    return this.#recent.entries;
  }

  #forgetOldestWithdrawal(): void {
    const [host] = [...this.#entries].find(([, { offer }]) => offer === null) ?? [];
    if (host !== undefined) this.#entries.delete(host);
  }
}

function isSameVersion(a: Offer | null, b: Offer | null): boolean {
  return a?.run === b?.run && a?.sequence === b?.sequence && a?.isRelayed === b?.isRelayed;
}

/** `base` is the list that the reader probably has. Without one it tries its log first. */
function encode({ list, ...version }: Offer, base: HostList | undefined): SentOffer {
  const offer = { ...version, digest: listDigest(list) };
  if (base === undefined || listDigest(base) === offer.digest) return offer;
  return { ...offer, patch: patchTo(list)(base) };
}

/** Hundreds of readers get the same patch. */
const patchTo = cached((list: HostList) =>
  cached((base: HostList) => ({ base: listDigest(base), changes: changesBetween(base, list) })),
);
