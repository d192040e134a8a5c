/**
 * Imitates the start of a Docker engine by writing the rules that each version documents for a bridge with one container.
 * Like a real engine it keeps the content of DOCKER-USER, and an existing jump to that chain.
 */
import { rmSync } from 'node:fs';
import { FORWARDING } from '../../../src/linux/proc/sysctl.ts';
import type { Host } from './lab.ts';
import { type IptablesVariant, runTool, sysctlsOf, toolsOf } from './lab-firewall.ts';

export interface Bridge {
  /** The bridge's subnet, such as `10.5.2.0/24`. */
  readonly subnet: string;
  /** The address of the only container on the bridge. */
  readonly container: string;
  /** The bridge's name, `docker0` by default. Used only for engines with the nftables backend. */
  readonly device?: string;
}

export interface DockerRules {
  /** The version as docs/reference/distributions.md names it. */
  readonly name: string;
  /** The version as the engine reports it. */
  readonly version: string;
  /** The rules in the table filter, apart from DOCKER-USER. */
  readonly filter: readonly string[];
  /** Whether the table raw drops packets for the container that do not come from its bridge. */
  readonly dropsDirect: boolean;
}

const ISOLATION_RULES = [
  '-A DOCKER-ISOLATION-STAGE-1 -i docker0 ! -o docker0 -j DOCKER-ISOLATION-STAGE-2',
  '-A DOCKER-ISOLATION-STAGE-2 -o docker0 -j DROP',
];

/** Up to version 27 Docker drops by the policy of FORWARD alone. */
const UP_TO_27 = [
  '-A FORWARD -j DOCKER-ISOLATION-STAGE-1',
  '-A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT',
  '-A FORWARD -o docker0 -j DOCKER',
  '-A FORWARD -i docker0 ! -o docker0 -j ACCEPT',
  '-A FORWARD -i docker0 -o docker0 -j ACCEPT',
  ...ISOLATION_RULES,
];

/** The rules of Docker 28 and later. `jump` leads FORWARD to them; `isolation` is the chain that separates networks. */
function since28(jump: string, isolation: string, isolationRules: readonly string[]): readonly string[] {
  return [
    jump,
    '-A DOCKER-FORWARD -j DOCKER-CT',
    `-A DOCKER-FORWARD -j ${isolation}`,
    '-A DOCKER-FORWARD -j DOCKER-BRIDGE',
    '-A DOCKER-FORWARD -i docker0 -j ACCEPT',
    '-A DOCKER-CT -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT',
    '-A DOCKER-BRIDGE -o docker0 -j DOCKER',
    '-A DOCKER ! -i docker0 -o docker0 -j DROP',
    ...isolationRules,
  ];
}

export const DOCKER_RULES: readonly DockerRules[] = [
  { name: '20.10', version: '20.10.24', filter: UP_TO_27, dropsDirect: false },
  { name: '27', version: '27.5.1', filter: UP_TO_27, dropsDirect: false },
  {
    name: '28.0',
    version: '28.0.4',
    // This version's jump comes first, until the engine has put DOCKER-USER back to the top.
    filter: since28('-I FORWARD 1 -j DOCKER-FORWARD', 'DOCKER-ISOLATION-STAGE-1', ISOLATION_RULES),
    dropsDirect: true,
  },
  {
    name: '28.2',
    version: '28.2.2',
    filter: since28('-A FORWARD -j DOCKER-FORWARD', 'DOCKER-ISOLATION-STAGE-1', ISOLATION_RULES),
    dropsDirect: true,
  },
  {
    name: '29',
    version: '29.7.2',
    filter: since28('-A FORWARD -j DOCKER-FORWARD', 'DOCKER-INTERNAL', []),
    dropsDirect: true,
  },
];

/** Writes the rules of an engine with the iptables backend, and turns forwarding on as that does. */
export async function startDocker(
  host: Host,
  variant: IptablesVariant,
  rules: DockerRules,
  bridge: Bridge,
): Promise<void> {
  const exists = (await toolsOf(host, variant)(['iptables', '--wait', '-n', '-L', 'DOCKER-USER'])).code === 0;
  // Only an engine that turns forwarding on sets the policy.
  const turnsOn = (await sysctlsOf(host).read(FORWARDING[4])) === '0';
  const chains = new Set(rules.filter.join(' ').match(/DOCKER\S*/g));
  const filter = [
    ...[...chains].map((chain) => `:${chain} - [0:0]`),
    ...(exists ? [] : [':DOCKER-USER - [0:0]', '-A FORWARD -j DOCKER-USER']),
    '-A DOCKER-USER -j RETURN',
    ...rules.filter,
    ...(turnsOn ? ['-P FORWARD DROP'] : []),
  ];
  const nat = [
    ':DOCKER - [0:0]',
    '-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER',
    '-A OUTPUT ! -d 127.0.0.0/8 -m addrtype --dst-type LOCAL -j DOCKER',
    `-I POSTROUTING 1 -s ${bridge.subnet} ! -o docker0 -j MASQUERADE`,
    '-A DOCKER -i docker0 -j RETURN',
  ];
  const raw = `-A PREROUTING -d ${bridge.container}/32 ! -i docker0 -j DROP`;
  const input = [
    ...['*filter', ...filter, 'COMMIT', '*nat', ...nat, 'COMMIT'],
    ...(rules.dropsDirect ? ['*raw', raw, 'COMMIT'] : []),
  ];
  await runTool(host, `iptables-${variant}-restore --noflush --wait`, `${input.join('\n')}\n`);
  if (turnsOn) await sysctlsOf(host).write(FORWARDING[4], '1');
}

export interface NftablesOptions {
  /** Whether daemon.json has `bridge-accept-fwmark` and `allow-direct-routing`. */
  readonly hasOptions: boolean;
  /** These two replace one of the options. */
  readonly acceptedMark?: number | null;
  readonly routesDirectly?: boolean;
  /** Whether the network's gateway mode is nat-unprotected. */
  readonly isUnprotected: boolean;
}

/**
 * Writes the rules of an engine with the nftables backend, which expects forwarding to be on. The container's port 80 is
 * published as 18080, and its port 81 on the host's 127.0.0.1.
 */
export async function startNftablesDocker(
  host: Host,
  { subnet, container, device = 'docker0' }: Bridge,
  options: NftablesOptions,
): Promise<void> {
  const { hasOptions, isUnprotected } = options;
  const { acceptedMark = hasOptions ? 0x4000_0000 : null, routesDirectly = hasOptions } = options;
  const dropDirect = `ip daddr ${container} iifname != "${device}" counter drop comment "DROP DIRECT ACCESS"`;
  const acceptMark = `meta mark and ${acceptedMark} == ${acceptedMark} counter accept comment "ALLOW FW MARK"`;
  const last = isUnprotected
    ? 'counter accept comment "UNPROTECTED"'
    : 'counter drop comment "UNPUBLISHED PORT DROP"';
  const table = `table ip docker-bridges {
    map filter-forward-in-jumps {
      type ifname : verdict
      elements = { "${device}" : jump filter-forward-in__${device} }
    }
    map filter-forward-out-jumps {
      type ifname : verdict
      elements = { "${device}" : jump filter-forward-out__${device} }
    }
    map nat-postrouting-out-jumps {
      type ifname : verdict
      elements = { "${device}" : jump nat-postrouting-out__${device} }
    }
    chain filter-FORWARD {
      type filter hook forward priority filter; policy accept;
      oifname vmap @filter-forward-in-jumps
      iifname vmap @filter-forward-out-jumps
    }
    chain nat-PREROUTING {
      type nat hook prerouting priority dstnat; policy accept;
      fib daddr type local tcp dport 18080 counter dnat to ${container}:80
    }
    chain nat-POSTROUTING {
      type nat hook postrouting priority srcnat; policy accept;
      iifname vmap @nat-postrouting-out-jumps
    }
    chain raw-PREROUTING {
      type filter hook prerouting priority raw; policy accept;
      ${routesDirectly || isUnprotected ? '' : dropDirect}
    }
    chain filter-forward-in__${device} {
      ct state established,related counter accept
      ${acceptedMark === null ? '' : acceptMark}
      iifname "${device}" counter accept comment "ICC"
      ip daddr ${container} tcp dport { 80, 81 } counter accept
      ${last}
    }
    chain filter-forward-out__${device} {
      ct state established,related counter accept
      counter accept comment "OUTGOING"
    }
    chain nat-postrouting-out__${device} {
      oifname != "${device}" ip saddr ${subnet} counter masquerade comment "MASQUERADE"
    }
  }`;
  await runTool(host, 'nft -f -', table);
}

/** Resets a host as a boot does: no rules, no forwarding, and no run directory. */
export async function resetHost(host: Host): Promise<void> {
  for (const tool of ['iptables-legacy', 'ip6tables-legacy']) {
    const tables = (await runTool(host, `${tool}-save`)).match(/(?<=^\*)\w+/gm) ?? [];
    const input = tables.map(
      (table) => `*${table}\n${table === 'filter' ? ':FORWARD ACCEPT\n' : ''}COMMIT\n`,
    );
    if (input.length > 0) await runTool(host, `${tool}-restore --wait`, input.join(''));
  }
  await runTool(host, 'nft flush ruleset');
  const sysctls = sysctlsOf(host);
  await sysctls.write(FORWARDING[4], '0');
  await sysctls.write(FORWARDING[6], '0');
  await sysctls.write(`net/ipv6/conf/${host.iface}/accept_ra`, '1');
  rmSync(`${host.directory}/run`, { recursive: true, force: true });
}
