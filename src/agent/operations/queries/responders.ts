/** The function that responds to each host query. The RPC server has checked before that the sender may make it. */
import type { HostQuery, QueryMethod, QueryOf } from '../../../cluster/queries/registry.ts';
import { checkWireguard } from '../../membership/host-conflicts.ts';
import { rangesInUseHere } from '../networks/network-ranges.ts';
import type { RunningAgent } from '../operation.ts';
import { checksResponder, type Directories, whyResponder } from './diagnoses.ts';
import { answerStatus } from './host-status.ts';
import { packetViewer } from './host-view.ts';
import { localNetworkState } from './network-queries.ts';

type Responders = { readonly [M in QueryMethod]: (query: QueryOf<M>) => Promise<object> };

export function queryResponder(agent: RunningAgent, directories: Directories): RunningAgent['respond'] {
  const responders: Responders = {
    'host-view': packetViewer(agent),
    status: (query) => answerStatus(agent, query),
    'wireguard-check': ({ port }) => checkWireguard(agent.kernel, port),
    'ranges-in-use': async ({ within }) => ({ ranges: await rangesInUseHere(agent, within) }),
    'network-state': (query) => localNetworkState(agent, query),
    containers: async ({ known }) => (await agent.observer.get()).containers('learner', known),
    'all-containers': async ({ known }) => (await agent.observer.get()).containers('voter', known),
    flows: async ({ max }) => (await agent.observer.get()).flows(max),
    why: whyResponder(agent),
    checks: checksResponder(directories),
  };
  return (query) => (responders[query.method] as (query: HostQuery) => Promise<object>)(query);
}
