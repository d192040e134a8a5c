/**
 * Chooses the DNS names whose queries the kernel redirects to the agent. Pure.
 *
 * Names with different first labels do not affect each other, so the facts about names are sharded by that label.
 * Only the shards whose facts have changed are recomputed. The others stay the same objects, so their encoding is
 * reused.
 */
import { groupBy } from '../../../lib/collections/group-by.ts';
import { cached, concat, haveSameItems, reuse } from '../../../lib/collections/immutable.ts';
import type { CatalogHost } from '../../catalog/catalog.ts';
import type { LocalContainer } from '../../catalog/local/local-container.ts';
import { splitName } from '../../catalog/name-grammar.ts';
import type { Directory } from '../resolve/directory.ts';
import { dockerNetworks } from '../resolve/docker-names.ts';
import {
  type Coverage,
  type Fact,
  hostFacts,
  localFacts,
  ownedFacts,
  type RecentUsage,
  serviceFacts,
  usageFacts,
} from './name-facts.ts';
import { type Audience, audienceOf, type OutagePlan, outagePlanOf } from './outage-actions.ts';
import type { NetworkNames, OutageAction } from './ruleset.ts';

/** The most containers whose names are listed. A longer list would take every host too much memory and time to load. */
const LISTED_CONTAINERS_MAX = 2_048;
const SHARDS = 64;

/** The facts from one source, such as a host, by shard. */
type Source = ReadonlyMap<number, readonly Fact[]>;

export interface NameSelection {
  /**
   * What happens to each name's queries while no agent runs, in shards. If shards disagree on a name, `held` wins over
   * `released`.
   */
  readonly shards: readonly ReadonlyMap<string, OutageAction>[];
  /** The names of each shard that stay held on their own networks. */
  readonly heldOn: readonly NetworkNames[];
  readonly coverage: Coverage;
  readonly audience: Audience;
  readonly sources: readonly Source[];
}

/**
 * Whether the cluster has too many names to list in the kernel. The agent then intercepts every query, and only the
 * names in use are listed.
 */
export function hasTooManyNames({ hosts, services }: Directory): boolean {
  return (
    hosts.reduce((sum, { containers }) => sum + containers.length, services.length) > LISTED_CONTAINERS_MAX
  );
}

/**
 * Selects the names to intercept, each with its outage action. `previous` is the last selection, and only
 * saves work. `searchDomains` are the host's.
 */
export function selectNames(
  directory: Directory,
  containers: readonly LocalContainer[],
  usage: RecentUsage,
  previous?: NameSelection,
  searchDomains: readonly string[] = [],
): NameSelection {
  const audience = reuse(previous?.audience, audienceOf(containers, searchDomains));
  const coverage = reuse(previous?.coverage, {
    isComplete: !hasTooManyNames(directory),
    dockerNetworks: dockerNetworks(directory, containers),
  });
  const sources = [
    byShard(localFacts(directory, containers, coverage)),
    ...directory.hosts.map(({ ownedNames }) => ownedSource(ownedNames)),
    ...directory.hosts.map(hostSource(coverage)),
    byShard(serviceFacts(directory.services, coverage)),
    byShard(usageFacts(directory, usage, coverage)),
  ];

  const isComparable = audience === previous?.audience && coverage === previous.coverage;
  const plans = Array.from({ length: SHARDS }, (_, shard): OutagePlan => {
    const actions = previous?.shards[shard];
    const heldOn = previous?.heldOn[shard];
    const before = actions && heldOn && { actions, heldOn };
    const lists = listsIn(sources, shard);
    if (before && isComparable && haveSameItems(listsIn(previous.sources, shard), lists, areSameFacts))
      return before;
    const plan = outagePlanOf(concat(lists), audience, coverage.isComplete);
    return { actions: reuse(actions, plan.actions), heldOn: reuse(heldOn, plan.heldOn) };
  });
  const shards = plans.map((plan) => plan.actions);
  const heldOn = plans.map((plan) => plan.heldOn);
  return { shards, heldOn, coverage, audience, sources };
}

const ownedSource = cached((keys: CatalogHost['ownedNames']) => byShard(ownedFacts(keys)));
const hostSource = cached((coverage: Coverage) =>
  cached((host: CatalogHost) => byShard(hostFacts(host, coverage))),
);

function byShard(facts: readonly Fact[]): Source {
  return groupBy(facts, shardOf);
}

function shardOf({ name }: Fact): number {
  const [label] = splitName(name);
  let hash = 0;
  for (let at = 0; at < label.length; at++) hash = (hash * 37 + label.charCodeAt(at)) % 65_521;
  return hash % SHARDS;
}

function listsIn(sources: readonly Source[], shard: number): readonly (readonly Fact[])[] {
  return sources.map((source) => source.get(shard)).filter((facts) => facts !== undefined);
}

function areSameFacts(one: readonly Fact[], other: readonly Fact[]): boolean {
  return haveSameItems(
    one,
    other,
    (a, b) => a.name === b.name && a.kind === b.kind && a.network === b.network,
  );
}
