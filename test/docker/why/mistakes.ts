/** The mistakes that a generated layout has by chance, each with the warnings of `status` that it justifies. Pure. */
import type { Random } from '../../../raft/sim/random.ts';
import { ALLOW_FROM } from '../../support/samples/restricted.ts';
import { generateLayout, type Layout, type Service, SHARED } from './layout.ts';

type Mistake = readonly [codes: readonly string[], isIn: (layout: Layout) => boolean];

/** All projects have the same services, and a network in common. */
const NAME_CLASHES = [
  'name-leads-to-forbidden',
  'name-shadowed',
  'names-ambiguous',
  'names-conflict',
  'names-cross-project',
  'names-network-ambiguous',
  'names-network-conflict',
  'names-projects-merged',
  'names-withheld',
  'service-projects-merged',
];

const MISTAKES: readonly Mistake[] = [
  [['docker0-outside-lease'], anyService(({ settings }) => settings.network_mode === 'bridge')],
  [['container-gateway-elsewhere'], hasSharedBesideNamed],
  [['containers-outside-lease'], hasSplitProject],
  [NAME_CLASHES, (layout) => projectsOf(layout).length > 1],
  [['egress-bypassed', 'egress-projects-unlisted'], anyOption(/^--egress=(audit|internet)/)],
  [['allow-from-bypassed'], anyService(({ settings }) => ALLOW_FROM in (settings.labels ?? {}))],
  [['service-label-unusable'], hasServiceWithoutNetwork],
  [['allow-from-unmatched'], admitsAbsentClient],
];

export function justifiedWarnings(layout: Layout): readonly string[] {
  return MISTAKES.flatMap(([codes, isIn]) => (isIn(layout) ? codes : []));
}

/** A layout of one project that justifies no warning. */
export function generateHealthyLayout(random: Random, hosts: readonly string[], exception: string): Layout {
  for (;;) {
    const { networks, services } = generateLayout(random, hosts, exception);
    const layout = { networks, services: services.filter(({ project }) => project === services[0]?.project) };
    if (justifiedWarnings(layout).length === 0) return layout;
  }
}

function anyService(matches: (service: Service) => boolean): (layout: Layout) => boolean {
  return ({ services }) => services.some(matches);
}

function anyOption(pattern: RegExp): (layout: Layout) => boolean {
  return ({ networks }) => networks.some(({ options }) => options.some((option) => pattern.test(option)));
}

function projectsOf({ services }: Layout): readonly string[] {
  return [...new Set(services.map(({ project }) => project))];
}

/** Whether a container of the shared network may have its default route on a named network. */
function hasSharedBesideNamed({ networks, services }: Layout): boolean {
  const onShared = services.filter((service) => service.networks.includes(SHARED));
  return onShared.some((service) => networks.some(({ name }) => service.networks.includes(name)));
}

/** Whether a host runs a part of a project that no other host can reach. */
function hasSplitProject({ networks, services }: Layout): boolean {
  const ofCluster = [SHARED, ...networks.map(({ name }) => name)];
  const connected = services.filter((service) => service.networks.some((key) => ofCluster.includes(key)));
  return services.some(({ project, hosts }) =>
    hosts.some((host) => !connected.some((each) => each.project === project && each.hosts.includes(host))),
  );
}

/** Whether a replica of a service is on no named network. */
function hasServiceWithoutNetwork({ networks, services }: Layout): boolean {
  const replicas = services.filter(({ settings }) => 'io.tsflannel.service' in (settings.labels ?? {}));
  return replicas.some((replica) => !networks.some(({ name }) => replica.networks.includes(name)));
}

/** Whether a network's `--allow-from` names a project that has no container on it. */
function admitsAbsentClient({ networks, services }: Layout): boolean {
  return networks.some(({ name, options }) => {
    const [, project, service] = /--allow-from=(\w+)\/(\w+)?/.exec(options.join(' ')) ?? [];
    const isNamed = (each: Service): boolean =>
      each.project === project && each.name === (service ?? each.name);
    return project !== undefined && !services.some((each) => isNamed(each) && each.networks.includes(name));
  });
}
