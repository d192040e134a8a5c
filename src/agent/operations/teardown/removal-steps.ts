/** How the user removes the rules that `down` has kept for protection: with the program, or by hand once it is uninstalled. */

import { removeFound } from '../../../dataplane/firewall/drivers/found-file.ts';
import { Records } from '../../../dataplane/firewall/drivers/records.ts';
import { BootFilters } from '../../../dataplane/firewall/standby/boot-filters.ts';
import { type FilterName, STANDBY_FILTERS } from '../../../dataplane/firewall/standby/filters.ts';
import { FAMILIES } from '../../../lib/net/ip.ts';
import { listTables } from '../../../linux/firewall/exec.ts';
import { FORWARDING } from '../../../linux/proc/sysctl.ts';
import type { System } from '../../../linux/system.ts';
import type { Runtime } from '../../../runtime/runtime.ts';
import { foundFile } from '../../network/resources.ts';

export interface RemovalSteps {
  /** The quoted commands that remove a filter and those of its boot drop-ins that exist at the time of the call. */
  remove(filter: 'ingress' | 'bridge'): string;
  /** A sentence that tells the user when IP forwarding is turned off and its firewall rules are removed. */
  readonly forwarding: string;
  /**
   * The advice for a filter that is kept because Docker has not started and its networks are unknown. `commands`
   * remove that filter.
   */
  unknownNetworks(commands: string): string;
}

/**
 * The removal steps that use tsflannel's own commands. `isTrusted` is true on a member of a cluster with named
 * networks; such a host keeps the bridge filter until it leaves.
 */
export function programSteps(isTrusted: boolean): RemovalSteps {
  return {
    remove: (filter) => (filter === 'bridge' && isTrusted ? '"tsflannel leave"' : '"tsflannel down"'),
    forwarding: '"tsflannel down" turns it off once their interfaces and NAT rules are gone.',
    unknownNetworks: (commands) => `Start Docker and run ${commands} again.`,
  };
}

export async function manualSteps(system: System, runDir: string, runtime: Runtime): Promise<RemovalSteps> {
  const present = await listTables(system.exec);
  const bootFilters = new BootFilters(system.root, runtime);
  const record = (await needsRecord(system, runDir)) ? `, as does their record in ${runDir}` : '';
  return {
    remove(filter) {
      const filters = [filter, ...(STANDBY_FILTERS[filter].dependents ?? [])];
      const tables = present.filter((table) =>
        filters.some((name) => table.endsWith(` ${STANDBY_FILTERS[name].table}`)),
      );
      return removalCommands(tables, bootFilters, filters);
    },
    forwarding: `Both last until the next reboot${record}.`,
    unknownNetworks: (quoted) => `If "docker network ls" shows none of tsflannel's, run ${quoted}.`,
  };
}

/** The quoted commands that delete these tables, each given with its family, and the installed drop-ins of `filters`. */
export function removalCommands(
  tables: readonly string[],
  bootFilters: BootFilters | null,
  filters: readonly FilterName[],
): string {
  const files = filters.flatMap((name) => (bootFilters?.exists(name) ? bootFilters.path(name) : []));
  const parts = [
    ...(files.length > 0 ? [`rm ${files.join(' ')}`, 'systemctl daemon-reload'] : []),
    ...tables.map((table) => `nft delete table ${table}`),
  ];
  return `"${parts.join(' && ')}"`;
}

/** Deletes found.json (the settings from before the agent changed them), unless a later `down` still needs it. */
export async function removeSpentRecord(system: System, runDir: string): Promise<void> {
  if (!(await needsRecord(system, runDir))) await removeFound(foundFile(runDir));
}

/**
 * Whether found.json must stay because forwarding is still on behind tsflannel's filter. Without the file, a later
 * `down`, as in "apt purge", would remove the filter and leave forwarding on. False where a FORWARD policy of DROP
 * protects the host instead, because `down` would leave that policy alone.
 */
async function needsRecord({ sysctls }: System, runDir: string): Promise<boolean> {
  const found = await new Records(foundFile(runDir), sysctls).readFound();
  return FAMILIES.some((f) => FORWARDING[f] in found.sysctls && !found.filters[f]?.forwardPolicyAccept);
}
