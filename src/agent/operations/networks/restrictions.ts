/** The restrictions of a network as `network create`, `update` and `inspect` handle them. Pure. */
import type { NetworkHost, NetworkPermission } from '../../../api/networks.ts';
import { unmatchedText } from '../../../api/problems/allow-from.ts';
import type { NamedNetwork } from '../../../cluster/state/networks/named-network.ts';
import {
  grantText,
  hasPolicy,
  NO_RESTRICTIONS,
  type Restrictions,
  restrictionsOf,
} from '../../../config/restrictions.ts';
import { groupBy } from '../../../lib/collections/group-by.ts';
import { EXIT, shortList, type UserError, userError } from '../../../lib/errors.ts';
import { cidrContains } from '../../../lib/net/cidr.ts';
import type { CatalogHost } from '../../../services/catalog/catalog.ts';
import { grantsOf, identityName } from '../../../services/catalog/permissions.ts';
import { unmatchedOnNetwork } from '../../../services/catalog/unmatched-entries.ts';
import { isSameValue } from './differences.ts';
import { egressNotices, withProjectList } from './egress.ts';

/** The restrictions in `wanted` that differ from the current ones. */
export function changedRestrictions(wanted: Restrictions, before: Restrictions = {}): Restrictions {
  const present = new Map(Object.entries({ ...NO_RESTRICTIONS, ...restrictionsOf(before) }));
  const given = Object.entries(restrictionsOf(wanted));
  const changed = given.filter(([key, value]) => !isSameValue(value, present.get(key)));
  return withProjectList(Object.fromEntries(changed), before);
}

/**
 * Whether a change of the policy must pass through `audit`, as the start and end of enforcement do. In that mode all
 * hosts learn each other's containers and load their rules, so no permitted packet is dropped while one host enforces
 * and another does not.
 */
export function needsAuditStep(before: Restrictions, { policy }: Restrictions): boolean {
  return policy === 'enforce' || (policy === 'open' && before.policy === 'enforce');
}

/** The error that keeps a network from moving from `audit` to `enforce`; null if there is none. */
export function enforcementError(
  name: string,
  hosts: readonly NetworkHost[],
  yes: boolean,
): UserError | null {
  const subject = `Network ${name} stays in audit mode, because`;
  const absent = hosts.filter(({ state }) => state === 'unreachable').map(({ node }) => node.name);
  if (yes || absent.length === 0) return unappliedError(subject, hosts);
  return userError(
    'needs-yes',
    EXIT.unsafe,
    `${subject} no agent responds on ${shortList(absent)}. Containers there may be cut off from other hosts until it is back.`,
    'Start the agent there, or add --yes to enforce the policy anyway.',
  );
}

/** The error if a responding host lacks a network's new rules. `subject` says what became of the network. */
export function unappliedError(subject: string, hosts: readonly NetworkHost[]): UserError | null {
  const lagging = hosts.filter(({ rulesRefused, state }) => rulesRefused || state === 'pending');
  if (lagging.length === 0) return null;
  const names = shortList(lagging.map(({ node }) => node.name));
  const explained = lagging.find(({ rulesRefused }) => rulesRefused) ?? lagging.find(({ reason }) => reason);
  const reason = explained?.reason ?? 'They were not applied in time.';
  return userError(
    'restrictions-not-applied',
    EXIT.failed,
    `${subject} its rules are not in place on ${names}. ${reason}`,
    'Follow the advice of "tsflannel status" there, then run the command again.',
  );
}

/** Who may reach each service or plain container. Replicas with different labels have an entry each. */
export function permissionsOn(
  network: NamedNetwork,
  hosts: readonly CatalogHost[],
): readonly NetworkPermission[] {
  const servers = hosts
    .flatMap(({ identities }) => identities)
    .filter(({ address }) => cidrContains(network.range, address))
    .map((identity) => ({
      server: identityName(identity),
      accepts: [...new Set(grantsOf(network, identity).map(grantText))],
    }));
  return [...groupBy(servers, ({ server, accepts }) => `${server} ${accepts}`).values()]
    .map((same) => ({ ...same[0], containers: same.length }))
    .sort((a, b) => (a.server < b.server ? -1 : 1));
}

/** The notices for options and `--allow-from` entries that have no effect, such as a mistyped entry. */
export function restrictionNotices(network: NamedNetwork, hosts: readonly CatalogHost[]): readonly string[] {
  const { name, allowFrom = [] } = network;
  const notices: string[] = [];
  if (allowFrom.length > 0 && !hasPolicy(network))
    notices.push(`Network ${name} is open, so --allow-from has no effect without "--policy enforce".`);
  notices.push(...egressNotices(network));
  const unmatched = unmatchedOnNetwork(network, hosts);
  if (unmatched.length > 0) notices.push(unmatchedText(name, unmatched));
  return notices;
}
