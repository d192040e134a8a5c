/** Describes a host's containers again and again, and repeats the work only for those that have changed. */
import { isDeepStrictEqual } from 'node:util';
import { endpointKinds } from './endpoint-kinds.ts';
import { type Describer, describer, type localContainers } from './local-containers.ts';

/** Returns a function like `localContainers` that reuses its results while the networks and ranges stay the same. */
export function reusingDescriber(): typeof localContainers {
  let last: { readonly inputs: Parameters<typeof endpointKinds>; readonly describe: Describer } | undefined;
  return (containers, networks, ownSubnets, named = []) => {
    const layout = networks.map(({ id, name, subnets, device }) => ({ id, name, subnets, device }));
    const inputs: Parameters<typeof endpointKinds> = [layout, ownSubnets, named];
    if (last === undefined || !isDeepStrictEqual(inputs, last.inputs))
      last = { inputs, describe: describer(endpointKinds(...inputs)) };
    return last.describe(containers);
  };
}
