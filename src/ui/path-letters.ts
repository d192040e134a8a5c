/** How the view of the network encodes paths. The browser loads this too, so it imports only types. */
import type { PathState } from '../api/status.ts';

/**
 * The letter for each path state in `HostView.paths`. `self`: the host itself. `unknown`: no host reported the path.
 */
export const PATH_LETTERS: Readonly<Record<PathState | 'self' | 'unknown', string>> = {
  direct: 'd',
  vxlan: 't',
  wireguard: 'e',
  unproven: 'u',
  down: 'x',
  self: '.',
  unknown: '?',
};

/** Up to this many hosts the web UI draws a map, with round-trip times and loss. For more it draws a matrix. */
export const MAP_HOSTS_MAX = 20;
