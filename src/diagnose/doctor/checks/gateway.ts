/** Notes a member that is also a VPN or NAT gateway, whose clients the gateway filter keeps from other hosts' containers. Pure. */
import { isDockerBridge } from '../../../dataplane/firewall/inspection/routing-zones.ts';
import { GATEWAY_CHAIN } from '../../../dataplane/firewall/rules/main/gateway-filter.ts';
import { NFT_TABLE } from '../../../dataplane/firewall/rules/main/ingress-filter.ts';
import { type FirewallRecord, type HostRecord, isUnknown } from '../host-record.ts';

/** The chains of iptables, and the tables of nftables, in which container runtimes and tsflannel masquerade. */
const RUNTIME_CHAIN = /^-A (CNI|DOCKER|FLANNEL|KUBE|NETAVARK)\b/;
const RUNTIME_TABLE = /^(tsflannel|docker-bridges|netavark|kube-proxy|flannel|cni_)/;
/** The rules by which a container reaches its own published port, and the host a container's. */
const HAIRPIN = / -s (\S+) -d \1 | --src-type LOCAL /;
const QUOTE_CHARS_MAX = 120;

export function gatewayNotes({ firewall, engine }: HostRecord): readonly string[] {
  if (isUnknown(firewall)) return [];
  const hasFilter = firewall.value.nftables.some(
    ({ table, name }) => table === NFT_TABLE && name === GATEWAY_CHAIN,
  );
  if (!hasFilter) return [];

  const networks = isUnknown(engine) ? [] : (engine.value?.networks ?? []);
  const isForContainers = (rule: string): boolean =>
    isDockerBridge(rule) || networks.some(({ device }) => rule.includes(` ! -o ${device} `));
  const rule = foreignSourceNat(firewall.value).find((one) => !isForContainers(one));
  if (rule === undefined) return [];

  return [
    `This host masquerades for other machines (${rule.slice(0, QUOTE_CHARS_MAX)}). They reach containers on other hosts only if they reach those on this host. ` +
      'To admit them to all containers on the shared network, add their own address range to "AllowedSources"; see docs/guides/lan.md.',
  ];
}

function foreignSourceNat({ iptables, nftables }: FirewallRecord): readonly string[] {
  const inIptables = iptables
    .flatMap(({ sourceNat = [] }) => sourceNat)
    .filter((rule) => !RUNTIME_CHAIN.test(rule) && !HAIRPIN.test(rule));
  const inNftables = nftables
    .filter(({ table, name }) => !RUNTIME_TABLE.test(table) && !RUNTIME_CHAIN.test(`-A ${name}`))
    .flatMap(({ rules }) => rules)
    .filter((rule) => /(^| )(masquerade|snat( ip6?)? to)\b/.test(rule));
  return [...inIptables, ...inNftables];
}
