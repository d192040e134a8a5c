/** Keeps the drop-ins of the filters that `down` leaves in the kernel, removes the others, and tells the user. */
import type { FirewallRemains } from '../../../dataplane/firewall/firewall.ts';
import { POLICY_NAME } from '../../../dataplane/firewall/rules/foreign/firewalld-policy.ts';
import { NFT_TABLE } from '../../../dataplane/firewall/rules/main/ingress-filter.ts';
import { ISOLATION_TABLE } from '../../../dataplane/firewall/rules/networks/bridge-filter.ts';
import { type BootFilters, installedBridgeFacts } from '../../../dataplane/firewall/standby/boot-filters.ts';
import type { FilterFacts, FilterName } from '../../../dataplane/firewall/standby/filters.ts';
import { NETWORK_DEVICE, NETWORK_NAME } from '../../../runtime/names.ts';
import type { Runtime } from '../../../runtime/runtime.ts';
import { type RemovalSteps, removalCommands } from './removal-steps.ts';

interface StoppedHost {
  readonly remains: FirewallRemains;
  /** Null if the runtime is not started by its usual unit. */
  readonly bootFilters: BootFilters | null;
  readonly runtime: Runtime;
  readonly steps: RemovalSteps;
  /** The names of the host's interfaces. */
  readonly links: readonly string[];
  /** True if peers still trust this host's address for their named networks. */
  readonly isTrusted: boolean;
}

const NOT_STARTED = 'Docker has not started since the last boot';

/** Updates the drop-ins, and returns the texts for the user. */
export async function keepFilters(host: StoppedHost): Promise<readonly string[]> {
  const { remains, bootFilters, runtime, steps, links, isTrusted } = host;
  const { openBridges, filteredSubnets = [], hasBridgeFilter } = remains;
  const texts: string[] = [];

  async function keep<Name extends FilterName>(
    name: Name,
    facts: FilterFacts[Name],
    explain: (host: StoppedHost) => readonly string[],
  ): Promise<void> {
    await bootFilters?.sync(name, facts);
    // This comes second, because a step names only the drop-ins that exist.
    texts.push(...explain(host));
  }

  /** Removes a drop-in, unless Docker has not started: its networks have no devices then, and so are unknown. */
  async function release(name: FilterName, reason: string): Promise<void> {
    if (!bootFilters?.exists(name)) return;
    if (runtime.name !== 'Docker' || links.includes('docker0')) await bootFilters.sync(name, null);
    else texts.push(`Kept ${bootFilters.path(name)}: ${reason}`);
  }

  if (openBridges.length > 0) await keep('ingress', openBridges, ingressFilterTexts);
  else
    await release(
      'ingress',
      `${NOT_STARTED}, so its network ${NETWORK_NAME} may still exist. ${steps.unknownNetworks(steps.remove('ingress'))}`,
    );

  if (filteredSubnets.length > 0) await keep('subnet', filteredSubnets, subnetFilterTexts);
  else
    await release(
      'subnet',
      `${NOT_STARTED}, and may still have this host's IPv6 subnet. If no Docker network has it, run ${removalCommands([], bootFilters, ['subnet'])}.`,
    );

  if (hasBridgeFilter) await keep('bridge', await installedBridgeFacts(bootFilters), bridgeFilterTexts);
  else if (!isTrusted)
    await release(
      'bridge',
      `${NOT_STARTED} and may still have named networks. ${steps.unknownNetworks(steps.remove('bridge'))}`,
    );
  return texts;
}

function ingressFilterTexts({ remains, runtime, steps }: StoppedHost): readonly string[] {
  const kept = `so the nftables table ${NFT_TABLE} was kept to block external hosts`;
  const remove = steps.remove('ingress');
  if (remains.hasPolicy)
    return [
      `The firewalld policy ${POLICY_NAME} allows all traffic to containers, ${kept}. To remove both, run ` +
        `"firewall-cmd --permanent --delete-policy=${POLICY_NAME}" and "firewall-cmd --reload", then ${remove}.`,
    ];

  const texts: string[] = [];
  if (remains.openBridges.includes(NETWORK_DEVICE))
    texts.push(
      `${runtime.name} allows all traffic into its network ${NETWORK_NAME}, ${kept}. To remove ` +
        `both, run "${runtime.cli} network rm ${NETWORK_NAME}", then ${remove}.`,
    );
  const others = remains.openBridges.filter((bridge) => bridge !== NETWORK_DEVICE);
  if (others.length > 0)
    texts.push(
      `${runtime.name} is configured to allow direct access to containers on ${others.join(', ')}, ` +
        `${kept}. To remove it, delete "allow-direct-routing" and "bridge-accept-fwmark" from ` +
        `${runtime.configFile}, restart ${runtime.name}, then run ${remove}.`,
    );
  return texts;
}

function subnetFilterTexts({ remains, bootFilters, runtime }: StoppedHost): readonly string[] {
  const subnets = remains.filteredSubnets?.map(({ subnet }) => subnet).join(', ');
  const commands = removalCommands([`ip6 ${NFT_TABLE}`], bootFilters, ['subnet']);
  return [
    `Kept the nftables table ip6 ${NFT_TABLE}, which blocks external hosts from the containers in ${subnets}, because ` +
      `${runtime.name} does not filter IPv6. Once no ${runtime.name} network has that subnet, remove it with ${commands}.`,
  ];
}

function bridgeFilterTexts({ runtime, steps }: StoppedHost): readonly string[] {
  return [
    `Kept the nftables table ${ISOLATION_TABLE}, which isolates named networks, and any rules of restricted ` +
      `networks. To remove them, delete the networks with "${runtime.cli} network rm", then run ${steps.remove('bridge')}.`,
  ];
}
