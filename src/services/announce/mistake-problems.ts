/** Finds labels on this host that are ignored, or that join two applications by accident. Pure. */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import type { Catalog } from '../catalog/catalog.ts';
import type { LocalContainer } from '../catalog/local/local-container.ts';
import { isContested } from '../catalog/services.ts';

/** The most problems of each kind. */
const PROBLEMS_MAX = 10;

export function mistakeProblems(catalog: Catalog): readonly Problem[] {
  const running = catalog.local?.filter(({ isRunning }) => isRunning) ?? [];
  return [
    ...ignoredLabels(running).slice(0, PROBLEMS_MAX),
    ...ineffectivePreferences(running).slice(0, PROBLEMS_MAX),
    ...mergedServices(running, catalog).slice(0, PROBLEMS_MAX),
  ];
}

function ignoredLabels(running: readonly LocalContainer[]): readonly Problem[] {
  const cases = running.flatMap(({ name, labelMistakes }) =>
    labelMistakes.map((mistake) => ({ name, mistake })),
  );
  return [...groupBy(cases, ({ mistake }) => JSON.stringify(mistake)).values()].map((same) => {
    const { mistake } = same[0];
    const containers = same.map(({ name }) => name).sort();
    return mistake.kind === 'key'
      ? problem('label-unknown', { ...mistake, containers })
      : problem('label-invalid', { ...mistake, containers });
  });
}

/**
 * Warns of `prefer-local` labels that have no effect. Skips a container whose service label cannot work at
 * all, which another problem reports.
 */
function ineffectivePreferences(running: readonly LocalContainer[]): readonly Problem[] {
  const labelled = running.filter(({ prefersLocal }) => prefersLocal);
  const ineffective = labelled.filter(
    ({ serviceLabel, service, attachments }) =>
      serviceLabel === null || (service !== null && attachments.some(({ names }) => names.includes(service))),
  );
  const suggestionFor = ({ service, identity }: LocalContainer): string =>
    separateServiceName(service ?? identity.service ?? identity.name);
  return [...groupBy(ineffective, (each) => `${each.service} ${suggestionFor(each)}`).values()].map((same) =>
    problem('prefer-local-ineffective', {
      service: same[0].service,
      suggestion: suggestionFor(same[0]),
      containers: same.map(({ name }) => name).sort(),
    }),
  );
}

/** A valid service name that differs from a container's name. */
function separateServiceName(name: string): string {
  return `${name.toLowerCase().replaceAll('.', '-').slice(0, 50)}-service`;
}

/**
 * Warns of services whose replicas belong to several Compose projects, unless a label marks that as intended. Each host
 * checks only its own replicas for the label, so other hosts need not know it.
 */
function mergedServices(
  running: readonly LocalContainer[],
  { services, settings }: Catalog,
): readonly Problem[] {
  const unshared = running.filter(({ project, sharesService }) => project !== null && !sharesService);
  const byService = groupBy(unshared, ({ service }) => service);
  const balanced = services.filter((service) => !isContested(service));
  return balanced.flatMap(({ name, network: id, replicas }) => {
    if (!byService.get(name)?.some(({ networks }) => networks.includes(id))) return [];
    const reachable = replicas.filter(({ host }) => host.liveness !== 'lost');
    const projects = [...new Set(reachable.flatMap(({ container }) => container.project ?? []))].sort();
    const network = settings.networks.named.find((each) => each.id === id)?.name ?? id;
    return projects.length > 1
      ? problem('service-projects-merged', { service: name, network, projects })
      : [];
  });
}
