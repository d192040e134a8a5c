/**
 * Chooses the few peers whose packets are followed through foreign rules, because each peer costs several
 * walks over all rules. Pure.
 */
import { groupBy } from '../../../lib/collections/group-by.ts';
import type { FirewallConfig, PeerSource } from '../rules/config.ts';
import type { Ruleset } from './evaluator.ts';

const NAMED_PEERS_MAX = 4;
const INTERFACE_PEERS_MAX = 32;
/** A range in a rule. Blocklists mostly have single addresses, which are skipped. */
const RANGE = /(?<= )[\da-f.:]{2,39}\/(?!32\b|128\b)\d+/g;

/** For each peer, the interface and MAC of the path in use. `sources` lists a peer's direct paths before its tunnel. */
export function sourcesInUse<Source extends PeerSource>(
  sources: readonly Source[],
  { tunnelledNeighbours }: FirewallConfig,
): readonly Source[] {
  const tunnelled = new Set(tunnelledNeighbours);
  return [...groupBy(sources, ({ subnet }) => subnet)].flatMap(
    ([subnet, ofPeer]) => ofPeer.at(tunnelled.has(subnet) ? -1 : 0) ?? [],
  );
}

/**
 * The first peer behind each interface, and a few peers whose subnet a rule names. If a rule drops a peer
 * specifically (`isSingledOut`), the next peer behind that interface is added as well.
 */
export function samplePeers<Peer extends Pick<PeerSource, 'subnet' | 'iface'>>(
  peers: readonly Peer[],
  namedRanges: ReadonlySet<string>,
  isSingledOut: (peer: Peer) => boolean,
): readonly Peer[] {
  const firsts = [...groupBy(peers, ({ iface }) => iface).values()].flatMap((behind) => {
    const unnamed = behind.filter(({ subnet }) => !namedRanges.has(subnet));
    const candidates = [...new Set([behind[0], ...unnamed, ...behind])].slice(0, INTERFACE_PEERS_MAX);
    const ordinary = candidates.findIndex((peer) => !isSingledOut(peer));
    return ordinary < 0 ? candidates : candidates.slice(0, ordinary + 1);
  });
  const named = peers.filter(({ subnet }) => namedRanges.has(subnet)).slice(0, NAMED_PEERS_MAX);
  return [...new Set([...firsts, ...named])];
}

export function rangesInRules({ iptables, nftables }: Ruleset): ReadonlySet<string> {
  const tables = iptables.flatMap((variant) => [...variant.values()]);
  const chains = [...tables.flatMap((table) => [...table.values()]), ...nftables];
  return new Set(chains.flatMap(({ rules }) => rules.flatMap((rule) => rule.match(RANGE) ?? [])));
}
