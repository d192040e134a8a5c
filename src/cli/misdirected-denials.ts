/** Keeps `connections --suggest` from offering to permit connections that a clash of names has sent astray. */
import type { Denial } from '../api/applications.ts';
import { type ClashOnNetwork, clashAdvice, clashText } from '../api/bypasses.ts';
import type { Context } from './context.ts';

export interface SortedDenials {
  /** Those for which a label may be suggested. */
  readonly intended: readonly Denial[];
  /** One for each of the others. */
  readonly warnings: readonly string[];
}

export async function withoutMisdirected(
  context: Context,
  denials: readonly Denial[],
): Promise<SortedDenials> {
  const networks = [...new Set(denials.map(({ network }) => network))];
  const clashes = (await Promise.all(networks.map((network) => clashesOn(context, network)))).flat();
  const intended: Denial[] = [];
  const warnings: string[] = [];
  for (const denial of denials) {
    const clash = clashes.find((each) => explains(each, denial));
    if (clash === undefined || denial.missingEntry === null) intended.push(denial);
    else
      warnings.push(
        `The entry "${denial.missingEntry}" for ${denial.server} is left out. ${clashText(clash)}. ${clashAdvice(clash)}`,
      );
  }
  return { intended, warnings };
}

async function clashesOn(context: Context, network: string): Promise<readonly ClashOnNetwork[]> {
  const { hosts } = await context.ask('networkInspect', { network });
  return hosts.flatMap(({ nameClashes = [] }) => nameClashes.map((clash) => ({ ...clash, network })));
}

function explains({ network, client, server }: ClashOnNetwork, denial: Denial): boolean {
  return network === denial.network && client.identity === denial.client && server.identity === denial.server;
}
