/** The denials in `connections`, and the labels of `connections --suggest`. Pure. */
import type { Applications, Denial } from '../../api/applications.ts';
import { addressesOf } from '../../api/connections.ts';
import { denialCause, type Suggestion, trafficText } from '../../api/denials.ts';
import { ALLOW_FROM_LABEL } from '../../config/domain.ts';
import { ALLOW_ENTRIES_MAX, DENIAL_DAYS } from '../../config/limits.ts';
import { splitEntries } from '../../config/restrictions.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { selectContainers } from './application-text.ts';
import { fittedTable } from './fitted-table.ts';
import { count, duration, wrap } from './format.ts';

const ROWS_MAX = 20;

/**
 * The denials of the network, project, service, container or host that `text` names, even if its containers are gone.
 */
export function selectDenials({ denials = [], containers }: Applications, text?: string): readonly Denial[] {
  if (text === undefined) return denials;
  const addresses = new Set(selectContainers(containers, text).flatMap(addressesOf));
  return denials.filter(({ network, client, server, from, to }) => {
    const names = [network, client, server, ...client.split('/'), ...server.split('/')];
    return (
      addresses.has(from) ||
      addresses.has(to) ||
      names.some((name) => name.toLowerCase() === text.toLowerCase())
    );
  });
}

/** A table for each network, with the latest denials. */
export function denialNotes(denials: readonly Denial[]): readonly string[] {
  if (denials.length === 0) return [];
  const sections = [...groupBy(denials, ({ network }) => network)].flatMap(([network, all]) => [
    wrap(
      `The policy of network ${network} ${all[0].enforced ? 'denies' : 'would deny'} these (last ${DENIAL_DAYS} days):`,
    ),
    denialTable(all.slice(0, ROWS_MAX)),
    ...(all.length > ROWS_MAX ? [`${count(all.length - ROWS_MAX, 'more denial')}; select with a name.`] : []),
  ]);
  const hint = 'For the labels that would permit them, run "tsflannel connections --suggest".';
  const isFixable = denials.some(({ formerServer }) => formerServer === undefined);
  return [...sections, ...formerServerNotes(denials), ...(isFixable ? [hint] : [])];
}

/** Says which denials were meant for the former owner of an address. */
export function formerServerNotes(denials: readonly Denial[]): readonly string[] {
  const misdirected = denials.filter(({ formerServer }) => formerServer !== undefined).slice(0, ROWS_MAX);
  return misdirected.map(denialCause).map(({ text, fix }) => wrap(`${text} ${fix}`));
}

function denialTable(denials: readonly Denial[]): string {
  return fittedTable<Denial>(
    [
      { title: 'CLIENT', lines: ({ client }) => [client], shrinks: 'cut' },
      { title: 'SERVER', lines: ({ server }) => [server], shrinks: 'cut' },
      { title: 'PORT', lines: (denial) => [trafficText(denial)] },
      {
        title: 'LAST',
        lines: ({ ageSeconds }) => [ageSeconds ? `${duration(ageSeconds * 1_000)} ago` : 'now'],
        shrinks: 'extra',
      },
      { title: 'MISSING ENTRY', lines: ({ missingEntry }) => [missingEntry ?? '-'], shrinks: 'cut' },
    ],
    denials,
  );
}

/** Lines for each project's compose.yaml, and options of `docker run` for plain containers, then `exceptions`. */
export function suggestionText(
  suggestions: readonly Suggestion[],
  exceptions: readonly string[] = [],
): string {
  if (suggestions.length + exceptions.length === 0)
    return `No label is missing for the connections of the last ${DENIAL_DAYS} days.`;
  const byProject = groupBy(suggestions, ({ server }) => server.slice(0, server.indexOf('/')));
  const sections = [...byProject].map(([project, all]) =>
    project === ''
      ? all.flatMap(runOption)
      : [`# Project ${project}`, 'services:', ...all.flatMap(serviceLines)],
  );
  const warning = "# Keep only the entries that you expect: an intruder's attempts are listed too.";
  return [warning, ...sections.map((lines) => lines.join('\n')), ...exceptions].join('\n\n');
}

function serviceLines(suggestion: Suggestion): readonly string[] {
  const { server, label } = suggestion;
  const service = server.slice(server.indexOf('/') + 1);
  return [
    `  ${service}:`,
    '    labels:',
    `      # ${changeText(suggestion)}`,
    `      ${ALLOW_FROM_LABEL}: "${label}"`,
  ];
}

function runOption(suggestion: Suggestion): readonly string[] {
  const { server, label } = suggestion;
  return [
    `# Container ${server.slice(1)}, ${changeText(suggestion)}`,
    `#   --label '${ALLOW_FROM_LABEL}=${label}'`,
  ];
}

function changeText({ label, added }: Suggestion): string {
  // An entry without a port is only suggested for a ping or for SCTP.
  const shown = added.map((entry) => (entry.includes(':') ? entry : `${entry} (opens all ports)`));
  if (splitEntries(label).length <= ALLOW_ENTRIES_MAX) return `new: ${shown.join(', ')}`;
  return `more than the ${ALLOW_ENTRIES_MAX} entries that a label may have; this may be a port scan`;
}
