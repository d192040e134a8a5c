/** The named networks that the checks of `doctor` cover. Pure. */
import { bridgeOf, sliceOf } from '../../cluster/state/networks/named-network.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import { type HostRecord, isUnknown } from './host-record.ts';

export interface BridgedNetwork {
  readonly range: Cidr;
  /** This host's part of the range. */
  readonly slice: Cidr;
  readonly bridge: string;
}

/** The named networks whose bridge exists on this host. */
export function bridgedNetworks({ snapshot, kernel }: HostRecord): readonly BridgedNetwork[] {
  const { list = [], slots = [] } = snapshot?.networks ?? {};
  const slot = slots.find(({ nodeId }) => nodeId === snapshot?.own?.nodeId)?.slot;
  if (slot === undefined || isUnknown(kernel)) return [];
  const links = new Set(kernel.value.state.links.map(({ name }) => name));
  return list.flatMap((network) => {
    const [slice, bridge] = [sliceOf(network.range, slot), bridgeOf(network)];
    return slice !== null && links.has(bridge) ? { range: network.range, slice, bridge } : [];
  });
}
