/** The forms of a container's name, which DNS, `names`, `ping` and `why` all accept. Pure. */
import { DOMAIN } from '../../config/domain.ts';

export const DOMAIN_SUFFIX: string = `.${DOMAIN}`;
/** The first label of a name that lists all replicas. */
export const TASKS = 'tasks';

/** One way to read a name: `db.shop` is the `db` of a host, of a project or of a network, or an alias. */
export interface Reading {
  readonly name: string;
  readonly scope: 'anywhere' | 'host' | 'project' | 'network';
  /** The name of that host, project or network; empty for `anywhere`. */
  readonly qualifier: string;
}

/** Converts a typed name to its form in a query: lower case, without a trailing dot. */
export function normaliseName(typed: string): string {
  return typed.toLowerCase().replace(/\.$/, '');
}

/** All readings of `text`, which must be in lower case and may end in the cluster's domain. */
export function parseName(text: string): readonly Reading[] {
  const relative = isInDomain(text) ? text.slice(0, -DOMAIN_SUFFIX.length) : text;
  const [name, rest] = splitName(relative);
  if (rest === '') return [{ name, scope: 'anywhere', qualifier: '' }];
  const readings: Reading[] = [
    { name, scope: 'host', qualifier: rest },
    { name, scope: 'project', qualifier: rest.replace(/\.project$/, '') },
    { name, scope: 'network', qualifier: rest },
  ];
  // The name of a network may itself end in ".network".
  if (rest.endsWith('.network'))
    readings.push({ name, scope: 'network', qualifier: rest.slice(0, -'.network'.length) });
  return isInDomain(text) ? readings : [...aliasReadings(text), ...readings];
}

/** The hosts, projects or networks that a name may refer to. */
export function qualifiersOf(text: string, scope: Reading['scope']): readonly string[] {
  return parseName(text).flatMap((reading) => (reading.scope === scope ? reading.qualifier : []));
}

/** Docker's names with a dot: ALIAS and ALIAS.NETWORK. */
function aliasReadings(text: string): readonly Reading[] {
  const labels = text.split('.');
  const readings: Reading[] = [{ name: text, scope: 'anywhere', qualifier: '' }];
  for (let length = 2; length < labels.length; length++) {
    const name = labels.slice(0, length).join('.');
    readings.push({ name, scope: 'network', qualifier: labels.slice(length).join('.') });
  }
  return readings;
}

/** What follows `tasks.` in `tasks.NAME` and `tasks.NAME.NETWORK.tsflannel.internal`; null for other names. */
export function nameAfterTasks(text: string): string | null {
  const [label, name] = splitName(text);
  if (label !== TASKS || name === '') return null;
  const [, rest] = splitName(name);
  return rest === '' || rest.endsWith(DOMAIN_SUFFIX) ? name : null;
}

/** A member's name in lower case and, if that has a domain, its first label. */
export function hostNames(memberName: string): readonly string[] {
  const whole = memberName.toLowerCase();
  const [first = whole] = whole.split('.');
  return first === whole ? [whole] : [whole, first];
}

export function isInDomain(name: string): boolean {
  return name === DOMAIN || name.endsWith(DOMAIN_SUFFIX);
}

export function splitName(name: string): readonly [label: string, rest: string] {
  const dot = name.indexOf('.');
  return dot < 0 ? [name, ''] : [name.slice(0, dot), name.slice(dot + 1)];
}

/** The SERVICE of a name that Compose has generated, PROJECT-SERVICE-NUMBER; null for any other name. */
export function serviceInName(project: string | null, name: string): string | null {
  if (project === null || !name.startsWith(project)) return null;
  return /^[-_](.+)[-_]\d+$/.exec(name.slice(project.length))?.[1] ?? null;
}
