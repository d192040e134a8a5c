/**
 * Keeps the kernel's tables for networks with a policy up to date. They stay when the agent stops. If nft rejects an
 * update, the tables are removed, and restriction-tables.ts then blocks all traffic on the networks with an enforced
 * policy.
 */

import { isDeepStrictEqual } from 'node:util';
import { type FactsOf, problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { bridgeOf } from '../../cluster/state/networks/named-network.ts';
import { FrameTables } from '../../dataplane/firewall/drivers/frame-tables.ts';
import { isEnforced } from '../../dataplane/firewall/rules/restricted/restriction-tables.ts';
import { unlessBug } from '../../lib/async/supervisor.ts';
import { Worker } from '../../lib/async/worker.ts';
import { cached, reuse } from '../../lib/collections/immutable.ts';
import { messageOf } from '../../lib/errors.ts';
import type { Log } from '../../lib/logging/log.ts';
import { cidrContains } from '../../lib/net/cidr.ts';
import type { Table } from '../../linux/firewall/nft/nft-description.ts';
import type { NftTables } from '../../linux/firewall/nft/nft-tables.ts';
import type { System } from '../../linux/system.ts';
import type { Catalog, Feature } from '../catalog/catalog.ts';
import { awaitsConfirmation } from '../catalog/unconfirmed.ts';
import { POLICY_TABLE } from './attempt-record.ts';
import { COLLECT_MS } from './attempt-sets.ts';
import { type Bindings, readBindings } from './bindings.ts';
import type { ContainerPorts } from './container-ports.ts';
import { DenialKeeper } from './denial-keeper.ts';
import {
  allPolicyNetworks,
  networksWithPeers,
  type PolicyNetwork,
  policyNetworks,
} from './policy-networks.ts';
import { policyTables } from './policy-table.ts';
import { type Binding, portTables } from './port-table.ts';
import { beyondLimit, policyProblems } from './problems.ts';
import type { ReuseGuard } from './reuse/reuse-guard.ts';

export interface EnforcerOptions {
  readonly tables: Pick<NftTables, 'claim' | 'deleteElements'>;
  readonly system: Pick<System, 'broadcastArp' | 'readExpiringElements'>;
  /** The search that it shares with the guard. */
  readonly search: ContainerPorts;
  /** Supplies the owners' ports, which go into the same `bridge` table. */
  readonly guard: Pick<ReuseGuard, 'ports' | 'error' | 'flush'>;
  readonly denialFile: string;
  readonly log: Log;
}

type Obstacle = FactsOf<'policy-outdated'>['cause'];

/**
 * How long a new container's rules wait for other hosts to confirm its identity. That saves a second write, and avoids
 * dropping its first datagrams.
 */
const CONFIRMATION_MS = 150;

/** Replaces the tables if nft rejects an update. The earlier tables might permit what has been revoked. */
const NOTHING_PERMITTED: readonly Table[] = [];

const cachedPolicyTables = cached(policyTables);

export class Enforcer implements Feature {
  readonly denials: DenialKeeper;
  readonly #system: EnforcerOptions['system'];
  readonly #search: ContainerPorts;
  readonly #guard: EnforcerOptions['guard'];
  readonly #log: Log;
  readonly #tables: FrameTables;
  readonly #writer: Worker;
  #catalog: Catalog | null = null;
  /** Why the policy rules cannot be updated as containers change; null if they can. */
  #obstacle: Obstacle | null = null;
  #networks: readonly PolicyNetwork[] | null = null;
  #withPeers: readonly PolicyNetwork[] | undefined;
  #bindings: Bindings = { bound: [], unbound: [] };
  /** The catalog from which the bindings were read. */
  #boundFor: Catalog | null = null;
  #havePortsChanged = false;
  /** Set while the database is damaged and no policy is known. The owners' ports must still follow the containers. */
  #hasOnlyPorts = false;
  /** Resolves when the next write that begins has ended. */
  #nextWrite = Promise.withResolvers<void>();

  constructor({ tables, system, search, guard, denialFile, log }: EnforcerOptions) {
    this.#guard = guard;
    this.#system = system;
    this.#search = search;
    this.#log = log;
    // One transaction for both families, so that an address never has one container's port and another's permissions.
    this.#tables = new FrameTables(tables.claim(POLICY_TABLE, ['ip', 'bridge']));
    this.denials = new DenialKeeper({
      path: denialFile,
      tables,
      system,
      onError: (error) => log.warn('denials-not-saved', messageOf(error)),
    });
    this.#writer = new Worker({
      run: () => {
        const { resolve } = this.#nextWrite;
        this.#nextWrite = Promise.withResolvers();
        return this.#write().finally(resolve);
      },
      intervalMs: COLLECT_MS,
      // Rethrow a bug instead of logging it, because the tables might still permit what has been revoked.
      onError: unlessBug((error) => log.warn('policy-not-applied', messageOf(error))),
    });
  }

  /** Why the kernel lacks the rules for one of these networks or its containers; null if it has them all. */
  failureOn(networkIds: readonly string[]): Problem | null {
    if (this.#obstacle !== null) return problem('policy-outdated', { cause: this.#obstacle });
    const error = this.#policyError();
    if (error !== null) return problem('policy-not-applied', { reason: messageOf(error) });
    const unbound = this.#bindings.unbound.filter(({ networkId }) => networkIds.includes(networkId));
    const containers = unbound.map(({ name }) => name);
    if (containers.length > 0) return problem('containers-not-admitted', { cause: 'no-port', containers });
    return this.#catalog && beyondLimit(this.#catalog, networkIds);
  }

  get problems(): readonly Problem[] {
    const failure = this.failureOn(this.#catalog?.settings.policedNetworks ?? []);
    const warnings = this.#catalog === null ? [] : policyProblems(this.#catalog);
    if (failure !== null) return [failure, ...warnings];
    const error = this.#tables.claim.error ?? this.#guard.error;
    return error === null
      ? warnings
      : [problem('addresses-unguarded', { reason: messageOf(error) }), ...warnings];
  }

  update(catalog: Catalog): void {
    // Leave the previous agent's tables in place until this agent has caught up: they are more recent than the catalog.
    if (!catalog.isCaughtUp) return;
    const networks = policyNetworks(catalog);
    this.#obstacle = networks.length === 0 ? null : obstacleIn(catalog);
    this.#hasOnlyPorts = networks.length === 0 && !catalog.knowsCluster;
    if (this.#hasOnlyPorts) this.#writer.wake();
    if (this.#obstacle !== null || !catalog.knowsCluster) return;
    const mayHaveNewPorts = networks.length > 0 && catalog.local !== this.#catalog?.local;
    this.#catalog = catalog;
    if (!mayHaveNewPorts && isDeepStrictEqual(networks, this.#networks)) return;
    this.#networks = networks;
    void this.writeSoon();
  }

  /** Writes the tables at once, or when a new container's confirmations are due. Resolves after that attempt. */
  writeSoon(): Promise<void> {
    const { promise } = this.#nextWrite;
    if (this.#catalog !== null && awaitsConfirmation(this.#catalog)) this.#writer.wake(CONFIRMATION_MS);
    else void this.#writer.finish();
    return promise;
  }

  followPorts(): void {
    if (!this.#networks?.length) return;
    this.#havePortsChanged = true;
    void this.writeSoon();
  }

  /** Resolves with whether a write for the last catalog has ended. `failureOn` tells whether it failed. */
  async flush(): Promise<boolean> {
    await this.#writer.finish();
    return this.#catalog !== null || this.#obstacle !== null;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#writer.close();
    await this.denials.close();
  }

  async #write(): Promise<void> {
    if (this.#guard.ports === null) await this.#guard.flush();
    const catalog = this.#catalog;
    const networks = this.#networks;
    if (catalog === null || networks === null) return await this.#writeOnlyPorts();
    // Leave the previous agent's ports in place until the containers are known, unless a policy has to be lifted.
    if (this.#guard.ports === null && networks.length === 0 && !(await this.#hasPolicyRules())) return;
    const knownPorts = new Set(this.#bindings.bound.map(({ port }) => port));
    const hasNewSettings = catalog.settings !== this.#boundFor?.settings;
    if (hasNewSettings || this.#havePortsChanged || catalog.local !== this.#boundFor?.local) {
      this.#havePortsChanged = false;
      // If the read fails, the next run repeats it.
      this.#boundFor = null;
      this.#bindings = await readBindings(this.#search, catalog.local ?? [], networks, this.#bindings);
      this.#boundFor = catalog;
    }
    const enforced = networks.filter(isEnforced);
    const bound = this.#bindings.bound.filter(({ address }) =>
      enforced.some(({ slice }) => cidrContains(slice, address)),
    );

    // New settings may replace the tables, so collect their denials first. Otherwise collect later, to not delay a new
    // container.
    if (hasNewSettings) await this.denials.collect(allPolicyNetworks(catalog));
    const packetTables = this.#packetTables(catalog);
    await this.#tables.set(
      (match) => [...packetTables, ...portTables(networks, bound, match, this.#guard.ports ?? undefined)],
      NOTHING_PERMITTED,
    );
    this.#relearnMacs(
      enforced,
      bound.filter(({ port }) => !knownPorts.has(port)),
    );
    if (!hasNewSettings) await this.denials.collect(allPolicyNetworks(catalog));
  }

  /** Why the policies' tables are not in the kernel as wanted; null if they are. */
  #policyError(): unknown {
    const { claim } = this.#tables;
    if (this.#networks?.length) return claim.error ?? this.#writer.error;
    // Without any policy, nft's error counts only if the tables of the last one may still be in the kernel.
    return claim.choice === null ? claim.error : null;
  }

  async #writeOnlyPorts(): Promise<void> {
    const { ports } = this.#guard;
    if (!this.#hasOnlyPorts || ports === null || (await this.#hasPolicyRules())) return;
    await this.#tables.set((match) => portTables([], [], match, ports), NOTHING_PERMITTED);
  }

  async #hasPolicyRules(): Promise<boolean> {
    return (await this.#tables.claim.inspect()).state !== 'missing';
  }

  /**
   * The tables that check packets. They are cached, because most changes in a large cluster concern no local
   * container, and leave them the same.
   */
  #packetTables(catalog: Catalog): readonly Table[] {
    this.#withPeers = reuse(this.#withPeers, networksWithPeers(catalog));
    return cachedPolicyTables(this.#withPeers);
  }

  /**
   * Sends ARP requests for the addresses of new containers. Their own ARP announcements were dropped before they had
   * rules, so this host may still have the MAC of an address's previous owner.
   */
  #relearnMacs(networks: readonly PolicyNetwork[], added: readonly Binding[]): void {
    try {
      for (const network of networks) {
        const here = added.filter(({ address }) => cidrContains(network.slice, address));
        this.#system.broadcastArp(
          bridgeOf(network),
          here.map(({ address }) => ({ sender: network.gateway, target: address })),
        );
      }
    } catch (error) {
      this.#log.warn('arp-not-sent', messageOf(error));
    }
  }
}

function obstacleIn({ knowsCluster, local }: Catalog): Obstacle | null {
  if (!knowsCluster) return 'no-database';
  return local === null ? 'no-runtime' : null;
}
