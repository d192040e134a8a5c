/** Networks of a Docker engine for unit tests. */
import type { EngineNetwork } from '../../../src/docker/engine.ts';
import { toCidr } from '../../../src/net/cidr.ts';

/** A bridge network of an engine, without options, labels or containers unless `more` has some. */
export function network(
  name: string,
  subnets: readonly string[],
  more: Partial<EngineNetwork> = {},
): EngineNetwork {
  return {
    id: `id-of-${name}`,
    name,
    driver: 'bridge',
    device: `br-${name}`,
    subnets: subnets.map(toCidr),
    ipv6: false,
    options: {},
    labels: {},
    containers: [],
    ...more,
  };
}
