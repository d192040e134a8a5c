/**
 * Errors that a running agent keeps meeting, and therefore reports as problems. A command can fail with the same errors,
 * so their text and fix come from the place that raises them.
 */

import type { CheckCode } from './definition.ts';

export interface ErrorEntry {
  readonly title: string;
  readonly check: CheckCode;
  readonly isolatesHost?: true;
}

export const ERROR_PROBLEMS = {
  'no-interface': { title: 'No usable network interface', check: 'D23', isolatesHost: true },
  displaced: { title: "Host's subnet was given to another host", check: 'D16' },
  'address-leased': { title: "Host announces the address of another host's lease", check: 'D23' },
  'mac-taken': { title: "Host announces another host's VXLAN MAC", check: 'D23' },
  'network-in-use': { title: 'Container network is in use on this host', check: 'D16' },
  'sysctl-refused': { title: 'Kernel setting cannot be changed', check: 'D09' },
  'no-nftables': { title: 'nftables is not available', check: 'D04' },
  'firewall-refused': { title: 'Firewall rules were rejected', check: 'D04' },
  'firewall-tool-missing': { title: 'nft or iptables is not installed', check: 'D04' },
  'firewall-tool-failed': { title: 'nft or iptables failed', check: 'D04' },
  'iptables-table-incompatible': { title: 'iptables cannot read a table', check: 'D04' },
  'interface-name-unsupported': { title: 'Interface name cannot be used in firewall rules', check: 'D04' },
  'damaged-firewall-file': { title: 'Firewall state file is damaged', check: 'D04' },
} as const satisfies Record<string, ErrorEntry>;
