/**
 * Chooses the backend for a net-conf.json that names none. flannel 0.29 and later then use vxlan, and tsflannel
 * host-gw, and nodes of different backends do not reach each other. So the Nodes' annotations decide.
 */
import { inTermsOf } from '../../api/problems/catalogue.ts';
import { ProblemLog } from '../../api/problems/problem-log.ts';
import { KUBERNETES_TERMS } from '../../api/problems/runtime-terms.ts';
import { settlesWithin } from '../../lib/async/deadline.ts';
import { TsflannelError } from '../../lib/errors.ts';
import type { Log } from '../../lib/logging/log.ts';
import { waitTimeout } from '../operations/reports/network-state.ts';
import type { ApiClient } from './api/client.ts';
import { prevailingBackend } from './backend-switch.ts';
import type { DefaultBackend } from './net-conf.ts';
import { NodeWatch } from './node-watch.ts';

/** How long to wait for the Nodes if the backend of the agent's last start is known. */
const CONFIRMATION_MS = 2_000;

export interface BackendSearch {
  readonly client: ApiClient;
  readonly annotationPrefix: string;
  readonly log: Log;
  /** The backend of the cached leases, which stays if the API server does not respond; null without a cache. */
  readonly last: DefaultBackend | null;
  /** How long to wait for the Nodes without a cache; null for no limit. */
  readonly timeoutMs: number | null;
}

/** Lists the Nodes, and returns their backend. Throws TsflannelError after `timeoutMs`. */
export async function findDefaultBackend(search: BackendSearch): Promise<DefaultBackend> {
  const { client, last } = search;
  const problemLog = new ProblemLog(search.log);
  const problems = () => (watch.error === null ? [] : [client.problemOf('read the Nodes', watch.error)]);
  const found = Promise.withResolvers<DefaultBackend>();
  const watch: NodeWatch = new NodeWatch(client, search.annotationPrefix, () => {
    if (watch.nodes !== null) found.resolve(prevailingBackend([...watch.nodes.values()]));
    else if (last !== null) found.resolve(last);
    else problemLog.update(problems());
  });
  watch.start();
  try {
    const waitMs = last === null ? search.timeoutMs : CONFIRMATION_MS;
    if (waitMs === null || (await settlesWithin(found.promise, waitMs))) return await found.promise;
    if (last !== null) return last;
    const causes = problems().map((each) => inTermsOf(KUBERNETES_TERMS, each));
    throw new TsflannelError(waitTimeout('ready', causes));
  } finally {
    await watch.close();
  }
}
