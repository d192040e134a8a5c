/** Finds the local containers for which a policy does not do what their owner probably expects. Pure. */

import { type FactsOf, problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { EVERYBODY, hasPolicy } from '../../config/restrictions.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { cached } from '../../lib/collections/immutable.ts';
import { printable } from '../../lib/text/printable.ts';
import type { Catalog } from '../catalog/catalog.ts';
import type { NetworkWithSlice } from '../catalog/container-networks.ts';
import type { LocalContainer } from '../catalog/local/local-container.ts';
import { unmatchedOnNetwork } from '../catalog/unmatched-entries.ts';

type Containers = readonly LocalContainer[];

const ENTRY_LENGTH_MAX = 80;

export const policyProblems: (catalog: Catalog) => readonly Problem[] = cached((catalog) => {
  const { named } = catalog.settings.networks;
  const running = catalog.local?.filter(({ isRunning }) => isRunning) ?? [];
  const labelled = running.filter(({ identity }) => identity.allowFrom !== undefined);
  return [
    ...named.filter(hasPolicy).flatMap((network) => unmatchedOn(catalog, network)),
    ...invalidLabels(labelled),
    ...ignoredImageLabels(running, named),
    ...bypassedLabels(labelled, named),
  ];
});

function unmatchedOn({ hosts }: Catalog, network: NetworkWithSlice): readonly Problem[] {
  // While a host is off, an unmatched entry may name one of its containers. That host is reported separately.
  const isComplete = hosts.every(({ liveness, identities }) => liveness === 'up' || identities.length > 0);
  const all = unmatchedOnNetwork(network, hosts);
  const unmatched = isComplete ? all : all.filter(({ nearest }) => nearest !== null);
  return unmatched.length === 0
    ? []
    : [problem('allow-from-unmatched', { network: network.name, unmatched })];
}

function invalidLabels(labelled: Containers): readonly Problem[] {
  const faults = labelled.flatMap(({ name, allowFromFault }) =>
    allowFromFault ? { name, ...allowFromFault } : [],
  );
  return [...groupBy(faults, ({ cause }) => cause).values()].map((cases) => {
    const [{ name, cause, entry }] = cases;
    const shown = printable(entry.slice(0, ENTRY_LENGTH_MAX));
    return problem('allow-from-invalid', { container: name, cause, entry: shown, count: cases.length });
  });
}

function ignoredImageLabels(running: Containers, named: readonly NetworkWithSlice[]): readonly Problem[] {
  const restricted = named.filter(hasPolicy).map(({ id }) => id);
  const cases = running.flatMap(({ name, networks, ignoredImageLabel: label }) =>
    label !== undefined && networks.some((id) => restricted.includes(id)) ? { name, label } : [],
  );
  return [...groupBy(cases, ({ label }) => label)].map(([label, same]) =>
    problem('image-label-ignored', { label, containers: same.map(({ name }) => name) }),
  );
}

function bypassedLabels(labelled: Containers, named: readonly NetworkWithSlice[]): readonly Problem[] {
  const cases = labelled.flatMap((container) => {
    const bypass = bypassOf(container, named);
    return bypass === null ? [] : { ...bypass, name: container.name };
  });
  return [...groupBy(cases, ({ cause, network }) => `${cause} ${network}`).values()].map((same) => {
    const [{ cause, network }] = same;
    return problem('allow-from-bypassed', { cause, network, containers: same.map(({ name }) => name) });
  });
}

function bypassOf(
  container: LocalContainer,
  named: readonly NetworkWithSlice[],
): Omit<FactsOf<'allow-from-bypassed'>, 'containers'> | null {
  if (container.listing.isSidecar) return { cause: 'sidecar', network: '' };
  const networks = named.filter(({ id }) => container.networks.includes(id));
  const open = networks.find((network) => !hasPolicy(network));
  if (open !== undefined) return { cause: 'open-network', network: open.name };
  if (networks.length === 0 || container.isOnNetwork) return { cause: 'other-network', network: '' };
  // A label that admits everybody, as on a proxy, is not meant to keep anybody out, so a published port is no bypass.
  const isPublic = container.identity.allowFrom?.some((entry) => entry.startsWith(EVERYBODY));
  return container.publishesPorts && !isPublic ? { cause: 'published-port', network: '' } : null;
}

/** Names the containers that have got no identity on one of the networks with these ids. */
export function beyondLimit({ own, local }: Catalog, ids: readonly string[]): Problem | null {
  const running = local?.filter(({ isRunning }) => isRunning) ?? [];
  const listed = new Set(own?.identities.map(({ address }) => address));
  const isLeftOut = ({ attachments }: LocalContainer): boolean =>
    attachments.some(
      ({ network = '', addresses }) => ids.includes(network) && addresses.some((ip) => !listed.has(ip)),
    );
  const containers = running.filter(isLeftOut).map(({ name }) => name);
  return containers.length === 0 ? null : problem('containers-not-admitted', { cause: 'limit', containers });
}
