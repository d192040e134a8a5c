/**
 * Decides which DNS names the kernel intercepts, and each name's outage action: whether its queries are `held`
 * (discarded, so that clients retry), `delayed` (discarded at first) or `released` to the resolver while no agent
 * runs. Pure.
 */
import { isShortId } from '../../../cluster/state/containers/names.ts';
import { usableSearchDomains } from '../../../runtime/containers/resolver-settings.ts';
import type { Client, LocalContainer } from '../../catalog/local/local-container.ts';
import { splitName } from '../../catalog/name-grammar.ts';
import type { Fact, FactKind } from './name-facts.ts';
import type { NetworkNames, OutageAction } from './ruleset.ts';

/** The longest name that DNS allows. */
const NAME_LENGTH_MAX = 253;
/** The most search domains in which names are listed. Each adds as many names again. */
const SEARCH_DOMAINS_MAX = 3;

type ClientKind = Pick<Client, 'getsShortNames' | 'isOnNetwork' | 'networks'>;

/** The distinct kinds of DNS client on this host. Most starts and stops of local containers do not change them. */
export interface Audience {
  readonly all: readonly ClientKind[];
  /**
   * The clients whose queries Docker forwards. The kernel cannot tell them apart, nor tell Docker from other programs
   * run by root.
   */
  readonly forwarded: readonly ClientKind[];
  /** The domains in which those clients look for a short name after its own query has failed. */
  readonly searchDomains: readonly string[];
}

/** What happens to the queries for some names while no agent runs. */
export interface OutagePlan {
  readonly actions: ReadonlyMap<string, OutageAction>;
  /** The `delayed` names that stay held all the same for the containers of their own networks. */
  readonly heldOn: NetworkNames;
}

export function audienceOf(containers: readonly LocalContainer[], hostDomains: readonly string[]): Audience {
  const forwarded = containers.filter(({ isRunning, usesDockerDns }) => isRunning && usesDockerDns);
  const domains = forwarded
    .filter(({ getsShortNames }) => getsShortNames)
    .flatMap(({ dnsSearch }) => (dnsSearch.length > 0 ? usableSearchDomains(dnsSearch) : hostDomains));
  const searchDomains = [...new Set(domains)].slice(0, SEARCH_DOMAINS_MAX);
  return { all: kindsOf(containers), forwarded: kindsOf(forwarded), searchDomains };
}

function kindsOf(containers: readonly LocalContainer[]): readonly ClientKind[] {
  const kinds = new Map<string, ClientKind>();
  for (const { getsShortNames, isOnNetwork, networks } of containers)
    kinds.set(`${getsShortNames} ${isOnNetwork} ${networks}`, { getsShortNames, isOnNetwork, networks });
  return [...kinds.keys()].sort().flatMap((key) => kinds.get(key) ?? []);
}

/**
 * The outage action of each name that the kernel intercepts. A name's action depends only on the facts about that
 * name and, for NAME.HOST, about NAME. A later fact overrides an earlier one. `isComplete` is false if the cluster
 * has too many names to list; `running` facts then add no name.
 */
export function outagePlanOf(facts: readonly Fact[], audience: Audience, isComplete: boolean): OutagePlan {
  const answered = namesWith(facts, 'answered');
  const passedOn = namesWith(facts, 'passed-on');
  const external = namesWith(facts, 'external');
  const askedUpstream = namesWith(facts, 'asked-upstream');
  const hostNames = namesWith(facts, 'host');
  const containerNames = namesWith(facts, 'running', 'owned', 'link', 'local-project');
  const atHosts = namesWith(facts, 'at-host');
  const { isForeign, servesOthers, isHiddenFromSome, localNetworksOf } = visibility(facts, audience);
  const servesNetwork = audience.forwarded.some(({ getsShortNames }) => getsShortNames);
  const actions = new Map<string, OutageAction>();

  /** Whether the name is a container's, and nothing suggests that a client of this host needs it from the resolver. */
  const staysHeld = (name: string): boolean =>
    (name.includes('.') ? atHosts : containerNames).has(name) &&
    !hostNames.has(name) &&
    !askedUpstream.has(name) &&
    (answered.has(name) || !isHiddenFromSome(name));
  const held = (name: string, mayBeWantedByOthers: boolean): OutageAction => {
    const action = staysHeld(name) ? 'held' : 'delayed';
    const isOnlyOurs = !passedOn.has(name) && (answered.has(name) || !mayBeWantedByOthers);
    return servesNetwork && isOnlyOurs ? action : `${action}-for-containers`;
  };
  const released = (name: string): OutageAction | null => (external.has(name) ? null : 'released');
  const dotted = (name: string): OutageAction | null => {
    if (external.has(name)) return null;
    return answered.has(name) || !endsLikePublicName(name) ? held(name, false) : 'released';
  };
  const conclusionFrom = ({ kind, name, network }: Fact): OutageAction | null => {
    switch (kind) {
      case 'running':
        if (!isComplete) return null;
        return isForeign(name) ? released(name) : held(name, servesOthers(name));
      case 'owned':
        return network === undefined || isForeign(name) ? null : held(name, true);
      case 'link':
        return held(name, servesOthers(name));
      // Hold a local project's service name: it gets NXDOMAIN while the service is stopped, and must not resolve to a
      // machine on the LAN instead.
      case 'local-project':
        return held(name, true);
      case 'host':
        return name.includes('.') ? dotted(name) : held(name, true);
      case 'at-host':
        return isForeign(splitName(name)[0]) ? released(name) : dotted(name);
      case 'shared':
        return actions.get(name) ?? 'released';
      case 'in-use':
        return held(name, false);
      default:
        return null;
    }
  };

  for (const fact of facts) {
    const action = conclusionFrom(fact);
    if (action !== null && fact.name.length <= NAME_LENGTH_MAX) actions.set(fact.name, action);
  }

  // On the shared network, the name of a stopped service goes upstream for the containers of other projects.
  const runningOnShared = namesWith(
    facts.filter(({ network }) => network === undefined),
    'running',
  );
  const isOnlyOursOnShared = (name: string): boolean => runningOnShared.has(name) || !askedUpstream.has(name);
  const heldOn = new Map<string, readonly Fact['network'][]>();
  for (const name of containerNames) {
    const action = actions.get(name) ?? 'released';
    if (action === 'released' || name.includes('.') || hostNames.has(name)) continue;
    const networks = localNetworksOf(name).filter((id) => id !== undefined || isOnlyOursOnShared(name));
    if (action.startsWith('delayed')) heldOn.set(name, networks);
    if (isShortId(name)) continue;
    for (const searched of audience.searchDomains.map((domain) => `${name}.${domain}`)) {
      if (actions.has(searched) || searched.length > NAME_LENGTH_MAX) continue;
      const isWantedByOthers = askedUpstream.has(name) || passedOn.has(searched);
      actions.set(searched, isWantedByOthers ? 'searched-for-containers' : 'searched');
    }
  }
  return { actions, heldOn };
}

interface Visibility {
  /** Whether a name is only on named networks that no container of this host is on. */
  readonly isForeign: (name: string) => boolean;
  /** Whether Docker also forwards queries for containers that cannot resolve this name in the cluster. */
  readonly servesOthers: (name: string) => boolean;
  /** Whether some container on the cluster's networks cannot resolve this name in the cluster. */
  readonly isHiddenFromSome: (name: string) => boolean;
  /** The networks of this host's containers on which the name exists. */
  readonly localNetworksOf: (name: string) => readonly Fact['network'][];
}

function visibility(facts: readonly Fact[], { all, forwarded }: Audience): Visibility {
  const networksOf = new Map<string, Fact['network'][]>();
  for (const { kind, name, network } of facts) {
    if (kind !== 'running' && kind !== 'owned') continue;
    const networks = networksOf.getOrInsert(name, []);
    if (!networks.includes(network)) networks.push(network);
  }
  const mayBeOn = (name: string, network: Fact['network']): boolean =>
    networksOf.get(name)?.includes(network) ?? true;
  const sees = ({ isOnNetwork, networks }: ClientKind, name: string): boolean =>
    (isOnNetwork && mayBeOn(name, undefined)) || networks.some((id) => mayBeOn(name, id));
  const named = new Set(all.flatMap(({ networks }) => networks));
  const local = all.some(({ isOnNetwork }) => isOnNetwork) ? [undefined, ...named] : [...named];
  return {
    localNetworksOf: (name) => local.filter((id) => networksOf.get(name)?.includes(id)),
    isForeign: (name) => !mayBeOn(name, undefined) && !all.some((client) => sees(client, name)),
    servesOthers: (name) => forwarded.some((client) => !client.getsShortNames || !sees(client, name)),
    isHiddenFromSome: (name) =>
      all.some((client) => (client.isOnNetwork || client.networks.length > 0) && !sees(client, name)),
  };
}

function namesWith(facts: readonly Fact[], ...kinds: readonly FactKind[]): ReadonlySet<string> {
  return new Set(facts.filter(({ kind }) => kinds.includes(kind)).map(({ name }) => name));
}

/** Whether the last label could be a top-level domain. */
function endsLikePublicName(name: string): boolean {
  return /\.([a-z]{2,}|xn--[^.]+)$/.test(name);
}
