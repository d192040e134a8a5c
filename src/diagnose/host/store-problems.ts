/** Tells why systemd's descriptor store has fewer descriptors than the agent has offered. */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { packagePath } from '../../lib/program/package-path.ts';
import type { StoreUsage } from '../../linux/systemd/descriptor-store.ts';

const MODULE = 'deploy/selinux/tsflannel.cil';
/** The only SELinux domain that tsflannel's policy module has rules for. */
const MODULE_DOMAIN = 'unconfined_service_t';

/**
 * Reports a problem if the store has kept fewer descriptors than were offered. `domain` is the agent's SELinux type,
 * or null unless SELinux is enforcing.
 */
export function storeProblems(
  { unit, kept, capacity }: StoreUsage,
  offered: number,
  domain: string | null,
): readonly Problem[] {
  if (kept >= offered) return [];
  if (kept < capacity && domain === MODULE_DOMAIN)
    return [problem('selinux-module-missing', { unit, kept, offered, module: packagePath(MODULE) })];
  return [problem('descriptor-store-refused', { unit, kept, offered })];
}
