/**
 * Keeps track of the interface and the address that carry this host's traffic to other hosts. They are chosen by the
 * options, and chosen again whenever links or addresses change. A missing interface is a state and not an error,
 * because at boot it may appear later. Only `init` and `join` need the interface at once.
 */

import { randomBytes } from 'node:crypto';
import { isDeepStrictEqual } from 'node:util';
import type { AgentOptions } from '../../config/agent-options.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { Worker } from '../../lib/async/worker.ts';
import { EXIT, TsflannelError, type UserError, userError } from '../../lib/errors.ts';
import type { Log } from '../../lib/logging/log.ts';
import { type Interfaces, isDown } from '../../lib/net/bridges.ts';
import { type Cidr, cidrContains, hostCidr } from '../../lib/net/cidr.ts';
import type { Family, Ip } from '../../lib/net/ip.ts';
import type { Link } from '../../lib/net/link.ts';
import { isAddressHolder } from '../../lib/net/uplinks.ts';
import { type Kernel, type KernelEvent, rethrowUnlessBusy } from '../../linux/kernel.ts';
import { ROUTE_PROTOCOL } from '../../linux/ownership.ts';
import { RUNTIME_BRIDGES } from '../../runtime/names.ts';
import { isVxlanDeviceName } from '../tunnels/vxlan.ts';
import { type InterfaceFacts, readInterfaceFacts, sampleHosts } from './interface-facts.ts';
import {
  type HostInterface,
  type InterfaceCriteria,
  type InterfaceSelection,
  type InterfaceSelectionResult,
  isNamed,
  type LastInterface,
  missingFamilies,
  selectInterface,
} from './interface-selection.ts';

/** The addresses and address families that a command knows of the cluster. They help to choose the interface. */
export type InterfaceHints = Pick<InterfaceCriteria, 'joins' | 'peers' | 'families'>;

type PublicIps = Pick<InterfaceCriteria, 'publicIp' | 'publicIpv6'>;

export interface InterfaceWatcherOptions extends InterfaceHints {
  readonly kernel: Kernel;
  readonly options: AgentOptions;
  readonly last: LastInterface;
  readonly log: Log;
}

/** The delay between a kernel event and choosing the interface again: renewing an address removes and re-adds it. */
const SETTLE_MS = 50;
/** The longer delay after a change of routes, because a routing daemon may make many changes. */
const ROUTES_SETTLE_MS = 250;
/**
 * How many previously chosen addresses are remembered: enough to return to the original address after one or two
 * secondary addresses have stood in for it.
 */
const ADDRESSES_MAX = 8;

export class InterfaceWatcher {
  readonly #options: InterfaceWatcherOptions;
  readonly #worker: Worker;
  readonly #stopListening: () => void;
  readonly #listeners = new Set<() => void>();
  #families: readonly Family[];
  #last: LastInterface;
  #publicIps: PublicIps = { publicIp: null, publicIpv6: null };
  #network: InterfaceFacts;
  #result: InterfaceSelectionResult;

  static async start(options: InterfaceWatcherOptions): Promise<InterfaceWatcher> {
    return new InterfaceWatcher(options, await readInterfaceFacts(options.kernel, criteriaOf(options)));
  }

  private constructor(options: InterfaceWatcherOptions, network: InterfaceFacts) {
    this.#options = options;
    this.#families = options.families;
    this.#last = options.last;
    this.#network = network;
    this.#result = this.#choose();
    this.#worker = new Worker({
      run: async () => {
        this.#network = await readInterfaceFacts(options.kernel, this.#criteria);
        this.#chooseAgain();
      },
      // An agent that cannot follow its interface would announce a stale address, so it ends and is started again.
      onError: rethrowUnlessBusy,
    });
    this.#watchRoutes();
    this.#stopListening = options.kernel.onEvent((event) => this.#onEvent(event));
  }

  get selection(): InterfaceSelection | null {
    return this.#result.ok ? this.#result.selection : null;
  }

  /** The name of the interface to look for at the next start. Never a temporary substitute for a missing interface. */
  get preferred(): string | null {
    return this.#last.iface;
  }

  /** True if no option selects the interface. */
  get isDetected(): boolean {
    return !isNamed(this.#criteria);
  }

  /** True if the detected interface does not exist now, and no other is used in its place. */
  get isGone(): boolean {
    const exists = this.#network.links.some(({ name }) => name === this.#last.iface);
    return this.isDetected && !this.#result.ok && !exists;
  }

  /** The selected interface as the kernel describes it. */
  get link(): Link | undefined {
    return this.#network.links.find(({ name }) => name === this.selection?.host.iface);
  }

  /** The interfaces of this host and their addresses. */
  get interfaces(): Pick<InterfaceFacts, 'links' | 'addresses'> {
    return this.#network;
  }

  /** All addresses of this host, on any interface. */
  get addresses(): ReadonlySet<Ip> {
    return new Set(this.#network.addresses.map(({ ip }) => ip));
  }

  /** Why no interface is chosen; null if one is. */
  get refusal(): UserError | null {
    return this.#result.ok ? null : this.#result.refusal;
  }

  /** The selected interface. Throws TsflannelError (exit 2) if there is none. */
  require(): InterfaceSelection {
    if (!this.#result.ok) throw new TsflannelError(this.#result.refusal);
    return this.#result.selection;
  }

  /** Throws TsflannelError (exit 2) if there is no interface, or it lacks an address of a family of the network. */
  requireAll({ WireGuard }: Pick<NetworkConfig, 'WireGuard'>): void {
    const { host } = this.require();
    const [family] = this.missing;
    if (family !== undefined)
      throw new TsflannelError(addressMissing(host.iface, family, WireGuard?.Mode === 'ipv4'));
  }

  /**
   * The families of the network in which the interface has no address now. At boot, and after its link was down, the
   * addresses may come later.
   */
  get missing(): readonly Family[] {
    return this.#result.ok ? missingFamilies(this.#result.selection, this.#families) : [];
  }

  /** Sets the address families once the network is known. */
  setFamilies(families: readonly Family[]): void {
    if (families.join() === this.#families.join()) return;
    this.#families = families;
    this.#chooseAgain();
  }

  /** Sets addresses that take precedence over `--public-ip` and `--public-ipv6`. */
  setPublicIps(publicIps: PublicIps): void {
    if (isDeepStrictEqual(publicIps, this.#publicIps)) return;
    this.#publicIps = publicIps;
    this.#chooseAgain();
  }

  /** Sets the addresses of the other hosts with leases. Those hosts rely on this host keeping its address. */
  setPeers(peers: readonly Ip[]): void {
    if (peers.join() === this.#last.peers?.join()) return;
    this.#last = { ...this.#last, peers };
    this.#chooseAgain();
    if (this.#followsRoutes) this.#worker.wake(ROUTES_SETTLE_MS);
  }

  /**
   * Switches to the interface with the address at which other members see this host. If the previous
   * interface still exists, the switch is permanent; otherwise it lasts until that interface is back. Does
   * nothing if no other interface has the address.
   */
  useAddress(ip: Ip): void {
    const iface = this.#network.addresses.find((address) => address.ip === ip)?.iface;
    const { host } = this.selection ?? {};
    const inUse = [host?.iface, ...(host?.siblings ?? []), ...(host?.uplinks ?? [])];
    if (iface === undefined || inUse.includes(iface)) return;
    const isMissing = !this.#result.ok || this.#result.isSubstitute;
    this.#last = isMissing ? { ...this.#last, seenAt: ip } : { ...this.#last, iface, addresses: [ip] };
    this.#chooseAgain();
  }

  /**
   * The names of the interfaces with an address in one of these subnets, which are the bridges of the containers there.
   */
  bridgesOn(subnets: readonly Cidr[]): readonly string[] {
    return bridgesOn(this.#network, subnets);
  }

  onChange(listener: () => void): void {
    this.#listeners.add(listener);
  }

  async close(): Promise<void> {
    this.#stopListening();
    await this.#worker.close();
  }

  get #criteria(): InterfaceCriteria {
    const given = criteriaOf(this.#options);
    return {
      ...given,
      publicIp: this.#publicIps.publicIp ?? given.publicIp,
      publicIpv6: this.#publicIps.publicIpv6 ?? given.publicIpv6,
      families: this.#families,
      last: this.#last,
    };
  }

  /**
   * Whether route changes can affect the choice. If the host's address is on `lo` or a dummy device, routes
   * show its uplinks. `--iface-can-reach` depends on routes too, which a VPN may add after its interface has
   * an address.
   */
  get #followsRoutes(): boolean {
    const isRouted = this.#network.links.some(
      (link) => link.name === this.#last.iface && isAddressHolder(link),
    );
    return isRouted || this.#options.options.ifaceCanReach !== null;
  }

  #watchRoutes(): void {
    if (this.#followsRoutes)
      this.#options.kernel.watchNetworks('interface', sampleHosts(this.#criteria).map(hostCidr));
  }

  #onEvent(event: KernelEvent): void {
    if (['link', 'address', 'overflow'].includes(event.kind)) this.#worker.wake(SETTLE_MS);
    const isRouting = event.kind === 'rule' || (event.kind === 'route' && event.protocol !== ROUTE_PROTOCOL);
    if (isRouting && this.#followsRoutes) this.#worker.wake(ROUTES_SETTLE_MS);
  }

  #choose(): InterfaceSelectionResult {
    const result = selectInterface(this.#criteria, this.#network);
    if (result.ok && !result.isSubstitute) this.#remember(result.selection.host);
    return result;
  }

  /**
   * Appends the chosen addresses to the remembered ones, in which older addresses take precedence. An address often
   * disappears only briefly, and a secondary address that was chosen meanwhile should not replace it permanently.
   */
  #remember({ iface, address, address6 }: HostInterface): void {
    const { addresses, peers = [], uplinks = [] } = this.#last;
    const { ifacesToHosts } = this.#network;
    const now = [address, address6].filter((ip) => ip !== null);
    this.#last = {
      iface,
      peers,
      addresses: [...new Set([...addresses, ...now])].slice(-ADDRESSES_MAX),
      uplinks: ifacesToHosts.length > 0 ? ifacesToHosts : uplinks,
    };
  }

  #chooseAgain(): void {
    const before = JSON.stringify(this.#result);
    this.#result = this.#choose();
    this.#watchRoutes();
    if (JSON.stringify(this.#result) === before) return;
    const { log } = this.#options;
    if (this.#result.ok) {
      const { host, publicIp, publicIpv6 } = this.#result.selection;
      const addresses = [host.address, host.address6].filter((ip) => ip !== null).join(' and ');
      log.info('interface-chosen', `Using interface ${host.iface} with ${addresses}.`, {
        publicIp,
        publicIpv6,
        mtu: host.mtu,
        ...(host.uplinks && { uplinks: host.uplinks.join(', ') }),
      });
    } else log.warn('interface-missing', this.#result.refusal.text, { fix: this.#result.refusal.fix });
    for (const listener of this.#listeners) listener();
  }
}

/**
 * The names of the bridges with an address in one of these subnets. Omits leftover bridges that are down,
 * which would hold a former subnet forever.
 */
export function bridgesOn(host: Interfaces, subnets: readonly Cidr[]): readonly string[] {
  const found = host.addresses.filter(
    ({ iface, ip }) =>
      iface !== 'lo' && !isVxlanDeviceName(iface) && subnets.some((subnet) => cidrContains(subnet, ip)),
  );
  const names = [...new Set(found.map(({ iface }) => iface))].sort();
  return names.filter((name) => !isDown(host, name) || RUNTIME_BRIDGES.includes(name));
}

export function addressMissing(iface: string, family: Family, isTunnelIpv4: boolean): UserError {
  return userError(
    'no-address',
    EXIT.usage,
    `Interface ${iface} has no usable IPv${family} address, but the network uses IPv${family}.`,
    family === 6 && isTunnelIpv4
      ? `WireGuard carries IPv6 over IPv4, so a private address is enough. Run "ip address add ${uniqueLocalAddress()}/64 ` +
          `dev ${iface}", add that address to the host's network configuration so that it survives a reboot, and try again.`
      : 'Add an address to it, or select another interface with --iface.',
  );
}

/** An address in a random unique local prefix (RFC 4193), because two hosts must not announce the same one. */
function uniqueLocalAddress(): string {
  const id = randomBytes(5).toString('hex');
  return `fd${id.slice(0, 2)}:${id.slice(2, 6)}:${id.slice(6)}::1`;
}

function criteriaOf({ options, joins, peers, families, last }: InterfaceWatcherOptions): InterfaceCriteria {
  const { iface, ifaceRegex, ifaceCanReach: canReach, publicIp, publicIpv6 } = options;
  return { iface, ifaceRegex, canReach, publicIp, publicIpv6, joins, peers, families, last };
}
