/** Lets the fast path do the work of the VXLAN device, for as long as nothing on the host needs that device to do it. */
import { Worker } from '../../lib/async/worker.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { Ethtool } from '../../linux/netlink/devices/ethtool.ts';
import { NetlinkHandle } from '../../linux/netlink/handle.ts';
import { readIpsecPolicies } from '../../linux/netlink/routing/ipsec-policies.ts';
import { hasForeignPrograms } from '../../linux/syscalls/ebpf.ts';
import { hasForeignFilters, SIDES } from '../../linux/tc-filters.ts';
import type { FlowCache } from './flow-cache.ts';

export interface WantedTunnel {
  readonly device: string;
  readonly port: number;
  readonly members: readonly Ip[];
}

/** The conditions are polled, because a new tcx program causes no event. */
const CHECK_MS = 1_000;

export class TunnelWatch implements AsyncDisposable {
  readonly #cache: FlowCache;
  readonly #indexOf: (device: string) => number | undefined;
  readonly #netlink = new NetlinkHandle();
  readonly #worker: Worker;
  #wanted: WantedTunnel | null = null;

  /** `indexOf` finds an interface that has the fast path's programs. Throws a NetlinkError. */
  constructor(
    cache: FlowCache,
    indexOf: (device: string) => number | undefined,
    onError: (error: unknown) => void,
  ) {
    this.#cache = cache;
    this.#indexOf = indexOf;
    this.#worker = new Worker({ run: () => this.#check(), intervalMs: CHECK_MS, onError });
  }

  /** Why the last check failed; null if it did not. */
  get error(): unknown {
    return this.#worker.error;
  }

  /** Sets the tunnel, or null if there is none. Throws a BpfError. */
  want(wanted: WantedTunnel | null): void {
    if (wanted?.members !== this.#wanted?.members) this.#cache.setPeers(wanted?.members ?? []);
    this.#wanted = wanted;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#worker.close();
    this.#netlink.close();
  }

  /** If the check fails, the tunnel is left alone, which only costs speed. */
  async #check(): Promise<void> {
    let usable = null;
    try {
      usable = await this.#findUsable();
    } finally {
      this.#cache.setTunnel(usable);
    }
  }

  async #findUsable(): Promise<{ readonly index: number; readonly port: number } | null> {
    if (this.#wanted === null) return null;
    const { device, port } = this.#wanted;
    const index = this.#indexOf(device);
    if (index === undefined) return null;
    // Wrapped packets leave their inner checksum to the card, which is what turning the offload off is meant to prevent.
    using ethtool = Ethtool.open();
    if (ethtool.checksumOffload(device) !== true) return null;
    // Other programs' filters on the device must see every packet.
    if (SIDES.some((side) => hasForeignPrograms(index, side))) return null;
    if (await hasForeignFilters(this.#netlink, index)) return null;
    return (await readIpsecPolicies()).length > 0 ? null : { index, port };
  }
}
