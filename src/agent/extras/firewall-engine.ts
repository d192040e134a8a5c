/** Describes the container runtime for the firewall. Pure. */
import type { FirewallEngine } from '../../dataplane/firewall/rules/config.ts';
import type { EngineWatcher } from '../../runtime/engine/engine-watcher.ts';

/**
 * What the firewall's rules depend on; null while no runtime responds. It has no names of containers, so that it stays
 * equal when a container on one network starts or stops.
 */
export function firewallEngine({ state, containers }: EngineWatcher): FirewallEngine | null {
  if (state === null) return null;
  const { version, firewallBackend } = state;
  const networks = state.networks.map(({ containers: _, ...network }) => network);
  const multihomed = containers
    .filter(({ state, endpoints }) => state !== 'stopped' && endpoints.length > 1)
    .map(({ endpoints }) => endpoints.filter(({ addresses }) => addresses.length > 0));
  return { version, firewallBackend, networks, multihomed };
}
