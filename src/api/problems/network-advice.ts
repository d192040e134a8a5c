/**
 * The advice that puts containers on a network of the cluster. Lines for compose.yaml are in flow style and in
 * quotes, so that they are never wrapped. Pure.
 */
import { list } from './definition.ts';

/** The compose.yaml line that moves all services which name no networks to `network`. */
export function defaultNetworkLine(network: string): string {
  return `"networks: {default: {name: ${scalar(network)}, external: true}}"`;
}

/** The advice that adds an external network to one Compose service, which keeps the networks with the keys `kept`. */
export function serviceNetworkLines(
  service: string,
  network: string,
  kept: readonly string[] | null,
): string {
  const change = serviceNetworkChange(service, network, kept);
  return `${change}, and add "networks: {${scalar(network)}: {external: true}}" at the top level`;
}

/**
 * The advice that adds one service to a network that compose.yaml already declares. `kept` has the keys of the
 * service's present networks; null if they are not known.
 */
export function serviceNetworkChange(service: string, key: string, kept: readonly string[] | null): string {
  if (kept !== null) return `give ${service} "networks: [${[...kept, key].map(scalar).join(', ')}]"`;
  return `add ${key} to the networks of ${service}${key === 'default' ? '' : ' (list default too if it has none yet)'}`;
}

/**
 * The advice for a project that `spread` has placed on several hosts. It replaces the advice to join a network, which
 * could connect clients to a second copy of the database.
 */
export const RESTORE_PLACEMENT =
  'In the project\'s directory, run its "tsflannel spread" line again, which restores .env and names any container to remove. Wherever Compose gets -f options, end them with "-f compose.spread.yaml".';

/** A container's address outside its host's slice of the network's range. `instead` is a free address in the slice. */
export interface FixedAddress {
  readonly address: string;
  readonly slice: string;
  readonly instead: string | null;
}

export function fixedAddressFix(fixed: readonly (FixedAddress & { readonly container: string })[]): string {
  const changes = fixed.map(({ container, slice, instead }) =>
    instead === null
      ? `${container} with an address in ${slice}`
      : `${container} with "ipv4_address: ${instead}"`,
  );
  return `Recreate ${list(changes)} (--ip), or without a fixed address. Update the settings that have the old address, such as the dns of other services.`;
}

/** Quotes a name that YAML would not read as a string. */
function scalar(name: string): string {
  return /^(\d.*|true|false|null)$/i.test(name) ? `'${name}'` : name;
}
