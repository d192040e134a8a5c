/** Composes `overview` from other methods. It runs in the agent, because one request costs less than many. */
import type { Answer, MethodName, Params } from './protocol.ts';

export type Ask = <M extends MethodName>(method: M, params: Params<M>) => Promise<Answer<M>>;

export async function composeOverview(ask: Ask): Promise<Answer<'overview'>> {
  const [status, members, networks, leases, names, config, configHistory, tenures] = await Promise.all([
    ask('status', {}),
    ask('members', {}),
    ask('networkList', {}),
    ask('leases', {}),
    ask('names', { name: null }),
    ask('configGet', {}),
    ask('configHistory', {}),
    ask('leaseHistory', { subnet: null, atMs: null }),
  ]);
  return {
    status,
    members: members.data,
    networks: networks.data,
    leases: leases.data,
    names,
    config: config.data.config,
    configHistory: configHistory.data,
    tenures: tenures.data,
  };
}
