/** Compares a network with what `network create --if-needed` or `network update` asks for. Pure. */
import type { NamedNetwork, NamedNetworkOptions } from '../../../cluster/state/networks/named-network.ts';
import { NO_ENTRY, NO_RESTRICTIONS } from '../../../config/restrictions.ts';
import { EXIT, type UserError, userError } from '../../../lib/errors.ts';

/** Like a network's own options, but hosts may be given by name. */
type Options = Omit<NamedNetworkOptions, 'hostAccess'> & { readonly hostAccess?: 'all' | readonly string[] };
type Settings = Options & Pick<NamedNetwork, 'name' | 'range' | 'internal'>;
type Value = string | readonly string[];

/** Whether two values of an option are equal. The order of a list has no effect, and so does not count. */
export function isSameValue(a: Value | undefined, b: Value | undefined): boolean {
  if (typeof a !== 'object' || typeof b !== 'object') return a === b;
  return a.every((entry) => b.includes(entry)) && b.every((entry) => a.includes(entry));
}

/** A phrase for each option that differs. An option that is left out has its default. */
function optionDifferences(present: Options, requested: Options): readonly string[] {
  const wanted = byFlag(requested);
  return Object.entries(byFlag(present))
    .filter(([flag, value]) => !isSameValue(value, wanted[flag]))
    .map(([flag, value]) => `${flag} is ${valueText(value)}, requested ${valueText(wanted[flag])}`);
}

/** The error (exit 7) that names every difference between two networks; null if they are equal. */
export function differenceError(present: Settings, requested: Settings): UserError | null {
  const { name, range, internal } = present;
  const permanent: string[] = [];
  if (range !== requested.range) permanent.push(`--subnet is ${range}, requested ${requested.range}`);
  if (internal !== requested.internal)
    permanent.push(`--internal is ${internal}, requested ${requested.internal}`);
  const differences = [...permanent, ...optionDifferences(present, requested)];
  if (differences.length === 0) return null;
  return userError(
    'settings-differ',
    EXIT.conflict,
    `Network ${name} already exists, with different settings: ${differences.join('; ')}.`,
    permanent.length > 0
      ? `--subnet and --internal cannot be changed. Repeat the network's settings, or first run "tsflannel network rm ${name}".`
      : `Repeat the network's settings, or change them with "tsflannel network update ${name}".`,
  );
}

function byFlag(options: Options): Readonly<Record<string, Value>> {
  const all = { hostAccess: [], shareLabels: [], ...NO_RESTRICTIONS, ...options };
  return {
    '--host-access': all.hostAccess,
    '--share-labels': all.shareLabels,
    '--policy': all.policy,
    '--allow-from': all.allowFrom,
    '--egress': all.egress,
    '--egress-projects': all.egressProjects,
    '--allow-to': all.allowTo,
  };
}

function valueText(value: Value = []): string {
  return typeof value === 'string' ? value : value.join(',') || NO_ENTRY;
}
