/**
 * The checks that `doctor` adds on a host that is in no cluster: one for each prerequisite of `init` and `join`. A
 * finding has the code of the error that those commands would fail with, if there is such an error. Pure.
 */
import { whyWithoutIptables } from '../../api/firewall-tools.ts';
import { problem, problemFromError } from '../../api/problems/catalogue.ts';
import type { WantedPort } from '../../api/problems/preconditions.ts';
import type { Problem } from '../../api/status.ts';
import type { UserError } from '../../lib/errors.ts';
import type { IptablesLack } from '../../linux/firewall/iptables/iptables-text.ts';
import type { EngineCondition } from '../../runtime/engine/engine-socket.ts';
import type { CheckResult } from './checks.ts';
import { EARLIEST_TIME } from './host-record.ts';

export interface PortUse extends WantedPort {
  readonly isTaken: boolean;
}

/** What the checks know of the host. A `UserError` field is null if its check found no error. */
export interface PreconditionFacts {
  readonly hasNetworkAdmin: boolean;
  /** Whether the kernel has each module; null if it has no list of its modules. */
  readonly modules: Readonly<Record<'vxlan' | 'wireguard', boolean | null>>;
  readonly nft: UserError | null;
  readonly iptables: UserError | null;
  /** Why iptables cannot be used, so that tsflannel will use nftables instead. Otherwise left out. */
  readonly iptablesLacks?: IptablesLack;
  readonly ports: readonly PortUse[];
  readonly iface: UserError | null;
  readonly network: UserError | null;
  readonly docker: EngineCondition;
  readonly nowMs: number;
  /** The data directory, or the nearest directory above it that exists. */
  readonly disk: { readonly path: string; readonly isWritable: boolean; readonly freeBytes: number };
}

const FREE_BYTES_MIN: number = 64 << 20;

interface Precondition extends Pick<CheckResult, 'code' | 'title' | 'looksAt'> {
  /** The failures, or why the check does not apply. What only an optional feature needs is never a failure. */
  readonly evaluate: (facts: PreconditionFacts) => readonly (Problem | null | false)[] | string;
}

export const PRECONDITIONS: readonly Precondition[] = [
  {
    code: 'P01',
    title: 'root',
    looksAt: 'whether this process may change the network',
    evaluate: ({ hasNetworkAdmin }) => [!hasNetworkAdmin && problem('no-capability', {})],
  },
  {
    code: 'P02',
    title: 'kernel: VXLAN',
    looksAt: 'whether the kernel can tunnel to hosts behind a router',
    evaluate: ({ modules }) =>
      modules.vxlan === null ? NO_MODULE_LIST : [!modules.vxlan && problem('vxlan-unavailable', {})],
  },
  {
    code: 'P03',
    title: 'kernel: WireGuard',
    looksAt: 'whether the kernel can encrypt traffic',
    evaluate: ({ modules }) =>
      modules.wireguard
        ? []
        : `${modules.wireguard === null ? NO_MODULE_LIST : 'no wireguard module'}; only encryption needs it`,
  },
  {
    code: 'P04',
    title: 'nft',
    looksAt: 'whether nft is installed and works',
    evaluate: ({ nft }) => [nft && problemFromError(nft)],
  },
  {
    code: 'P05',
    title: 'iptables',
    looksAt: 'whether iptables works, if it is installed or this host has rules in it',
    evaluate: ({ iptables, iptablesLacks }) =>
      iptablesLacks
        ? `${whyWithoutIptables(iptablesLacks)}; tsflannel will use nftables`
        : [iptables && problemFromError(iptables)],
  },
  {
    code: 'P06',
    title: 'ports',
    looksAt: 'whether the ports of the agent and of VXLAN are free',
    evaluate: ({ ports }) =>
      ports.filter(({ isTaken }) => isTaken).map((use) => problem('port-unavailable', use)),
  },
  {
    code: 'P07',
    title: 'interface',
    looksAt: 'whether an interface for traffic between hosts can be selected',
    evaluate: ({ iface }) => [iface && problemFromError(iface)],
  },
  {
    code: 'P08',
    title: 'network conflicts',
    looksAt: 'whether addresses or routes of this host use the container network',
    evaluate: ({ network }) => [network && problemFromError(network)],
  },
  {
    code: 'P09',
    title: 'Docker',
    looksAt: 'whether Docker is running',
    evaluate: ({ docker }) => (docker === 'running' ? [] : `Docker is ${docker}; --docker needs it running`),
  },
  {
    code: 'P10',
    title: 'clock',
    looksAt: 'whether the clock has been set',
    evaluate: ({ nowMs }) => [nowMs < Date.parse(EARLIEST_TIME) && problem('clock-not-set', { nowMs })],
  },
  {
    code: 'P11',
    title: 'data directory',
    looksAt: 'whether the data directory can be written and has free space',
    evaluate: ({ disk: { path, isWritable, freeBytes } }) => [
      !isWritable && problem('data-dir-unwritable', { path }),
      isWritable &&
        freeBytes < FREE_BYTES_MIN &&
        problem('disk-full', { dataDir: path, freeMiB: freeBytes >> 20, isCritical: true }),
    ],
  },
];

const NO_MODULE_LIST = 'the kernel has no list of modules in /lib/modules';

export function checkPreconditions(facts: PreconditionFacts): readonly CheckResult[] {
  return PRECONDITIONS.map(({ evaluate, ...check }) => {
    const verdict = evaluate(facts);
    if (typeof verdict === 'string')
      return { ...check, done: [], state: 'skipped', reason: verdict, findings: [] };
    const findings = verdict.flatMap((finding) => finding || []);
    return { ...check, done: [], state: findings.length > 0 ? 'failed' : 'ok', reason: null, findings };
  });
}
