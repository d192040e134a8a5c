/**
 * Finds out whether the container runtime already uses this host's subnet, so that `init` and `join` advise no
 * needless step.
 */
import { deadline, untilAborted } from '../../lib/async/deadline.ts';
import { TsflannelError } from '../../lib/errors.ts';
import type { EngineNetwork } from '../../runtime/engine/engine.ts';
import { NETWORK_NAME } from '../../runtime/names.ts';
import { DockerUnit } from '../../runtime/startup/docker-unit.ts';
import { type NextStart, readNextStart } from '../../runtime/startup/next-start.ts';
import { type DockerOptions, subnetsOfOptions } from '../../runtime/startup/options.ts';
import type { Context } from '../context.ts';
import { checkEngine, isDocker0Ready } from '../docker/docker-apply.ts';
import { dockerOptionsOf, readSubnetEnv } from '../docker/subnet-env.ts';
import type { Connection } from './next-step.ts';

const ENGINE_MS = 20_000;

/**
 * How the runtime uses this host's subnet (by the network `tsflannel` or by docker0); null if it does not, or cannot
 * be queried. The host is already set up at this point, so a failed query must not fail the command.
 */
export async function readConnection(context: Context): Promise<Connection | null> {
  try {
    return (await untilAborted(findConnection(context), deadline(ENGINE_MS))) ?? null;
  } catch (error) {
    if (error instanceof TsflannelError) return null;
    throw error;
  }
}

async function findConnection(context: Context): Promise<Connection | null> {
  const { environment } = context.terminal;
  const options = dockerOptionsOf(await readSubnetEnv(context));
  const engine = await checkEngine(environment);
  if (engine === null) return null;
  return connectionOf(
    engine.networks,
    options,
    await readNextStart(new DockerUnit(context.root), environment),
  );
}

export function connectionOf(
  networks: readonly EngineNetwork[],
  options: DockerOptions,
  { bip, takesDropIn }: Pick<NextStart, 'bip' | 'takesDropIn'>,
): Connection | null {
  const network = networks.find(({ name }) => name === NETWORK_NAME);
  if (subnetsOfOptions(options).every((subnet) => network?.subnets.includes(subnet))) return 'network';
  if (!isDocker0Ready(networks, options)) return null;
  return bip === null && takesDropIn ? 'docker0-until-restart' : 'docker0';
}
