/** Describes the container runtime for the firewall. Pure. */
import type { FirewallEngine } from '../../dataplane/firewall/rules/config.ts';
import type { EngineWatcher } from '../../runtime/engine/engine-watcher.ts';

/**
 * What the firewall's rules depend on; null while no runtime responds. It has no names of containers, so that it stays
 * equal when a container starts or stops.
 */
export function firewallEngine({ state }: EngineWatcher): FirewallEngine | null {
  if (state === null) return null;
  const { version, firewallBackend } = state;
  const networks = state.networks.map(({ containers: _, ...network }) => network);
  return { version, firewallBackend, networks };
}
