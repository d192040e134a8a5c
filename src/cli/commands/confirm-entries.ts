/**
 * Asks for confirmation before `network update` enforces an `--allow-from` list with an entry that matches no
 * container, such as the mistyped name of a proxy.
 */
import { unmatchedText } from '../../api/problems/allow-from.ts';
import type { Restrictions } from '../../config/restrictions.ts';
import { selectorsOf } from '../../services/catalog/permissions.ts';
import { unmatchedEntries } from '../../services/catalog/unmatched-entries.ts';
import type { Context } from '../context.ts';
import { YES } from '../options.ts';

/**
 * Asks for confirmation if an entry of `--allow-from` matches no container. Does nothing without a terminal. Throws
 * TsflannelError (exit 9) unless the user agrees.
 */
export async function confirmEntries(
  context: Context,
  reference: string,
  wanted: Restrictions,
): Promise<void> {
  if (!context.isInteractive || context.flags.isOn(YES)) return;
  if (wanted.policy !== 'enforce' && wanted.allowFrom === undefined) return;
  const network = await context.ask('networkInspect', { network: reference });
  const { policy, allowFrom = [] } = { ...network, ...wanted };
  if (policy !== 'enforce' || allowFrom.length === 0) return;

  const { containers } = await context.ask('applications', { withConnections: false });
  const attached = containers.filter(({ networks }) =>
    networks.some(({ kind, name }) => kind === 'named' && name === network.name),
  );
  const running = attached.filter(({ state }) => state === 'running' || state === 'paused');
  const existing = new Set(attached.flatMap(selectorsOf));
  const unmatched = unmatchedEntries(allowFrom, running, (selector) => existing.has(selector));
  if (unmatched.length === 0) return;
  await context.confirm(
    `${unmatchedText(network.name, unmatched)} A proxy that no entry matches is cut off from all applications.`,
  );
}
