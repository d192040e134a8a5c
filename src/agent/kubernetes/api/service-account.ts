/** Access to the API server from inside a pod: the address is in the environment, and the kubelet mounts the credentials. */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import type { System } from '../../../linux/system.ts';
import { type ApiAccess, configError, parseServer, readRequiredFile } from './access.ts';

const ACCOUNT_DIRECTORY = '/var/run/secrets/kubernetes.io/serviceaccount';
const FIX = 'Run the agent in a pod that mounts the token of its service account, or add --kubeconfig-file.';

/**
 * Reads the server and credentials of the pod's service account. `apiUrl` replaces the address, and also works without
 * an account, as with `kubectl proxy`. Throws TsflannelError.
 */
export async function readServiceAccount(
  { environment, root }: Pick<System, 'environment' | 'root'>,
  apiUrl: string | null,
): Promise<ApiAccess> {
  const server = parseServer(apiUrl ?? serviceAddress(environment));
  const directory = join(root, ACCOUNT_DIRECTORY);
  if (apiUrl !== null && !existsSync(directory)) return { server };
  const token = await readRequiredFile(join(directory, 'token'), FIX);
  const ca = await readRequiredFile(join(directory, 'ca.crt'), FIX);
  return { server, token, tls: { ca } };
}

function serviceAddress(environment: System['environment']): string {
  const { KUBERNETES_SERVICE_HOST: host, KUBERNETES_SERVICE_PORT: port } = environment;
  if (!host || !port)
    throw configError(
      'Cannot find the Kubernetes API server: KUBERNETES_SERVICE_HOST or KUBERNETES_SERVICE_PORT is not set.',
      FIX,
    );
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`;
}
