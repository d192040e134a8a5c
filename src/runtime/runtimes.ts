/** The supported container runtimes. */
import { DOCKER_TERMS } from '../api/problems/runtime-terms.ts';
import { toCidr } from '../lib/net/cidr.ts';
import { DEFAULT_BRIDGE, type RuntimeName } from './names.ts';
import { PODMAN } from './podman.ts';
import type { Runtime } from './runtime.ts';
import { SNAP_TERMS, SNAP_UNIT } from './startup/snap.ts';

export const DOCKER: Runtime = {
  ...DOCKER_TERMS,
  oldest: [20, 10],
  addressPools: [
    '172.17.0.0/16',
    '172.18.0.0/16',
    '172.19.0.0/16',
    '172.20.0.0/14',
    '172.24.0.0/14',
    '172.28.0.0/14',
    '192.168.0.0/16',
  ].map(toCidr),
  startsOnDemand: false,
  bootUnit: 'docker.service',
  eventNames: [],
  announcesPrune: true,
  announcesStop: true,
  networksDirectory: null,
  defaultNetwork: DEFAULT_BRIDGE,
  hasDnsOnBridges: false,
  transientBridges: async () => [],
  createNetwork: (client, request) => client.post('/networks/create', request),
  describeNetwork: (network) => network,
};

export const DOCKER_SNAP: Runtime = { ...DOCKER, ...SNAP_TERMS, bootUnit: SNAP_UNIT };

/** The runtime that a socket, a client or an engine's state belongs to. Docker if `source` names no runtime. */
export function runtimeOf(
  source: { readonly runtime?: RuntimeName; readonly isSnap?: true } | null,
): Runtime {
  if (source?.runtime === 'Podman') return PODMAN;
  return source?.isSnap ? DOCKER_SNAP : DOCKER;
}
