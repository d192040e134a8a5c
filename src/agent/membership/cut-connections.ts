/**
 * Warns of the open connections that `init` or `join` is about to cut, such as the user's own SSH session. This is
 * only a warning, because the connection may not be needed.
 */
import { problem } from '../../api/problems/catalogue.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { cidrContains } from '../../lib/net/cidr.ts';
import { peersOf } from '../../linux/proc/connection-peers.ts';
import type { HostResources } from './host-resources.ts';

export type WarnOfCuts = (config: NetworkConfig) => Promise<void>;

/**
 * Starts listing the open connections, and returns a function that warns of those which the container network will cut.
 * The listing is slow even on an idle host, so callers start it before they wait for the disk.
 */
export function searchConnections({ system, start, options, watcher }: HostResources): WarnOfCuts {
  // A takeover from flannel cuts nothing, because the same routes exist already.
  if (options.adoptFlannel) return async () => undefined;
  const search = system.openConnections(watcher.addresses);
  search.catch(() => undefined); // a rejection before the caller waits would end the process
  return async ({ Network: range, Backend }) => {
    if (range === undefined || Backend.Type === 'alloc') return;
    const cut = (await search).filter(
      ({ local, peer }) => cidrContains(range, peer) && !cidrContains(range, local),
    );
    if (cut.length === 0) return;
    const uses = peersOf(cut).map((ip) => `a connection with ${ip}`);
    const { code, text, fix } = problem('range-in-use', { range, name: null, uses });
    start.log.warn(code, text, { fix });
    start.showWarning?.(`${text} ${fix}`);
  };
}
