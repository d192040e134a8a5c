/** What `connections` and `network` print about `--egress`. Pure. */
import type { Applications, EgressDenial } from '../../api/applications.ts';
import { trafficText } from '../../api/denials.ts';
import { allowToCommand, type EgressSuggestion, objectionTo } from '../../api/egress-suggestions.ts';
import type { NetworkDetails } from '../../api/networks.ts';
import { listingCommand, unlistedText } from '../../api/problems/egress.ts';
import { ALLOW_ENTRIES_MAX, DENIAL_DAYS } from '../../config/limits.ts';
import { exceptedProjects, limitsEgress } from '../../config/restrictions.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { shortList } from '../../lib/errors.ts';
import { selectContainers } from './application-text.ts';
import { fittedTable } from './fitted-table.ts';
import { count, duration, wrap } from './format.ts';

const ROWS_MAX = 20;

/**
 * The denials of the network, project, service, container or host that `text` names. Denials are also matched by
 * their own names, because the containers may be gone.
 */
export function selectEgressDenials(
  { egressDenials = [], containers }: Applications,
  text?: string,
): readonly EgressDenial[] {
  if (text === undefined) return egressDenials;
  const selected = selectContainers(containers, text);
  const clients = new Set(
    selected.flatMap(({ name, project, service }) => [`/${name}`, `${project}/${service}`]),
  );
  return egressDenials.filter(({ network, project, client }) => {
    const names = [network, project, client, ...client.split('/')];
    return clients.has(client) || names.some((name) => name?.toLowerCase() === text.toLowerCase());
  });
}

/** A table for each network, with the latest denials. */
export function egressNotes(denials: readonly EgressDenial[]): readonly string[] {
  if (denials.length === 0) return [];
  const sections = [...groupBy(denials, ({ network }) => network)].flatMap(([network, all]) => [
    wrap(
      `--egress of network ${network} ${all[0].enforced ? 'denies' : 'would deny'} these (last ${DENIAL_DAYS} days):`,
    ),
    egressTable(all.slice(0, ROWS_MAX)),
    ...(all.length > ROWS_MAX ? [`${count(all.length - ROWS_MAX, 'more denial')}; select with a name.`] : []),
  ]);
  return [...sections, 'For the --allow-to that would permit them, run "tsflannel connections --suggest".'];
}

function egressTable(denials: readonly EgressDenial[]): string {
  const last = ({ ageSeconds }: EgressDenial): string =>
    ageSeconds ? `${duration(ageSeconds * 1_000)} ago` : 'now';
  return fittedTable<EgressDenial>(
    [
      { title: 'CLIENT', lines: ({ client }) => [client], shrinks: 'cut' },
      { title: 'DESTINATION', lines: ({ to }) => [to] },
      { title: 'PORT', lines: (denial) => [trafficText(denial)] },
      { title: 'LAST', lines: (denial) => [last(denial)], shrinks: 'extra' },
    ],
    denials,
  );
}

/** The suggested `--allow-to` for a network, as YAML comments, because it is printed beside labels in YAML. */
export function exceptionText(
  { network, allowTo, added }: EgressSuggestion,
  denials: readonly EgressDenial[],
): string {
  const own = denials.filter((denial) => denial.network === network);
  const reasons = [...groupBy(own, ({ missingEntry }) => missingEntry)].map(([entry, same]) => {
    const clients = shortList([...new Set(same.map(({ client }) => client))].sort());
    const objection = objectionTo(same);
    if (objection !== null) return `left out: ${entry} for ${clients} (${objection})`;
    const caveat = same[0].toGateway
      ? ' (this gateway can change with "compose down"; prefer the LAN address)'
      : '';
    return `new: ${entry} for ${clients}${caveat}`;
  });
  const lines = [`Network ${network}`, ...reasons.sort()];
  if (added.some((entry) => !entry.includes('=')))
    lines.push(
      'An entry without PROJECT= holds for all containers. Projects get their own with "--policy enforce".',
    );
  if (allowTo.length > ALLOW_ENTRIES_MAX)
    lines.push(
      `The list takes ${ALLOW_ENTRIES_MAX} entries. Use subnets and port ranges, unless this is a port scan.`,
    );
  if (added.length > 0) lines.push(`  ${allowToCommand(network, allowTo)}`);
  return lines.map((line) => `# ${line}`).join('\n');
}

/** The sections on projects that `--egress-projects` lacks, and on its entries that match nothing. */
export function projectSections(details: NetworkDetails): readonly string[] {
  const { name, egressProjects = [], hosts } = details;
  if (!limitsEgress(details)) return [];
  const sections: string[] = [];
  const unlisted = [...new Set(hosts.flatMap(({ projects }) => projects?.unlisted ?? []))].sort();
  if (unlisted.length > 0) {
    const text = wrap(`${unlistedText(name, unlisted)} To confine them, run:`);
    sections.push(`${text}\n  ${listingCommand(name, [...egressProjects, ...unlisted])}`);
  }
  const present = new Set(hosts.flatMap(({ projects }) => projects?.present ?? []));
  const absent = [...new Set([...egressProjects, ...exceptedProjects(details)])].filter(
    (project) => !present.has(project),
  );
  const isKnown = hosts.every(({ projects, state }) => projects !== undefined || state === 'no-docker');
  if (isKnown && absent.length > 0)
    sections.push(
      wrap(`No host runs a project named ${shortList(absent)} now. Check the spelling with "tsflannel ps".`),
    );
  return sections;
}
