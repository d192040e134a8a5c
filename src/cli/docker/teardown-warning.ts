/**
 * Finds out which traffic `down` and `leave` will interrupt. Reads this host's files, and queries its agent if the
 * agent responds.
 */

import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { LEASE_CACHE_FILE, readLeaseCache } from '../../cluster/state/leases/lease-cache.ts';
import { involves } from '../../cluster/state/ports/forwarded-ports.ts';
import { rangeText } from '../../config/ports.ts';
import { type TeardownFacts, teardownEffects } from '../../diagnose/drain/teardown-effects.ts';
import { TsflannelError } from '../../lib/errors.ts';
import { CNI_RECORD_FILE } from '../../runtime/cni/applied.ts';
import type { Context } from '../context.ts';
import type { Disconnected } from './disconnected-containers.ts';
import { readLastSubnetEnv } from './subnet-env.ts';

/** The timeout for the agent, which itself waits three seconds for the containers of a host that is off. */
const AGENT_MS = 4_000;

export async function readTeardownEffects(
  context: Context,
  command: TeardownFacts['command'],
  cutOff: readonly Disconnected[],
): Promise<readonly string[]> {
  const cache = await readLeaseCache(join(context.directories.dataDir, LEASE_CACHE_FILE));
  if (cache === undefined) return [];
  const [status, listed, { text = '' }] = await Promise.all([
    context.ask('status', {}, AGENT_MS).catch(withoutAgent),
    cutOff.length === 0
      ? null
      : context.ask('applications', { withConnections: false }, AGENT_MS).catch(withoutAgent),
    readLastSubnetEnv(context),
  ]);
  const { list = [], withServices = [] } = cache.snapshot.networks ?? {};
  const networks = list.filter(({ range }) => cutOff.some(({ subnet }) => subnet === range));
  const usesSubnet = cutOff.length > networks.length;
  const keepsCniConfig = existsSync(join(context.directories.dataDir, CNI_RECORD_FILE));
  return teardownEffects({
    command,
    containers: listed?.containers.filter(({ node }) => node.id === cache.nodeId) ?? [],
    status,
    masqueradesContainers: usesSubnet && (keepsCniConfig || /^FLANNEL_IPMASQ=true$/m.test(text)),
    networks,
    withServices,
    forwardedPorts:
      cache.snapshot.ports?.list.filter((port) => involves(port, cache.nodeId)).map(rangeText) ?? [],
  });
}

function withoutAgent(error: unknown): null {
  if (!(error instanceof TsflannelError)) throw error;
  return null;
}
