/**
 * Tells this host's containers from external hosts by the interface that a packet arrives on. A local bridge belongs to the
 * container runtime, and has only containers as ports. The usual names are matched by their prefixes, so that a new network
 * neither waits for the agent nor changes the table. Pure.
 */
import { BRIDGE_PREFIX } from '../../../../cluster/state/networks/named-network.ts';
import type { Link } from '../../../../lib/net/link.ts';
import { uplinksOf } from '../../../../lib/net/uplinks.ts';
import { isMatchable } from '../../../../linux/firewall/interface-names.ts';
import { type Chain, regularChain } from '../../../../linux/firewall/nft/nft-description.ts';
import { anyOf } from '../../../../linux/firewall/nft/nft-text.ts';
import { DOCKER_BRIDGES } from '../../../../runtime/names.ts';
import { isContainerBridge } from '../common/bridged-frames.ts';
import { type FirewallConfig, type LocalBridges, localNetworks } from '../config.ts';

type HostLink = Pick<Link, 'index' | 'name' | 'kind' | 'master'>;

export const LOCAL_BRIDGES_CHAIN = 'tsf-local-bridges';

const RUNTIME_PREFIXES: readonly string[] = ['br-', 'podman'];
const PREFIXES: readonly string[] = [...RUNTIME_PREFIXES, BRIDGE_PREFIX];

/** The local bridges of a host on which all of them have the container runtime's default names. */
const USUAL: LocalBridges = { names: DOCKER_BRIDGES, prefixes: RUNTIME_PREFIXES, exceptions: [] };

export function findLocalBridges(config: FirewallConfig, links: readonly HostLink[]): LocalBridges {
  const isOfRuntime = ({ name }: HostLink): boolean =>
    isContainerBridge(config, name) && !uplinksOf(config).includes(name);
  return bridgesAmong(links, isOfRuntime, localNetworks(config).length > 0 ? PREFIXES : RUNTIME_PREFIXES);
}

/** The local bridges by the kernel alone. One with an unusual name counts while it has containers. */
export function guessLocalBridges(links: readonly HostLink[]): LocalBridges {
  const withPorts = new Set(links.map(({ master }) => master));
  return bridgesAmong(links, (link) => hasUsualName(link) || withPorts.has(link.index), PREFIXES);
}

function bridgesAmong(
  links: readonly HostLink[],
  isOfRuntime: (link: HostLink) => boolean,
  prefixes: readonly string[],
): LocalBridges {
  const withOtherPorts = new Set(links.filter((link) => !isContainerPort(link)).map(({ master }) => master));
  const isLocal = (link: HostLink): boolean =>
    link.kind === 'bridge' && isOfRuntime(link) && !withOtherPorts.has(link.index);

  const unusual = links.filter((link) => !hasUsualName(link) && isLocal(link)).map(({ name }) => name);
  const exceptions = links.filter((link) => hasUsualName(link) && !isLocal(link)).map(({ name }) => name);
  return {
    names: [...DOCKER_BRIDGES, ...unusual.filter(isMatchable)],
    // Match no prefixes if an exception has a name that nft cannot express, because a prefix would then match
    // that interface too.
    prefixes: exceptions.every(isMatchable) ? prefixes : [],
    exceptions: exceptions.filter(isMatchable),
  };
}

/** Accepts the packets from local bridges, and returns for all others. */
export function localBridgesChain(bridges?: LocalBridges, chain: Chain['name'] = LOCAL_BRIDGES_CHAIN): Chain {
  return regularChain(chain, localBridgeRules(bridges, 'accept'));
}

/** The last rules of a chain that gives the packets from local bridges a verdict. */
export function localBridgeRules(
  bridges: LocalBridges | undefined,
  verdict: 'accept' | 'drop',
): readonly string[] {
  const { names, prefixes, exceptions } = bridges ?? USUAL;
  return [
    ...(exceptions.length > 0 ? [`iifname ${anyOf(exceptions)} return`] : []),
    `iifname ${anyOf(names)} ${verdict}`,
    ...prefixes.map((prefix) => `iifname "${prefix}*" ${verdict}`),
  ];
}

/** Whether the chain of `localBridgesChain` accepts the packets from an interface. */
export function isMatchedBy({ names, prefixes, exceptions }: LocalBridges, name: string): boolean {
  return (
    !exceptions.includes(name) && (names.includes(name) || prefixes.some((prefix) => name.startsWith(prefix)))
  );
}

function hasUsualName({ name }: HostLink): boolean {
  return DOCKER_BRIDGES.includes(name) || PREFIXES.some((prefix) => name.startsWith(prefix));
}

/**
 * Whether a bridge's port leads to a container. The name is checked as well as the kind, because inside a system
 * container the host's own network interface is also a veth.
 */
export function isContainerPort({ name, kind }: HostLink): boolean {
  return kind === 'veth' && name.startsWith('veth');
}
