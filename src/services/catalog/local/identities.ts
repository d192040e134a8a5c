/** The identities of this host's containers on networks with a policy. Pure. */

import { sizeOf } from '../../../cluster/state/containers/digest.ts';
import { type ContainerIdentity, inAddressOrder } from '../../../cluster/state/containers/identities.ts';
import { ALLOW_FROM_LABEL } from '../../../config/domain.ts';
import { ALLOW_ENTRIES_MAX } from '../../../config/limits.ts';
import {
  hasPolicy,
  IDENTITY_NAME,
  isAddressOrPort,
  labelEntry,
  NO_ENTRY,
  networkEntry,
  splitEntries,
} from '../../../config/restrictions.ts';
import { groupBy } from '../../../lib/collections/group-by.ts';
import { cached, NONE } from '../../../lib/collections/immutable.ts';
import { COMPOSE_PROJECT, type EngineContainer } from '../../../runtime/containers/containers.ts';
import type { NetworkWithSlice } from '../container-networks.ts';
import { COMPOSE_SERVICE, type Compose } from './compose.ts';
import type { AllowFromFault, LocalContainer } from './local-container.ts';

/**
 * A container's identity for policies, and the fault in its label, if any. `label` is the value of
 * `io.tsflannel.allow-from`, or null.
 */
export function identityOf(
  { id, name, labels, inheritedLabels, isImageGone, hasIgnoredProject }: EngineContainer,
  compose: Compose,
  label: string | null,
): Pick<LocalContainer, 'identity' | 'allowFromFault' | 'ignoredImageLabel'> {
  const project = compose.project === null ? null : validName(labels[COMPOSE_PROJECT]?.toLowerCase());
  const service = project === null ? null : validName(labels[COMPOSE_SERVICE]);
  const identity = { name: validName(name) ?? id, project, service };
  const plain = {
    identity,
    allowFromFault: null,
    ...(hasIgnoredProject && { ignoredImageLabel: 'project' as const }),
  };
  if (label === null) return plain;
  if (label.toLowerCase() === NO_ENTRY) return { ...plain, identity: { ...identity, allowFrom: NONE } };

  const entries = splitEntries(label);
  const allowFromFault = faultOf(entries, project);
  const written = allowFromFault === null ? entries.flatMap((entry) => labelEntry(entry) ?? []) : NONE;
  const isInherited = inheritedLabels?.includes(ALLOW_FROM_LABEL) === true;
  const allowFrom = isInherited ? withinProject(written, project) : written;
  return {
    ...plain,
    identity: { ...identity, allowFrom },
    allowFromFault,
    ...(allowFrom.join() !== written.join() && { ignoredImageLabel: isImageGone ? 'unknown' : 'allow-from' }),
  };
}

/** The part of these entries that a container without the label permits too: clients of its own project. */
function withinProject(entries: readonly string[], project: string | null): readonly string[] {
  if (project === null) return NONE;
  const narrowed = entries.map((entry) => entry.replace(/^\*\/\*/, '*'));
  const own = narrowed.filter((entry) => /^[^/]*(:|$)/.test(entry) || entry.startsWith(`${project}/`));
  return [...new Set(own)];
}

function validName(name: string | undefined): string | null {
  return name !== undefined && IDENTITY_NAME.test(name) ? name : null;
}

function faultOf(entries: readonly string[], project: string | null): AllowFromFault | null {
  if (entries.length === 0) return { cause: 'empty', entry: '' };
  if (entries.length > ALLOW_ENTRIES_MAX) return { cause: 'too-long', entry: '' };
  for (const entry of entries) {
    if (labelEntry(entry) === undefined || isAddressOrPort(entry)) return { cause: 'syntax', entry };
    if (project === null && networkEntry(entry) === undefined) return { cause: 'no-project', entry };
  }
  return null;
}

/**
 * The identities to announce, at most `roomBytes` in size. If not all fit, those whose address is in `before` take
 * precedence.
 */
export function localIdentities(
  containers: readonly LocalContainer[],
  networks: readonly NetworkWithSlice[],
  roomBytes: number,
  before: readonly ContainerIdentity[],
): readonly ContainerIdentity[] {
  const ids = new Set(networks.filter(hasPolicy).map(({ id }) => id));
  if (ids.size === 0) return NONE;
  const attached = containers.flatMap(recordsOf).filter(({ network }) => ids.has(network));
  // Until it has been inspected, a container of a Podman pod claims the pod's address too. So of several claims to
  // one address, prefer the one with a known pid.
  const claims = [...groupBy(attached, ({ record }) => record.address).values()];
  const all = inAddressOrder(claims.map((same) => (same.find(({ pid }) => pid > 0) ?? same[0]).record));
  if (sizeOf(all) <= roomBytes) return all;

  const known = new Set(before.map(({ address }) => address));
  const bySeniority = all.toSorted((a, b) => Number(known.has(b.address)) - Number(known.has(a.address)));
  let bytes = 0;
  const fitting = bySeniority.filter((record) => {
    bytes += sizeOf([record]);
    return bytes <= roomBytes;
  });
  return inAddressOrder(fitting);
}

const recordsOf = cached(({ isRunning, pid, identity, attachments }: LocalContainer) =>
  attachments.flatMap(({ network, addresses }) =>
    isRunning && network !== undefined
      ? addresses.map((address) => ({ network, pid, record: { address, ...identity } }))
      : [],
  ),
);
