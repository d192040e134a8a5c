/** The function that responds to each host query. The RPC server has already checked the sender's permission. */
import type { HostQuery, QueryMethod, QueryOf } from '../../../cluster/rpc/queries/registry.ts';
import { isBug } from '../../../lib/async/supervisor.ts';
import { TsflannelError } from '../../../lib/errors.ts';
import { programVersion } from '../../../lib/program/version.ts';
import type { Querier } from '../../cluster/queries/query-host.ts';
import { rateLimit } from '../../cluster/queries/rate-limit.ts';
import type { Directories } from '../../control/local-api.ts';
import { userErrorOf } from '../../control/server.ts';
import { reportsOf } from '../../extras/agent-parts.ts';
import { checkWireguard } from '../../membership/host-conflicts.ts';
import { confirmCatalog } from '../cluster/drain.ts';
import { rangesInUseHere } from '../networks/network-ranges.ts';
import type { RunningAgent } from '../operation.ts';
import { checkPorts, reportPorts } from '../ports/port-queries.ts';
import { checksResponder, whyResponder } from './diagnoses.ts';
import { answerStatus } from './host-status.ts';
import { packetViewer } from './host-view.ts';
import { localNetworkState } from './network-queries.ts';

type Responders = { readonly [M in QueryMethod]: (query: QueryOf<M>) => Promise<object> };

export function queryResponder(agent: RunningAgent, directories: Directories): Querier['respond'] {
  const admitLearner = rateLimit({ burst: 50, intervalMs: 20 });
  const admitConfirmation = rateLimit({ burst: 50, intervalMs: 20 });
  const admitCatchUp = rateLimit({ burst: 50, intervalMs: 20 });
  const responders: Responders = {
    'host-view': packetViewer(agent),
    status: (query) => answerStatus(agent, query),
    version: async () => ({ version: programVersion() }),
    'wireguard-check': ({ port }) => checkWireguard(agent.network.system, agent.network.kernel, port),
    'ranges-in-use': async ({ within }) => ({ ranges: await rangesInUseHere(agent, within) }),
    'network-state': (query) => localNetworkState(agent, query),
    'catalog-applied': async (query) => {
      admitConfirmation();
      return await confirmCatalog(agent, query);
    },
    'catch-up': async () => {
      admitCatchUp();
      return { version: (await agent.extras.services?.catchUp()) ?? null };
    },
    'port-faults': async () => ({
      runtime: agent.extras.engine.runtime.name,
      faults: agent.extras.forwarder?.faults ?? [],
    }),
    'port-check': (query) => checkPorts(agent, query),
    ports: async (query) => {
      admitConfirmation();
      return await reportPorts(agent, query);
    },
    'bond-macs': async () => ({ macs: agent.cluster.bondAnnouncer.macs }),
    'bond-changed': async ({ host }) => {
      await agent.cluster.bondRecords.fetch(host);
      return {};
    },
    'project-data': async () => ({ digests: (await agent.extras.data?.digests()) ?? [] }),
    containers: async ({ known }) => {
      admitLearner();
      return reportsOf(agent.extras).containers.report('learner', known);
    },
    'all-containers': async ({ known }) => reportsOf(agent.extras).containers.report('voter', known),
    flows: async ({ max }) => (await reportsOf(agent.extras).flows.get()).report(max),
    why: whyResponder(agent),
    checks: checksResponder(directories),
  };
  // Turn a bug into an error response. Without any response, one broken feature would make the whole agent seem
  // unreachable.
  return (query) =>
    (responders[query.method] as (query: HostQuery) => Promise<object>)(query).catch((error: unknown) => {
      throw isBug(error) ? new TsflannelError(userErrorOf(agent.log, error)) : error;
    });
}
