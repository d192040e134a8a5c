/**
 * Keeps `connections --suggest` from offering to permit connections that went to the wrong container because of a DNS
 * name clash.
 */
import type { Container, Denial } from '../api/applications.ts';
import { type ClashOnNetwork, clashAdvice, clashText, uncheckedHosts } from '../api/bypasses.ts';
import { shortList, TsflannelError } from '../lib/errors.ts';
import type { Context } from './context.ts';

export interface SortedDenials {
  /** The denials for which a label may be suggested. */
  readonly intended: readonly Denial[];
  /** A warning for each denial that is left out of `intended`, and for each network that was not checked on all hosts. */
  readonly warnings: readonly string[];
}

export async function withoutMisdirected(
  context: Context,
  denials: readonly Denial[],
  containers: readonly Container[],
): Promise<SortedDenials> {
  const networks = [...new Set(denials.map(({ network }) => network))];
  const checks = await Promise.all(networks.map((network) => checkNames(context, network)));
  const clashes = checks.flatMap((check) => check.clashes);
  const intended: Denial[] = [];
  const warnings = checks.flatMap(({ caveat }) => caveat ?? []);
  for (const denial of denials) {
    const clash = clashes.find((each) => explains(each, denial));
    const reason = clash ? `${clashText(clash)}. ${clashAdvice(clash)}` : absentNamesake(denial, containers);
    if (reason === null || denial.missingEntry === null) intended.push(denial);
    else warnings.push(`The entry "${denial.missingEntry}" for ${denial.server} is left out. ${reason}`);
  }
  return { intended, warnings };
}

/**
 * A warning that the client may have meant its own project's service of the same name as the server; else null. While
 * that service has no running container, the name resolves to the other project's service.
 */
function absentNamesake(
  { client, server, network }: Denial,
  containers: readonly Container[],
): string | null {
  const [project, clientService] = client.split('/');
  const [serverProject, service] = server.split('/');
  if (project === serverProject || service === clientService) return null;
  const own = containers.filter((one) => one.project === project && one.service === service);
  const isReachable = ({ state, unavailable, networks }: Container): boolean =>
    state === 'running' &&
    !unavailable &&
    networks.some(({ name, kind }) => name === network || kind === 'local');
  if (own[0] === undefined || own.some(isReachable)) return null;
  return `${client} may mean ${own[0].name}, which is not running on network ${network}.`;
}

async function checkNames(
  context: Context,
  network: string,
): Promise<{ readonly clashes: readonly ClashOnNetwork[]; readonly caveat: string | null }> {
  const warning = `An entry for network ${network} may come from a name that led to the wrong container. That was not checked`;
  try {
    const { hosts } = await context.ask('networkInspect', { network });
    const clashes = hosts.flatMap(({ nameClashes = [] }) =>
      nameClashes.map((clash) => ({ ...clash, network })),
    );
    const unchecked = uncheckedHosts(hosts);
    return { clashes, caveat: unchecked.length === 0 ? null : `${warning} on ${shortList(unchecked)}.` };
  } catch (error) {
    if (!(error instanceof TsflannelError)) throw error;
    return { clashes: [], caveat: `${warning}: ${error.refusal.text}` };
  }
}

function explains({ network, client, server }: ClashOnNetwork, denial: Denial): boolean {
  return network === denial.network && client.identity === denial.client && server.identity === denial.server;
}
