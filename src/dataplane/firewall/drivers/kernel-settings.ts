/**
 * Changes the sysctls that a firewall configuration needs. Each old value is recorded first, so that `down` can restore it.
 * The neighbour limits of a large cluster are the exception, and stay until a reboot: below its present size, the
 * table would refuse new neighbours of every program.
 */
import { FAMILIES, type Family, ipFamily } from '../../../lib/net/ip.ts';
import { assumedUplinks, uplinksOf } from '../../../lib/net/uplinks.ts';
import { TRANSIT_DEVICE } from '../../../linux/desired-state.ts';
import {
  forwardingChanges,
  NEIGHBOUR_LIMITS,
  RETIRED_SYSCTL,
  raiseNeighbourLimits,
  restoreSysctls,
  type Sysctls,
  settingChanges,
} from '../../../linux/proc/sysctl.ts';
import { type FirewallConfig, familyOf, localNetworks, tunnelDevice, uplinks } from '../rules/config.ts';
import type { Failures } from './failures.ts';
import type { Records } from './records.ts';

/** A peer takes up to two neighbour entries in a family, and by default the kernel starts to evict entries at 512. */
const FEW_HOSTS_MAX = 256;

export class KernelSettings {
  readonly #sysctls: Sysctls;
  readonly #records: Records;

  constructor(sysctls: Sysctls, records: Records) {
    this.#sysctls = sysctls;
    this.#records = records;
  }

  /** Turns forwarding on only in the families `forwarded`. Resolves to whether anything was changed. */
  async apply(config: FirewallConfig, forwarded: readonly Family[], failures: Failures): Promise<boolean> {
    let wrote = false;
    const isLargeCluster = hasManyHosts(config);
    if (isLargeCluster) {
      const effect = `Cannot raise the neighbour limits for more than ${FEW_HOSTS_MAX} hosts`;
      wrote = await failures.attempt(effect, async () => {
        const hasRaised = await raiseNeighbourLimits(this.#sysctls);
        await this.#forgetNeighbourLimits();
        return hasRaised;
      });
    }
    const transit = config.families.some((family) => family.transit) ? [TRANSIT_DEVICE] : [];
    const arrivals = new Set(config.families.flatMap((family) => uplinks(config, family)));
    for (const iface of assumedUplinks(config)) arrivals.delete(iface);
    const settings = await settingChanges(this.#sysctls, {
      families: config.families.map(familyOf),
      uplinks: [...arrivals, ...transit],
      devices: config.families.flatMap((family) => tunnelDevice(family) ?? []),
      hasProbes: config.hasProbes,
      proxiesArp: !isLargeCluster && localNetworks(config).length > 0,
    });
    // Within a step, a change depends on those before it.
    const steps = settings.map((one) => ({
      effect: 'Cannot prepare the kernel for containers',
      changes: [one],
    }));
    for (const f of forwarded) {
      const changes = [...(await forwardingChanges(this.#sysctls, f, uplinksOf(config)))];
      if (changes.length > 0) steps.push({ effect: `Cannot turn on IPv${f} forwarding`, changes });
    }
    if (steps.length === 0) return wrote;
    await this.#record(steps.flatMap(({ changes }) => changes).map(({ key, from }) => [key, from]));
    for (const { effect, changes } of steps) {
      const write = async (): Promise<boolean> => {
        for (const { key, to } of changes) await this.#sysctls.write(key, to);
        return true;
      };
      wrote = (await failures.attempt(effect, write)) || wrote;
    }
    return wrote;
  }

  /** Restores what only an earlier version needed, and the limits of former named networks unless the hosts need them. */
  async restoreUnneeded(config: FirewallConfig): Promise<void> {
    const needsLimits = localNetworks(config).length > 0 || hasManyHosts(config);
    const found = await this.#records.readFound();
    const entries = Object.entries(found.sysctls);
    const unneeded = entries.filter(
      ([key]) => RETIRED_SYSCTL.test(key) || (!needsLimits && key in NEIGHBOUR_LIMITS),
    );
    if (unneeded.length === 0) return;
    await restoreSysctls(this.#sysctls, Object.fromEntries(unneeded));
    const others = entries.filter((entry) => !unneeded.includes(entry));
    await this.#records.storeFound({ ...found, sysctls: Object.fromEntries(others) });
  }

  /** Drops the old limits that were recorded for a named network, so that `down` does not restore them. */
  async #forgetNeighbourLimits(): Promise<void> {
    const found = await this.#records.readFound();
    const entries = Object.entries(found.sysctls);
    const others = entries.filter(([key]) => !(key in NEIGHBOUR_LIMITS));
    if (others.length === entries.length) return;
    await this.#records.storeFound({ ...found, sysctls: Object.fromEntries(others) });
  }

  /** Keeps the first value that was found: that is the one to go back to. */
  async #record(old: readonly (readonly [key: string, value: string])[]): Promise<void> {
    const found = await this.#records.readFound();
    if (old.every(([key]) => key in found.sysctls)) return;
    await this.#records.storeFound({ ...found, sysctls: { ...Object.fromEntries(old), ...found.sysctls } });
  }
}

/** Counts the addresses of both families, because the agents may use a family that the containers lack. */
export function hasManyHosts({ families }: FirewallConfig): boolean {
  const addresses = [...new Set(families.flatMap(({ memberIps }) => memberIps))];
  return FAMILIES.some((family) => addresses.filter((ip) => ipFamily(ip) === family).length > FEW_HOSTS_MAX);
}
