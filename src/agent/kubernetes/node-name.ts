/** Finds the name of this node as flannel does: in NODE_NAME, or else in the pod that POD_NAME and POD_NAMESPACE name. */
import { setTimeout as sleep } from 'node:timers/promises';
import { ProblemLog } from '../../api/problems/problem-log.ts';
import { deadline } from '../../lib/async/deadline.ts';
import type { Log } from '../../lib/logging/log.ts';
import { openObject, text } from '../../lib/text/strict-json.ts';
import type { System } from '../../linux/system.ts';
import { configError } from './api/access.ts';
import { API_LIMITS, type ApiClient, ApiError } from './api/client.ts';
import { retryPauseMs } from './api/retry.ts';
import { NODE_NAME } from './node-object.ts';

/** The timeout of the request to the API server if the node's name is known from the agent's last start. */
const CONFIRMATION_MS = 2_000;
const FIX = 'Set NODE_NAME to the name in "kubectl get nodes"; in a pod, from the field spec.nodeName.';

const scheduledPod = openObject({ spec: openObject({ nodeName: text(NODE_NAME) }) });

/**
 * The name of this node. Without NODE_NAME, it is read from the API server. A failed request is retried, unless an
 * earlier agent has stored `lastName`, which is then returned. Throws TsflannelError (exit 2).
 */
export async function findNodeName(
  environment: System['environment'],
  client: ApiClient,
  lastName: string | null,
  log: Log,
): Promise<string> {
  const { NODE_NAME: name, POD_NAME: pod, POD_NAMESPACE: namespace } = environment;
  if (name && !NODE_NAME.test(name))
    throw configError(`NODE_NAME is not the name of a Node: ${JSON.stringify(name.slice(0, 128))}.`, FIX);
  if (name) return name;
  if (!pod || !namespace) throw configError('Neither NODE_NAME nor POD_NAME and POD_NAMESPACE are set.', FIX);
  const path = `/api/v1/namespaces/${encodeURIComponent(namespace)}/pods/${encodeURIComponent(pod)}`;
  const timeoutMs = lastName === null ? API_LIMITS.responseMs : CONFIRMATION_MS;
  const problemLog = new ProblemLog(log);
  for (let failures = 1; ; failures++) {
    try {
      return (await client.get(path, scheduledPod, deadline(timeoutMs))).spec.nodeName;
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      if (lastName !== null) return lastName;
      if (error.status === 404) throw configError(`The pod ${namespace}/${pod} does not exist.`, FIX);
      problemLog.update([client.problemOf(`read the pod ${namespace}/${pod}`, error)]);
      await sleep(retryPauseMs(failures, error.retryAfterMs));
    }
  }
}
