/** The rules that a host already has, as the drivers read them. They are an input to the rules that tsflannel writes. */

import type { Cidr } from '../../../../lib/net/cidr.ts';
import {
  type ChainTable,
  type IptablesLack,
  NO_CHAINS,
} from '../../../../linux/firewall/iptables/iptables-text.ts';
import type { Mark } from '../../../../linux/firewall/marks.ts';
import type { HostSourceNat } from './source-nat.ts';

/** The rules in the kernel that ours depend on. */
export interface KernelRules {
  readonly tables: IptablesTables;
  /** The table of Docker's nftables backend; null if that backend has not created one. */
  readonly docker: DockerBridges | null;
  /** The bridges that our firewalld policy opens to any sender. */
  readonly opened: readonly string[];
  readonly sourceNat: HostSourceNat;
}

/** A host without rules. */
export const NO_RULES: KernelRules = {
  tables: { tool: 'iptables', filter: NO_CHAINS, raw: NO_CHAINS, nat: NO_CHAINS, stale: null },
  docker: null,
  opened: [],
  sourceNat: { rules: [], isComplete: false },
};

/** The tables of one variant of iptables: iptables-nft or iptables-legacy. */
export interface VariantTables {
  /** `iptables`, `ip6tables`, or one of them with `-legacy`. */
  readonly tool: string;
  readonly filter: ChainTable;
  readonly raw: ChainTable;
  /** The table `nat`, which the agent writes only with `--flannel-rules`. */
  readonly nat: ChainTable;
  /** The tables that iptables-nft does not list, because nft has written rules there that it cannot express. */
  readonly unreadable?: readonly string[];
  /** The unreadable tables that are the administrator's native ones, and get none of tsflannel's rules. */
  readonly nativeTables?: readonly string[];
  /** The tables to which nft has added base chains, which iptables does not list. */
  readonly withNativeHooks?: readonly string[];
  /** Why this host cannot use iptables; left out if it can. */
  readonly lacks?: IptablesLack;
}

/** Whether iptables can hold flannel's masquerade chain on this host. */
export function canMasquerade({
  lacks,
  nativeTables,
}: Pick<VariantTables, 'lacks' | 'nativeTables'>): boolean {
  return lacks !== 'program' && lacks !== 'modules' && !nativeTables?.includes('nat');
}

export interface IptablesTables extends VariantTables {
  /** The other variant's tables, if they still hold chains that we created before Docker chose this variant. */
  readonly stale: VariantTables | null;
  /** Set if this process has created the table `raw`, and no other program has used it since. */
  readonly ownsRaw?: true;
}

/** What the table of Docker's nftables backend does to packets for containers. */
export interface DockerBridges {
  /** The bridges that Docker has rules for. */
  readonly bridges: readonly string[];
  /** The option `bridge-accept-fwmark` of Docker; null where it is not set. */
  readonly acceptMark: Mark | null;
  /** Whether some bridge accepts packets for published ports only. */
  readonly dropsUnpublished: boolean;
  /** The bridges of Docker networks in gateway mode `nat-unprotected`, which accept any sender on any port. */
  readonly unprotected: readonly string[];
  /** The containers or subnets for which Docker drops all packets that do not come from their bridge. */
  readonly directDrops: readonly Cidr[];
}
