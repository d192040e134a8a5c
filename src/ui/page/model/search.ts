/** Finds the services and containers that match all words of a search. Pure. */
import type { Container } from '../../../api/applications.ts';
import type { HostView } from '../../network-view.ts';
import { containerCondition } from './health.ts';
import { type Application, networksOf, type Service } from './services.ts';

/** The applications on `network` ('' for any), each with only the services that `text` finds. */
export function filterApplications(
  applications: readonly Application[],
  text: string,
  network: string,
  hosts: readonly Pick<HostView, 'id' | 'address'>[] = [],
): readonly Application[] {
  const words = text.toLowerCase().split(/\s+/).filter(Boolean).map(withShortId);
  const hostAddresses = new Map(hosts.map(({ id, address }) => [id, address]));
  const search = (service: Service): readonly Service[] => {
    if (network !== '' && !networksOf(service.containers).includes(network)) return [];
    return words.length === 0 ? [service] : searchService(service, words, hostAddresses);
  };
  return applications
    .map((each) => ({ ...each, services: each.services.flatMap(search) }))
    .filter(({ services }) => services.length > 0);
}

/** Cuts the full id that `docker run` prints to the short one, which the agents report. */
function withShortId(word: string): string {
  return /^[\da-f]{64}$/.test(word) ? word.slice(0, 12) : word;
}

function searchService(
  service: Service,
  words: readonly string[],
  hostAddresses: ReadonlyMap<string, string | null>,
): readonly Service[] {
  const { name, app, addresses, containers } = service;
  const common = [name, app.name, ...addresses.flatMap((entry) => [entry.name, entry.address])];
  const candidates = containers.map((container) => {
    const terms = [...common, ...termsOf(container), hostAddresses.get(container.node.id)];
    return { container, text: ` ${terms.join(' ').toLowerCase()} ` };
  });
  if (!words.every((word) => candidates.some(({ text }) => text.includes(word)))) return [];

  // Whole terms rank first, because `web-1` is also a part of `web-10`, and 10.5.1.2 of 10.5.1.20.
  const wholeTerms = (text: string): number => words.filter((word) => text.includes(` ${word} `)).length;
  const found = candidates
    .filter(({ text }) => words.every((word) => text.includes(word)))
    .map(({ container, text }) => ({ container, score: wholeTerms(text) }))
    .sort((a, b) => b.score - a.score);
  const isWholeService = found.length === containers.length && found[0]?.score === found.at(-1)?.score;
  if (found.length === 0 || isWholeService) return [service];
  return [{ ...service, matches: found.map(({ container }) => container) }];
}

function termsOf(container: Container): readonly (string | null)[] {
  const { name, node, id, image, state, networks, lastAddresses = [] } = container;
  return [
    name,
    node.name,
    `${name}@${node.name}`,
    id,
    image,
    state,
    containerCondition(container).text,
    ...networks.flatMap((network) => [network.name, ...network.addresses, ...network.names]),
    ...lastAddresses,
  ];
}
