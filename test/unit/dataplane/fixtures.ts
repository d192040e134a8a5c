/** Stand-ins that the tests of the data plane share. */
import { type Firewall, FULL_PROTECTION } from '../../../src/dataplane/firewall/firewall.ts';
import type { MacStore } from '../../../src/dataplane/firewall/peer-macs.ts';

/** Accepts every configuration, and writes nothing. */
export const firewall: Firewall = {
  problems: [],
  protection: FULL_PROTECTION,
  checkedRules: () => null,
  onChange: () => () => undefined,
  check: async () => undefined,
  inherit: async () => ({ unfiltered: [], bridges: [] }),
  apply: async () => 'unchanged',
  permit: async () => undefined,
  recheck: async () => true,
  readForeignRules: async () => ({ iptables: [], nftables: [] }),
  carried: () => null,
  relayedBytes: () => null,
  remove: async () => ({ forwards: [], openBridges: [], hasPolicy: false }),
};

export const macStore: MacStore = {
  readObserved: async () => ({ varyingPeers: [] }),
  storeObserved: async () => undefined,
};
