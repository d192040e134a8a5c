/** A real kube-apiserver and etcd on the loopback interface. Agents get a service account with flannel's role and no more. */
import { generateKeyPairSync, randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import type { ClientRequest, OutgoingHttpHeaders, RequestListener } from 'node:http';
import { request } from 'node:https';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { pipeline } from 'node:stream';
import { text } from 'node:stream/consumers';
import { Program } from '../command.ts';
import { passes } from '../eventually.ts';
import { freePort } from '../free-port.ts';
import type { NodeObject, NodePatch } from './nodes.ts';
import type { ApiBackend } from './stand-in.ts';

/** Where `need_kubernetes` of deploy/prepare/prepare.sh installs them. */
const PROGRAMS = '/var/cache/tsflannel-kubernetes/bin';
const START_MS = 170_000;
const RBAC = 'rbac.authorization.k8s.io';
const ACCOUNTS = '/api/v1/namespaces/default/serviceaccounts';
const FLANNEL_RULES = [
  { apiGroups: [''], resources: ['pods'], verbs: ['get'] },
  { apiGroups: [''], resources: ['nodes'], verbs: ['get', 'list', 'watch'] },
  { apiGroups: [''], resources: ['nodes/status'], verbs: ['patch'] },
];

export class RealApiServer implements ApiBackend {
  readonly #directory = mkdtempSync(join(tmpdir(), 'tsflannel-'));
  readonly #adminToken = randomUUID();
  readonly #programs: Program[] = [];
  #port = 0;
  #agentToken = '';

  async start(): Promise<void> {
    const at = (name: string): string => join(this.#directory, name);
    const { privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' });
    writeFileSync(at('accounts.key'), privateKey.export({ type: 'sec1', format: 'pem' }));
    writeFileSync(at('tokens'), `${this.#adminToken},admin,1,system:masters\n`);
    const etcd = `http://127.0.0.1:${await freePort()}`;
    this.#port = await freePort();
    this.#programs.push(
      new Program([
        `${PROGRAMS}/etcd`,
        `--data-dir=${at('etcd')}`,
        `--listen-client-urls=${etcd}`,
        `--advertise-client-urls=${etcd}`,
        `--listen-peer-urls=http://127.0.0.1:${await freePort()}`,
      ]),
    );
    await passes('etcd is ready', () => advanceRevision(etcd), START_MS);
    this.#programs.push(
      new Program([
        `${PROGRAMS}/kube-apiserver`,
        `--etcd-servers=${etcd}`,
        '--bind-address=127.0.0.1',
        '--advertise-address=127.0.0.1',
        '--endpoint-reconciler-type=none',
        `--secure-port=${this.#port}`,
        `--cert-dir=${at('certificates')}`,
        `--token-auth-file=${at('tokens')}`,
        '--authorization-mode=RBAC',
        `--service-account-key-file=${at('accounts.key')}`,
        `--service-account-signing-key-file=${at('accounts.key')}`,
        '--service-account-issuer=https://localhost',
        '--service-cluster-ip-range=10.96.0.0/16',
        '--disable-admission-plugins=ServiceAccount',
      ]),
    );
    await passes('the API server is ready', () => this.#call('GET', '/readyz'), START_MS);
    await this.#createAccount();
  }

  async stop(): Promise<void> {
    await Promise.all(this.#programs.map((program) => program.stop('SIGKILL')));
    rmSync(this.#directory, { recursive: true });
  }

  readonly handle: RequestListener = (incoming, response) => {
    const { method = '', url = '', headers } = incoming;
    const upstream = this.#request(method, url, { ...headers, authorization: `Bearer ${this.#agentToken}` });
    upstream.on('error', () => response.destroy());
    upstream.on('response', (result) => {
      // The agent may have gone meanwhile, and Node throws for a pipeline into a closed stream.
      if (response.destroyed) {
        result.destroy();
        return;
      }
      response.writeHead(result.statusCode ?? 502, result.headers).flushHeaders();
      pipeline(result, response, () => undefined);
    });
    incoming.pipe(upstream);
  };

  async put(node: NodeObject): Promise<void> {
    await this.#call('POST', '/api/v1/nodes', node);
  }

  async get(name: string): Promise<NodeObject> {
    return JSON.parse(await this.#call('GET', `/api/v1/nodes/${name}`));
  }

  async patch(name: string, patch: NodePatch): Promise<void> {
    await this.#call('PATCH', `/api/v1/nodes/${name}/status`, patch);
  }

  async delete(name: string): Promise<void> {
    await this.#call('DELETE', `/api/v1/nodes/${name}`);
  }

  async deleteAllNodes(): Promise<void> {
    await this.#call('DELETE', '/api/v1/nodes');
  }

  async addPod(name: string, nodeName: string): Promise<void> {
    const spec = { nodeName, containers: [{ name, image: 'none' }] };
    await this.#call('POST', '/api/v1/namespaces/default/pods', { metadata: { name }, spec });
  }

  async #createAccount(): Promise<void> {
    const name = 'flannel';
    const metadata = { name };
    await this.#call('POST', `/apis/${RBAC}/v1/clusterroles`, { metadata, rules: FLANNEL_RULES });
    await this.#call('POST', `/apis/${RBAC}/v1/clusterrolebindings`, {
      metadata,
      roleRef: { apiGroup: RBAC, kind: 'ClusterRole', name },
      subjects: [{ kind: 'ServiceAccount', namespace: 'default', name }],
    });
    await passes('the namespace exists', () => this.#call('GET', '/api/v1/namespaces/default'));
    await this.#call('POST', ACCOUNTS, { metadata });
    this.#agentToken = JSON.parse(
      await this.#call('POST', `${ACCOUNTS}/${name}/token`, { spec: {} }),
    ).status.token;
  }

  async #call(method: string, path: string, body?: object): Promise<string> {
    const type = method === 'PATCH' ? 'application/strategic-merge-patch+json' : 'application/json';
    const sent = this.#request(method, path, {
      authorization: `Bearer ${this.#adminToken}`,
      'content-type': type,
    });
    const [response] = await once(sent.end(JSON.stringify(body)), 'response');
    const result = await text(response);
    if (response.statusCode >= 300) throw new Error(`${method} ${path}: ${result}`);
    return result;
  }

  #request(method: string, path: string, headers: OutgoingHttpHeaders): ClientRequest {
    return request({
      host: '127.0.0.1',
      port: this.#port,
      method,
      path,
      headers,
      rejectUnauthorized: false,
      agent: false,
    });
  }
}

/** An API server serves watches from the revision at its start. After these writes, version 1 has therefore expired. */
async function advanceRevision(etcd: string): Promise<void> {
  for (const key of ['a', 'b', 'c']) {
    const response = await fetch(`${etcd}/v3/kv/put`, {
      method: 'POST',
      body: JSON.stringify({ key: btoa(key) }),
    });
    if (!response.ok) throw new Error(`etcd: ${await response.text()}`);
  }
}
