/**
 * The checks that `doctor` adds on a host that is in no cluster: what `init` and `join` need, each by name. A finding
 * has the code of the error that those commands would fail with, where they have one. Pure.
 */
import { problemFromError } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { UserError } from '../../lib/errors.ts';
import type { EngineCondition } from '../../runtime/engine-socket.ts';
import type { CheckResult } from './checks.ts';

export interface PortUse {
  readonly protocol: 'TCP' | 'UDP';
  readonly port: number;
  readonly user: 'agent' | 'VXLAN';
  readonly isTaken: boolean;
}

export type Failure = Pick<UserError, 'code' | 'text' | 'fix'>;

/** What the checks know of the host. A `Failure` is null if there is none. */
export interface PreconditionFacts {
  readonly hasNetworkAdmin: boolean;
  /** Whether the kernel has each module; null if it has no list of its modules. */
  readonly modules: Readonly<Record<'vxlan' | 'wireguard', boolean | null>>;
  readonly nft: Failure | null;
  readonly iptables: Failure | null;
  readonly ports: readonly PortUse[];
  readonly iface: Failure | null;
  readonly network: Failure | null;
  readonly docker: EngineCondition;
  readonly nowMs: number;
  /** The data directory, or the nearest directory above it that exists. */
  readonly disk: { readonly path: string; readonly isWritable: boolean; readonly freeBytes: number };
}

/** A clock that is earlier than this has never been set. */
const EARLIEST_TIME = '2025-01-01';
const FREE_BYTES_MIN: number = 64 << 20;

interface Precondition extends Pick<CheckResult, 'code' | 'title' | 'looksAt'> {
  /** The failures, or why the check does not apply. What only an optional feature needs is never a failure. */
  readonly evaluate: (facts: PreconditionFacts) => readonly (Failure | null | false)[] | string;
}

export const PRECONDITIONS: readonly Precondition[] = [
  {
    code: 'P01',
    title: 'root',
    looksAt: 'whether this process may change the network',
    evaluate: ({ hasNetworkAdmin }) => [
      !hasNetworkAdmin && {
        code: 'no-capability',
        text: 'This process lacks the capability CAP_NET_ADMIN.',
        fix: 'Run tsflannel as root. In a container, add the capability NET_ADMIN.',
      },
    ],
  },
  {
    code: 'P02',
    title: 'kernel: VXLAN',
    looksAt: 'whether the kernel can tunnel to hosts behind a router',
    evaluate: ({ modules }) =>
      modules.vxlan === null
        ? NO_MODULE_LIST
        : [
            !modules.vxlan && {
              code: 'vxlan-unavailable',
              text: 'The running kernel has no vxlan module.',
              fix: 'Install the modules package of this kernel, or reboot if the kernel was upgraded.',
            },
          ],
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
  { code: 'P04', title: 'nft', looksAt: 'whether nft is installed and works', evaluate: ({ nft }) => [nft] },
  {
    code: 'P05',
    title: 'iptables',
    looksAt: 'whether iptables is installed and works',
    evaluate: ({ iptables }) => [iptables],
  },
  {
    code: 'P06',
    title: 'ports',
    looksAt: 'whether the ports of the agent and of VXLAN are free',
    evaluate: ({ ports }) => ports.filter(({ isTaken }) => isTaken).map(portTaken),
  },
  {
    code: 'P07',
    title: 'interface',
    looksAt: 'whether an interface for traffic between hosts can be selected',
    evaluate: ({ iface }) => [iface],
  },
  {
    code: 'P08',
    title: 'network conflicts',
    looksAt: 'whether addresses or routes of this host use the container network',
    evaluate: ({ network }) => [network],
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
    evaluate: ({ nowMs }) => [
      nowMs < Date.parse(EARLIEST_TIME) && {
        code: 'clock-not-set',
        text: `The clock shows ${new Date(nowMs).toISOString()}, which is in the past.`,
        fix: 'Enable time synchronisation with "timedatectl set-ntp true".',
      },
    ],
  },
  {
    code: 'P11',
    title: 'data directory',
    looksAt: 'whether the data directory can be written and has free space',
    evaluate: ({ disk: { path, isWritable, freeBytes } }) => [
      !isWritable && {
        code: 'disk-read-only',
        text: `${path} is not a writable directory.`,
        fix: 'Make it writable, or choose another --data-dir.',
      },
      isWritable &&
        freeBytes < FREE_BYTES_MIN && {
          code: 'disk-full',
          text: `Only ${freeBytes >> 20} MiB are free in ${path}; at least ${FREE_BYTES_MIN >> 20} MiB are needed.`,
          fix: 'Free some space, or choose another --data-dir.',
        },
    ],
  },
];

const NO_MODULE_LIST = 'the kernel has no list of modules in /lib/modules';

function portTaken({ protocol, port, user }: PortUse): Failure {
  const remedy =
    user === 'agent' ? 'choose another --port' : 'set another Backend.Port in the file of "init --config"';
  return {
    code: 'port-unavailable',
    text: `${protocol} port ${port} (${user}) is already in use.`,
    fix: `Stop the program that "ss -tulpn" shows for it, or ${remedy}.`,
  };
}

export function checkPreconditions(facts: PreconditionFacts): readonly CheckResult[] {
  return PRECONDITIONS.map(({ evaluate, ...check }) => {
    const verdict = evaluate(facts);
    if (typeof verdict === 'string')
      return { ...check, done: [], state: 'skipped', reason: verdict, findings: [] };
    const findings = verdict.flatMap((failure) => (failure ? findingOf(failure) : []));
    return { ...check, done: [], state: findings.length > 0 ? 'failed' : 'ok', reason: null, findings };
  });
}

function findingOf({ code, text, fix }: Failure): Problem {
  return problemFromError({ code, text, fix });
}
