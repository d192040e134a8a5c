/** The control socket of a Kubernetes node. Every method that is not listed here needs a Raft cluster, and is refused. */

import { needsRaftCluster } from '../../api/problems/kubernetes.ts';
import { type AgentApi, PARSERS } from '../../api/protocol.ts';
import { TsflannelError } from '../../lib/errors.ts';
import { type HostAgent, hostApi } from '../operations/host-api.ts';
import type { NodeReports } from './node-reports.ts';

export function nodeApi(agent: HostAgent, reports: NodeReports): AgentApi {
  const refuse = (): Promise<never> => Promise.reject(new TsflannelError(needsRaftCluster()));
  const refusals = Object.fromEntries(Object.keys(PARSERS).map((method) => [method, refuse]));
  return {
    ...(refusals as Record<keyof AgentApi, typeof refuse>),
    ...hostApi(agent),
    routes: () => reports.routes(),
    status: () => reports.status(),
    wait: ({ target }, { signal }) => (target === 'quorum' ? refuse() : reports.waitFor(target, signal)),
    ping: ({ target, size }, { signal }) => reports.ping(target, size, signal),
    // No containers are tracked.
    catchUp: async () => ({}),
  };
}
