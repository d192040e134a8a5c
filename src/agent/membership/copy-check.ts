/**
 * Tells a host that has moved to another address from a copy of a host, such as a cloned virtual machine. Both have the
 * member's key, so the only evidence is whether the original still runs. A host without the address of its lease
 * therefore keeps its replica from connecting, and asks the old address and the voters (src/cluster/peers/presence.ts).
 * A copy then ends its agent; a host that has moved connects, and announces its address.
 *
 * The responses also show which member is at which address, so voters that have swapped addresses find each other.
 */

import { setMaxListeners } from 'node:events';
import { setTimeout as delay } from 'node:timers/promises';
import type { Endpoint } from '../../../raft/index.ts';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { KnownMember } from '../../cluster/cluster-file.ts';
import { hasAddress, namedEndpoints, resolveEndpoints } from '../../cluster/peers/dns-names.ts';
import { knownEndpoints } from '../../cluster/peers/member-endpoints.ts';
import { askPresence, type PresenceQuery, type PresenceReport } from '../../cluster/peers/presence.ts';
import { markAsCopy } from '../../cluster/recovery/marks.ts';
import { markError, subnetInUse } from '../../cluster/recovery/stopped-host.ts';
import type { Replica } from '../../cluster/replica/replica.ts';
import { type Lease, type LeaseSnapshot, subnetsOf } from '../../cluster/state/leases/lease.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import { DEFAULT_PORT } from '../../config/limits.ts';
import { formatAddress } from '../../config/user-input.ts';
import type { InterfaceWatcher } from '../../dataplane/interface/interface-watcher.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { Worker } from '../../lib/async/worker.ts';
import { reportTo } from '../../lib/logging/log.ts';
import { cidrBase } from '../../lib/net/cidr.ts';
import type { HostResources } from './host-resources.ts';
import type { StoredMember } from './membership-state.ts';

/**
 * The shortest and longest round of queries. Once one host has responded, the round ends ROUND_MS_MIN after its start.
 */
const ROUND_MS_MIN = 1_000;
const ROUND_MS_MAX = 3_000;
/** The pause between two rounds, and between two attempts to connect within a round. */
const RETRY_MS = 1_000;
const REDIAL_MS = 250;
/** The most learners that an only voter queries in a round, and the most addresses in `#contacted`. */
const ASKED_MAX = 8;

/** True if this host no longer has the address that its lease announces or, behind NAT, the lease's local address. */
export function hasMoved(
  lease: Lease | null,
  { addresses, selection }: Pick<InterfaceWatcher, 'addresses' | 'selection'>,
): boolean {
  const { publicIp = null, publicIpv6 = null, interfaceIp = null, behindNat } = lease?.attributes ?? {};
  if (behindNat && interfaceIp !== null) return !addresses.has(interfaceIp);
  const announced = publicIp ?? publicIpv6;
  if (announced === null || addresses.has(announced)) return false;
  const isAnnounced = announced === selection?.publicIp || announced === selection?.publicIpv6;
  return !isAnnounced || (interfaceIp !== null && !addresses.has(interfaceIp));
}

/**
 * True if a starting host must be checked for being a copy. Always true behind NAT, where a copy in another private
 * network may have the same local address.
 */
export function mayBeCopy({ lastLease, watcher }: Pick<HostResources, 'lastLease' | 'watcher'>): boolean {
  return lastLease?.attributes.behindNat === true || hasMoved(lastLease, watcher);
}

export interface CopyCheckOptions {
  readonly resources: HostResources;
  readonly member: StoredMember & { readonly contacts?: readonly Endpoint[] };
  /** This host's replica; null while the database is damaged. */
  readonly replica: () => Replica | null;
  readonly leases: () => Pick<LeaseSnapshot<unknown>, 'index' | 'own' | 'peers'> | null;
  /** Called after each round that has not found this host to be a copy. */
  readonly onChange: () => void;
}

/**
 * The state of the check. `checking`: the first round at this address is under way. `unconfirmed`: no member
 * has responded; the data plane runs, because it must not depend on other hosts. `passed`: this host may act
 * as the member.
 */
export type CopyCheckState = 'checking' | 'unconfirmed' | 'passed';

export class CopyCheck implements AsyncDisposable {
  readonly #options: CopyCheckOptions;
  readonly #worker: Worker;
  /** The addresses of members whose connections were turned down while the check was under way. */
  readonly #contacted = new Set<string>();
  #state: CopyCheckState = 'checking';
  /** The addresses and the replica to which `#state` applies. */
  #subject: { readonly addresses: string; readonly replica: Replica | null } | null = null;
  /** Aborted when `#subject` changes, because an earlier round may take this host's own sessions for the original's. */
  #outdated = new AbortController();
  /** True until a host behind NAT has passed its first check. */
  #isStartingBehindNat: boolean;
  /** Counts the rounds, so that successive rounds query different learners. */
  #turn = 0;

  constructor(options: CopyCheckOptions) {
    this.#options = options;
    this.#isStartingBehindNat = options.resources.lastLease?.attributes.behindNat === true;
    const { log } = options.resources.start;
    this.#worker = new Worker({
      run: () => this.#check(this.#outdated.signal),
      onError: reportTo(
        log,
        'copy-check-failed',
        'Cannot check whether this host is a clone of another host.',
      ),
    });
  }

  get state(): CopyCheckState {
    return this.#state;
  }

  get problem(): Problem | null {
    const { watcher, options, lastLease } = this.#options.resources;
    const { selection } = watcher;
    if (this.#state !== 'unconfirmed' || selection === null || !this.#hasMoved()) return null;
    const address = `${selection.publicIp ?? selection.publicIpv6}`;
    const outer = lastLease?.attributes.behindNat ? 'PUBLIC-ADDRESS' : address;
    const contact = options.port === DEFAULT_PORT ? outer : formatAddress(outer, options.port);
    const isOnlyVoter = this.#otherVoters().length === 0;
    return problem('address-unconfirmed', { address, contact: isOnlyVoter ? contact : null });
  }

  /**
   * Restarts the check if the addresses or the replica have changed. Call it at the start, and after each
   * change of the interface or the replica.
   */
  update(): void {
    const { resources, replica } = this.#options;
    const { selection } = resources.watcher;
    const addresses = [selection?.publicIp, selection?.publicIpv6, selection?.host.address].join();
    if (addresses === this.#subject?.addresses && replica() === this.#subject.replica) return;
    this.#subject = { addresses, replica: replica() };
    this.#outdated.abort();
    this.#outdated = new AbortController();
    this.#contacted.clear();
    if (!this.#isStartingBehindNat && !this.#hasMoved()) {
      this.#pass();
      return;
    }
    this.#state = 'checking';
    replica()?.sessions.hold((address) => {
      if (this.#contacted.size < ASKED_MAX) this.#contacted.add(address);
      this.#worker.wake();
    });
    this.#worker.wake();
  }

  [Symbol.asyncDispose](): Promise<void> {
    this.#outdated.abort();
    return this.#worker.close();
  }

  #hasMoved(): boolean {
    const { resources, leases } = this.#options;
    return hasMoved(leases()?.own ?? null, resources.watcher);
  }

  #pass(): void {
    this.#isStartingBehindNat = false;
    this.#state = 'passed';
    this.#options.replica()?.sessions.release(this.#options.resources.watcher.addresses);
  }

  async #check(signal: AbortSignal): Promise<void> {
    if (this.#state === 'passed' || signal.aborted) return;
    const { resources, member, replica, onChange } = this.#options;
    const { dataDir } = resources.start;
    const self = member.identity.nodeId;
    const [voters, peers] = [this.#otherVoters(), this.#peers()];
    // A member that has contacted this host is queried in this round, and the check then passes even if that member
    // does not respond.
    const isInReach = this.#contacted.size > 0;
    const isVoter = (id: NodeId): boolean => voters.some(({ nodeId }) => nodeId === id);
    const isKnown = (id: NodeId): boolean => isVoter(id) || peers.some(({ nodeId }) => nodeId === id);
    const query = { identity: member.identity, pingsSubnet: this.#isSubnetAbsent(), isKnown };
    await this.#refreshArp();
    await this.#advertiseIpv6();
    // The start of the data plane waits for the first round, which therefore must not wait for a name server.
    const given = [...(member.contacts ?? []), ...namedEndpoints(voters)];
    const usable = this.#state === 'checking' ? given.filter(hasAddress) : given;
    const contacts = await resolveEndpoints(usable, deadline(ROUND_MS_MAX, signal));
    const reports = await askAll(this.#endpoints(voters, peers, contacts), query, signal);
    await this.#refreshArp(); // for the neighbours that the kernel has learned meanwhile
    if (signal.aborted) return;
    const found = reports
      .filter(
        (report) =>
          report.found !== 'nothing' && (report.nodeId === self || this.#reportCounts(report.nodeId)),
      )
      .map((report) => report.found);
    if (found.includes('agent')) {
      await markAsCopy(dataDir, member.membership).finally(() =>
        resources.disqualification.abort(markError(dataDir, { kind: 'copy' })),
      );
      return;
    }
    if (found.includes('subnet')) return resources.disqualification.abort(subnetInUse(dataDir));
    const others = reports.filter(({ nodeId }) => nodeId !== self);
    for (const { nodeId, endpoint } of others) replica()?.directory.foundAt(nodeId, endpoint);
    if (others.length > 0 || isInReach || voters.length + peers.length === 0) this.#pass();
    else {
      this.#state = 'unconfirmed';
      this.#worker.wake(RETRY_MS);
    }
    onChange();
  }

  /** Whether `reporter` is trusted when it reports that this host is a copy. */
  #reportCounts(reporter: NodeId): boolean {
    const replica = this.#options.replica();
    const member = replica?.state?.members.get(reporter);
    if (replica !== null && member !== undefined)
      return replica.trust.countsOrReport('copy', member.replicaId);
    // Without the member records, only cluster.json tells the roles.
    return this.#otherVoters().some(({ nodeId }) => nodeId === reporter);
  }

  /**
   * Refreshes the neighbours' ARP entries for this host. Otherwise responses go to the machine that had this
   * host's address before.
   */
  async #refreshArp(): Promise<void> {
    const { system, watcher } = this.#options.resources;
    if (watcher.selection !== null) await system.refreshArp(watcher.selection.host.index);
  }

  /**
   * Advertises a new IPv6 address to the neighbours, as `#refreshArp` does for IPv4. Only in the first round,
   * because every machine on the link receives the advertisement.
   */
  async #advertiseIpv6(): Promise<void> {
    const { resources, leases } = this.#options;
    const { selection } = resources.watcher;
    if (this.#state !== 'checking' || selection?.publicIpv6 == null) return;
    const announced = leases()?.own?.attributes.publicIpv6 ?? null;
    const { address6, index } = selection.host;
    if (announced === null || announced === selection.publicIpv6 || address6 === null) return;
    const mac = (await resources.kernel.read()).links.find((link) => link.index === index)?.mac ?? null;
    if (mac !== null) resources.system.advertiseAddress(address6, mac, index);
  }

  /**
   * Whether this kernel has no address in the host's subnet, so that a reply to a ping of the subnet must
   * come from another machine. Otherwise this kernel may reply itself, although the ping is sent to the old
   * address: through a stale ARP entry, or because WireGuard follows a peer that moves.
   */
  #isSubnetAbsent(): boolean {
    const { resources, leases } = this.#options;
    const own = leases()?.own;
    const { addresses } = resources.watcher;
    return (
      this.#state === 'checking' &&
      own != null &&
      !subnetsOf(own).some((subnet) => addresses.has(cidrBase(subnet)))
    );
  }

  /** The member records; null while the replica, which has no quorum yet, knows less than the files on disk. */
  #members(): ClusterState['members'] | null {
    const { replica, leases } = this.#options;
    const state = replica()?.state ?? null;
    return state !== null && state.index >= (leases()?.index ?? 0) ? state.members : null;
  }

  #otherVoters(): readonly KnownMember[] {
    const { replica, member } = this.#options;
    const voters = (this.#members() && replica()?.knownVoters()) ?? member.membership.known;
    return voters.filter(({ nodeId }) => nodeId !== member.identity.nodeId);
  }

  /** The leases of the other members. */
  #peers(): readonly Lease[] {
    const members = this.#members();
    return (this.#options.leases()?.peers ?? []).filter(({ nodeId }) => members?.has(nodeId) ?? true);
  }

  #endpoints(
    voters: readonly KnownMember[],
    peers: readonly Lease[],
    contacts: readonly Endpoint[],
  ): readonly Endpoint[] {
    const { resources, replica, leases } = this.#options;
    const { port } = resources.options;
    const own = leases()?.own;
    const first = (this.#turn++ * ASKED_MAX) % Math.max(1, peers.length);
    const learners = voters.length > 0 ? [] : [...peers, ...peers].slice(first, first + ASKED_MAX);
    const asked = [...(own && this.#hasMoved() ? [own] : []), ...learners];
    const ofLeases = asked.flatMap(({ nodeId, attributes: { publicIp, publicIpv6, interfaceIp } }) => {
      const host = publicIp ?? publicIpv6;
      if (host === null) return [];
      const endpoint = { host, port: replica()?.state?.members.get(nodeId)?.port ?? port };
      return [{ endpoint, localAddress: interfaceIp ?? undefined }];
    });
    const { address, address6 } = resources.watcher.selection?.host ?? {};
    const all = [
      ...knownEndpoints([...ofLeases, ...voters], [address, address6]),
      ...contacts,
      ...[...this.#contacted].map((host) => ({ host, port })),
    ];
    return [...new Map(all.map((endpoint) => [`${endpoint.host} ${endpoint.port}`, endpoint])).values()];
  }
}

/** Asks all endpoints at once. The old address of a host that has moved never responds, so the round does not wait for all. */
async function askAll(
  endpoints: readonly Endpoint[],
  query: PresenceQuery,
  signal: AbortSignal,
): Promise<readonly PresenceReport[]> {
  const reports: PresenceReport[] = [];
  const enough = new AbortController();
  signal.addEventListener('abort', () => enough.abort(), { signal: enough.signal });
  const limit = deadline(ROUND_MS_MAX, enough.signal);
  setMaxListeners(0, limit);
  const endMs = performance.now() + ROUND_MS_MIN;
  const minimum = delay(ROUND_MS_MIN, undefined, { ref: false });
  const asked = endpoints.map(async (endpoint) => {
    let report = await askPresence(endpoint, query, limit);
    // The original may be starting at this very moment, and not listen yet.
    while (report === null && performance.now() < endMs && !limit.aborted) {
      await delay(REDIAL_MS);
      report = await askPresence(endpoint, query, limit);
    }
    if (report === null) return;
    reports.push(report);
    if (report.nodeId !== query.identity.nodeId) void minimum.then(() => enough.abort());
  });
  await Promise.all(asked).finally(() => enough.abort());
  return reports;
}
