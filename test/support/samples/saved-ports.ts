/** An enforced network and the binding of its container, as they were when an administrator saved the host's ruleset. */
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import type { NetworkWithSlice } from '../../../src/services/catalog/container-networks.ts';
import type { Binding } from '../../../src/services/policy/port-table.ts';
import { mac } from './kernel.ts';

export const SAVED_NETWORK: NetworkWithSlice = {
  id: '00000000a1',
  name: 'web',
  range: toCidr('10.6.0.0/16'),
  slice: toCidr('10.6.1.0/24'),
  gateway: toIp('10.6.1.1'),
  internal: false,
  policy: 'enforce',
};
export const SAVED: Binding = { port: 700, portName: 'veth0', mac: mac(2), address: toIp('10.6.1.2') };
