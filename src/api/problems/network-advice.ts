/**
 * The advice that puts containers on a network of the cluster. Lines for compose.yaml are in flow style and in
 * quotes, so that they are never wrapped. Pure.
 */

/** The option of `docker network connect` (Docker 28) that leaves a container's default route where it is. */
export const KEEP_DEFAULT_ROUTE = '--gw-priority=-1';

/** Moves all services of a Compose project that name no networks. */
export function defaultNetworkLine(network: string): string {
  return `"networks: {default: {name: ${scalar(network)}, external: true}}"`;
}

/** Adds a network to one Compose service, which keeps the networks with the keys `kept`. */
export function serviceNetworkLines(
  service: string,
  network: string,
  kept: readonly string[] | null,
): string {
  const change =
    kept === null
      ? `add ${network} to the networks of ${service} (list default too if it has none yet)`
      : `give ${service} "networks: [${[...kept, network].map(scalar).join(', ')}]"`;
  return `${change}, and add "networks: {${scalar(network)}: {external: true}}" at the top level`;
}

/** Quotes a name that YAML would not read as a string. */
function scalar(name: string): string {
  return /^(\d.*|true|false|null)$/i.test(name) ? `'${name}'` : name;
}
