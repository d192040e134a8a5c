/** Checks a placement against this host and the cluster, and says what `spread` will do. Pure. */
import { shortList } from '../../lib/errors.ts';
import type { ComposeContainer } from './docker.ts';
import {
  networkConflicts,
  networkNotices,
  projectContainers,
  type Replacement,
  replacementsOf,
} from './networks.ts';
import {
  addressNotices,
  OVERRIDE_FILE,
  type OverrideInput,
  readOverride,
  renderOverride,
} from './override.ts';
import { type Conflict, localServices, rejectConflicts, withHosts } from './placement.ts';
import { keysOf, type Project, scaleOf } from './project.ts';
import {
  dataLeftBehind,
  MOVING_GUIDE,
  RUNTIME_SOCKET,
  type Storage,
  storageConflicts,
  storageNotices,
} from './storage.ts';
import { tieConflicts } from './ties.ts';

export interface Facts extends OverrideInput {
  readonly storage: Storage;
  /** The project's containers on this host. */
  readonly containers: readonly ComposeContainer[];
  /** The other projects that have containers from the same Compose file. */
  readonly otherProjects: readonly string[];
  /** The Compose files from which `containers` were created, and which plain Compose does not load here. */
  readonly otherFiles: readonly string[];
  /** The text of the present override; empty if there is none. */
  readonly earlierOverride: string;
}

export interface Plan extends Facts {
  readonly replacements: readonly Replacement[];
  readonly override: string;
  /** Sentences that the user has to confirm. */
  readonly risks: readonly string[];
  readonly notices: readonly string[];
}

/** Throws TsflannelError (exit 7) with all conflicts. */
export function planSpread(facts: Facts): Plan {
  const { placement, cluster, storage } = facts;
  const earlier = readOverride(placement, facts.earlierOverride);
  rejectConflicts([
    ...containerConflicts(facts),
    ...storageConflicts(placement, storage, projectContainers(placement, cluster)),
    ...tieConflicts(placement, cluster),
    ...networkConflicts(placement, cluster, earlier.networks),
  ]);
  const replacements = replacementsOf(placement, cluster);
  const existing = facts.containers.map(({ service }) => service);
  const notices = new Set([
    ...storageNotices(placement, storage, existing),
    ...replacements.flatMap((replacement) => networkNotices(placement, replacement)),
    ...addressNotices(facts),
    ...serviceNotices(facts),
  ]);
  const risks = risksOf(facts, earlier.remoteServices);
  return { ...facts, replacements, override: renderOverride(facts), risks, notices: [...notices] };
}

/** With `scale: 0`, the next `up` would remove a container, and orphan its anonymous volumes. */
function containerConflicts({ placement, containers, otherProjects }: Facts): readonly Conflict[] {
  const conflicts = otherProjects.map((project) => ({
    text: `Project ${project} runs from the same Compose file, so ${OVERRIDE_FILE} would apply to it too.`,
    fix: `Give each project its own directory. To spread ${project}, set COMPOSE_PROJECT_NAME=${project} in .env.`,
  }));
  const leaving = placement.services.filter(
    ({ key, isLocal }) => !isLocal && containers.some(({ service }) => service === key),
  );
  if (leaving.length > 0)
    conflicts.push({
      text: `This host has containers of ${shortList(leaving.map(withHosts))}, which Compose would remove.`,
      fix:
        `Place these services on ${placement.thisHost}. Or copy any data first (${MOVING_GUIDE}), ` +
        `then run "docker compose rm --stop ${keysOf(leaving).join(' ')}".`,
    });
  return conflicts;
}

function risksOf(
  { placement, storage, otherFiles }: Facts,
  goneBefore: readonly string[],
): readonly string[] {
  const risks = [...dataLeftBehind(placement, storage, goneBefore)];
  if (risks.length > 0) risks.push(`That data is neither deleted nor copied; see ${MOVING_GUIDE}.`);
  if (otherFiles.length > 0)
    risks.push(
      `The containers of project ${placement.name} would be recreated without the settings in ${shortList(otherFiles)}. ` +
        'To keep them, list all files in COMPOSE_FILE in .env.',
    );
  return risks;
}

function serviceNotices({ placement }: Facts): readonly string[] {
  const notices = localServices(placement)
    .filter(({ volumes }) => volumes.some(({ source = '' }) => RUNTIME_SOCKET.test(source)))
    .map(
      ({ key }) =>
        `Service ${key} sees only this host's containers on Docker's socket; see docs/guides/proxies.md.`,
    );
  const disabled = placement.services.filter(({ isLocal, isEnabled }) => isLocal && !isEnabled);
  if (disabled.length > 0)
    notices.push(`Not started because of their profile or scale: ${shortList(keysOf(disabled))}.`);
  return notices;
}

/** How the project that plain Compose sees differs from the plan; null if the override is in effect. */
export function deviation({ placement, replacements }: Plan, actual: Project): string | null {
  const expected = keysOf(localServices(placement)).toSorted().join(', ');
  const running = actual.services.filter((service) => scaleOf(service) > 0);
  const found = keysOf(running).toSorted().join(', ');
  if (found !== expected) return `would run ${found || 'nothing'} here, instead of ${expected || 'nothing'}`;
  const unused = replacements.find(({ original, name }) =>
    actual.networks.some((network) => network.key === original.key && network.name !== name),
  );
  return unused === undefined ? null : `would not use the network ${unused.name}`;
}
