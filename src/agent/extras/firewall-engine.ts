/** Describes the container runtime for the firewall. Pure. */
import type { FirewallEngine } from '../../dataplane/firewall/rules/config.ts';
import type { EngineWatcher } from '../../runtime/engine/engine-watcher.ts';

/** What the firewall's rules depend on; null while no runtime responds. */
export function firewallEngine({ state, containers }: EngineWatcher): FirewallEngine | null {
  const multihomed = containers
    .filter(({ state, endpoints }) => state !== 'stopped' && endpoints.length > 1)
    .map(({ endpoints }) => endpoints.flatMap(({ addresses }) => addresses));
  return state && { ...state, multihomed };
}
