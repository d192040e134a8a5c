/** How `why`, `connections` and the web UI word a denial, and the labels that would end it. Pure. */
import { ALLOW_FROM_LABEL } from '../config/domain.ts';
import { missingException, type Outbound, type Restrictions } from '../config/restrictions.ts';
import { groupBy } from '../lib/collections/group-by.ts';
import { ipFamily } from '../lib/net/ip.ts';
import type { Denial } from './applications.ts';
import { allowToCommand } from './egress-suggestions.ts';
import { cause } from './problems/conclusions.ts';
import { LIST_EXCHANGE_FIX, unconfirmedText } from './problems/unconfirmed.ts';
import type { Conclusion } from './why.ts';

/** A suggested allow-from label for the containers of one service, or for a plain container. */
export interface Suggestion {
  readonly server: string;
  readonly label: string;
  /** The entries of `label` that are new. */
  readonly added: readonly string[];
}

export function trafficText({ protocol, port }: Pick<Denial, 'protocol' | 'port'>): string {
  return port === null ? 'ping' : `${port}/${protocol}`;
}

export function denialCause(denial: Omit<Denial, 'packets' | 'ageSeconds' | 'from' | 'to'>): Conclusion {
  const { network, enforced, client, server, entries, missingEntry, formerServer, unconfirmedBy } = denial;
  if (unconfirmedBy !== undefined)
    return cause(
      'container-unconfirmed',
      unconfirmedText(network, client, server, unconfirmedBy),
      LIST_EXCHANGE_FIX,
    );
  const drops = enforced ? 'drops' : 'would drop';
  const text = `The policy of network ${network} ${drops} ${trafficText(denial)} from ${client} to ${server}`;
  if (formerServer !== undefined)
    return cause(
      'policy-denied',
      `${text}, at an address that belonged to ${formerServer}.`,
      `${outdatedAddressFix(client, formerServer)} If the attempts go on after that, they get a suggestion.`,
    );
  if (missingEntry === null)
    return cause(
      'policy-denied',
      `${text}, because it permits only unicast between known containers.`,
      'Check that the agent runs on the hosts of both ends. Use another network for broadcast and multicast.',
    );
  return cause(
    'policy-denied',
    `${text}, whose list lacks the entry "${missingEntry}".`,
    `To permit it, recreate ${server} with the label ${ALLOW_FROM_LABEL}: "${[...entries, missingEntry].join(', ')}".`,
  );
}

export function outdatedAddressFix(client: string, formerServer: string): string {
  return `If ${client} means ${formerServer}, restart ${client}, so that it resolves the name again.`;
}

export function egressCause(
  network: Restrictions & { readonly name: string },
  outbound: Outbound,
): Conclusion {
  const { name, egressProjects = [], allowTo = [] } = network;
  const listed = egressProjects.find((project) => project === outbound.project);
  const subject = listed === undefined ? `Network ${name}` : `Network ${name} with its project ${listed}`;
  if (ipFamily(outbound.to) === 6)
    return cause(
      'egress-denied',
      `${subject} may reach only the IPv4 internet.`,
      'Use an IPv4 address of the server.',
    );
  const entry = missingException(network, outbound);
  const isForProject = entry.includes('=');
  const everybody = egressProjects.length > 0 ? 'the network and its listed projects' : 'the network';
  const scope = isForProject ? `project ${outbound.project}` : everybody;
  const warning = outbound.port === null ? ' An entry without a port opens all ports.' : '';
  return cause(
    'egress-denied',
    `${subject} may reach only the internet, and its --allow-to lacks the entry "${entry}".`,
    `To permit it for all containers of ${scope}, run "${allowToCommand(name, [...allowTo, entry])}" on a voter.${warning}`,
  );
}

export function suggestLabels(denials: readonly Denial[]): readonly Suggestion[] {
  const fixable = denials.filter(({ missingEntry }) => missingEntry !== null);
  const suggestions = [...groupBy(fixable, ({ server }) => server)].map(([server, all]): Suggestion => {
    // Skip a denied ping if the same client also needs a port: any entry permits ping, and the ping's own entry would
    // open all ports.
    const isCovered = ({ port, client }: Denial): boolean =>
      port === null && all.some((other) => other.client === client && other.port !== null);
    const needed = all.filter((denial) => !isCovered(denial));
    const added = [...new Set(needed.flatMap(({ missingEntry }) => missingEntry ?? []))].sort();
    return { server, label: [...new Set([...all[0].entries, ...added])].join(', '), added };
  });
  return suggestions.sort((a, b) => (a.server < b.server ? -1 : 1));
}
