/** The MAC of a host's VXLAN device (VTEP), by which its peers tell it from the others. Pure. */
import type { Family } from '../../../lib/net/ip.ts';
import { localMac, MAC_BYTES, type Mac } from '../../../lib/net/mac.ts';
import type { NodeId } from '../members/node-id.ts';
import type { LeaseAttributes } from './lease.ts';

/** The MAC of a new device, derived from the node id so that a recreated device gets the same MAC. */
export function vtepMac(nodeId: NodeId, family: Family = 4): Mac {
  const bytes = Buffer.from(nodeId, 'hex');
  return localMac(family === 4 ? bytes : bytes.subarray(MAC_BYTES));
}

export function announcedMac(
  { backendData, backendV6Data }: LeaseAttributes,
  family: Family,
): Mac | undefined {
  return (family === 4 ? backendData : backendV6Data)?.VtepMAC;
}
