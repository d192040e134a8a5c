/** What the container network needs of this host, worked out from the lease on its disk. Pure. */

import { type NetworkConfig, networkFamilies } from '../config/network-config.ts';
import { vxlanInUse } from '../dataplane/backend.ts';
import { deviceMac, vxlanDeviceName } from '../dataplane/vxlan.ts';
import { type HostNeeds, hostNeeds } from '../host/host-settings.ts';
import type { InterfaceSelection } from '../path/interface-selection.ts';
import type { LeaseSnapshot, NodeId } from '../state/lease.ts';
import type { Part } from './host-record.ts';

/** The network's needs on this host; null if it has none, or if they cannot be known. */
export function needsOf(
  snapshot: LeaseSnapshot<NetworkConfig> | null,
  nodeId: NodeId | null,
  selection: Part<InterfaceSelection>,
  port: number,
): HostNeeds | null {
  if (snapshot === null || snapshot.own === null || nodeId === null || 'unknown' in selection) return null;
  const { own, config } = snapshot;
  const backend = vxlanInUse(config);
  const devices = backend
    ? networkFamilies(config).map((family) => ({
        name: vxlanDeviceName(backend.VNI, family),
        mac: deviceMac(own, family),
        family,
      }))
    : [];
  return hostNeeds(config, selection.value.host.iface, devices, port);
}
