/** The credentials of a kubeconfig, and responses that no healthy API server sends. */

import { writeFileSync } from 'node:fs';
import type { ServerResponse } from 'node:http';
import { join } from 'node:path';
import { gzipSync } from 'node:zlib';
import { afterEach, beforeEach, describe, expect, onTestFinished, test } from 'vitest';
import { API_LIMITS, ApiClient, type ApiLimits } from '../../../../src/agent/kubernetes/api/client.ts';
import { readKubeconfig } from '../../../../src/agent/kubernetes/api/kubeconfig.ts';
import { retryPauseMs } from '../../../../src/agent/kubernetes/api/retry.ts';
import { readServiceAccount } from '../../../../src/agent/kubernetes/api/service-account.ts';
import { NodeWatch } from '../../../../src/agent/kubernetes/node-watch.ts';
import { anyObject } from '../../../../src/lib/text/strict-json.ts';
import { until } from '../../../support/eventually.ts';
import { ApiGateway, type Fault } from '../../../support/kubernetes-api/gateway.ts';
import { nodeObject, PREFIX } from '../../../support/kubernetes-api/nodes.ts';
import { eventLine, StandInApi } from '../../../support/kubernetes-api/stand-in.ts';
import { createTestAuthority } from '../../../support/samples/certificates.ts';
import { temporaryDirectory } from '../../../support/temporary-directory.ts';

const GZIP = { 'content-encoding': 'gzip' };

let api: StandInApi;
let gateway: ApiGateway;
let directory: string;

beforeEach(async () => {
  api = new StandInApi();
  api.put(nodeObject('a'));
  gateway = await ApiGateway.start(api.handle);
  directory = temporaryDirectory();
});
afterEach(() => gateway[Symbol.asyncDispose]());

function connect(kubeconfig: string, limits: Partial<ApiLimits> = {}): Promise<ApiClient> {
  const path = join(directory, 'kubeconfig');
  writeFileSync(path, kubeconfig);
  return ApiClient.open(() => readKubeconfig(path, null), { ...API_LIMITS, ...limits });
}

async function list(kubeconfig: string, limits: Partial<ApiLimits> = {}): Promise<object> {
  const client = await connect(kubeconfig, limits);
  return await client.get('/api/v1/nodes?limit=1', anyObject, new AbortController().signal);
}

function sendCompressed(response: ServerResponse, text: string): void {
  response.writeHead(200, GZIP).end(gzipSync(text));
}

describe('a kubeconfig', () => {
  test('may have a client certificate or a token file, with paths relative to itself', async () => {
    const { cert, key } = await gateway.authority.issue('agent');
    writeFileSync(join(directory, 'key.pem'), key);
    writeFileSync(join(directory, 'token'), `${gateway.token}\n`);
    for (const user of [`client-certificate-data: ${btoa(cert)}, client-key: key.pem`, 'tokenFile: token'])
      expect(await list(gateway.kubeconfig(undefined, user))).toHaveProperty('items');
  });

  test('may name an intermediate CA without its root, which makes no sibling trusted', async () => {
    const authority = await createTestAuthority('cluster', 'intermediate');
    const sibling = await createTestAuthority('sibling', 'intermediate');
    await using server = await ApiGateway.start(api.handle, authority);
    expect(await list(server.kubeconfig())).toHaveProperty('items');
    await expect(list(server.kubeconfig().replace(btoa(authority.cert), btoa(sibling.cert)))).rejects.toThrow(
      'certificate',
    );
  });

  test('may begin and end with a document marker', async () => {
    expect(await list(`---\n${gateway.kubeconfig()}---\n`)).toHaveProperty('items');
  });

  test.each(['[', '{a: ', '- '])('is refused if it nests "%s" deeply', async (opening) => {
    await expect(connect(opening.repeat(200_000))).rejects.toThrow('more than 64 levels');
  });

  test('with another CA sends no request', async () => {
    const { cert } = await createTestAuthority('other');
    await expect(
      list(gateway.kubeconfig().replace(btoa(gateway.authority.cert), btoa(cert))),
    ).rejects.toThrow('certificate');
    expect(gateway.requests).toEqual([]);
  });

  test.each([
    ['exec: { command: login }', /"exec" is not supported/],
    ['tokenFile: absent', /absent does not exist/],
    ['token: "secret', /: invalid YAML in line \d+\.$/],
  ])('is refused with the user { %s }', async (user, message) => {
    await expect(connect(gateway.kubeconfig(undefined, user))).rejects.toThrow(message);
  });
});

test('outside a pod, --kube-api-url is needed and sufficient', async () => {
  const host = { root: directory, environment: {} };
  await expect(readServiceAccount(host, null)).rejects.toThrow('KUBERNETES_SERVICE_HOST');
  expect(await readServiceAccount(host, 'http://[::1]:8001/k8s/')).toEqual({
    server: 'http://[::1]:8001/k8s',
  });
});

test.each<[string, Fault, Partial<ApiLimits>, string]>([
  [
    'is too long',
    (response) => response.write(' '.repeat(101)),
    { responseBytes: 100 },
    'longer than 100 bytes',
  ],
  [
    'is too long once decompressed',
    (response) => sendCompressed(response, ' '.repeat(101)),
    { responseBytes: 100 },
    'longer than 100 bytes',
  ],
  ['is damaged gzip', (response) => response.writeHead(200, GZIP).end('{}'), {}, 'header check'],
  ['never ends', (response) => response.write('{'), { responseMs: 100 }, 'timed out'],
  ["is a proxy's page", (response) => response.writeHead(502).end('<html>'), {}, 'HTTP 502, Bad Gateway'],
])('a request fails if its response %s', async (_, fault, limits, message) => {
  gateway.faults.list = fault;
  await expect(list(gateway.kubeconfig(), limits)).rejects.toThrow(message);
});

test('a list is requested and read with gzip', async () => {
  gateway.faults.list = (response, { headers }) => sendCompressed(response, JSON.stringify(headers));
  expect(await list(gateway.kubeconfig())).toMatchObject({ 'accept-encoding': 'gzip' });
});

test.each([
  ['8', 8],
  ['86400', 300],
  ['soon', 0],
])('after Retry-After: %s, the pause has %i seconds', async (header, seconds) => {
  gateway.faults.list = (response) => response.writeHead(429, { 'retry-after': header }).end();
  const error = await list(gateway.kubeconfig()).catch((reason) => reason);
  expect(Math.floor(retryPauseMs(1, error.retryAfterMs) / 1_000)).toBe(seconds);
});

describe('the watch', () => {
  async function startWatch(
    limits: Partial<ApiLimits>,
    onChange = (): void => undefined,
  ): Promise<NodeWatch> {
    const watch = new NodeWatch(await connect(gateway.kubeconfig(), limits), PREFIX, onChange);
    onTestFinished(() => watch.close());
    watch.start();
    return watch;
  }

  test.each<[string, string, Partial<ApiLimits>]>([
    ['a malformed event', '{"type":"DELETED"}\n', {}],
    ['an event that is too long', ' '.repeat(1_001), { eventBytes: 1_000 }],
    ['a version from the future', eventLine('ERROR', { code: 504 }), {}],
  ])('keeps its Nodes and lists again after %s', async (_, text, limits) => {
    gateway.faults.watch = (response) => response.write(text);
    const watch = await startWatch(limits);
    await until('the second list', () => gateway.count('list') > 1);
    expect(watch.nodes?.has('a')).toBe(true);
  });

  test('lists again after silence, and reports no error', async () => {
    const errors = new Set<unknown>();
    const watch: NodeWatch = await startWatch({ silenceMs: 50 }, () => void errors.add(watch.error));
    await until('the second list', () => gateway.count('list') > 1);
    expect([...errors]).toEqual([null]);
  });

  test('lists in pages if the cached list is too long', async () => {
    gateway.faults.list = (response, { url }, pass) =>
      url?.includes('resourceVersion=0') ? sendCompressed(response, ' '.repeat(17 << 20)) : pass();
    const watch = await startWatch({});
    await until('the list', () => watch.nodes?.size === 1);
    expect(gateway.count('list')).toBe(2);
  });

  test('resumes without a list after a connection breaks within an event', async () => {
    gateway.faults.watch = (response) => response.write('{"type":', () => response.destroy());
    const watch = await startWatch({});
    await until('the second watch', () => gateway.count('watch') > 1);
    expect([gateway.count('list'), watch.error]).toEqual([1, null]);
  });

  test('reports no change for a status update', async () => {
    let changes = 0;
    const watch = await startWatch({}, () => void changes++);
    await until('the list', () => changes === 1);
    api.patch('a', { status: { conditions: [{ type: 'Ready', status: 'True' }] } });
    api.put(nodeObject('b'));
    await until('the new Node', () => watch.nodes?.size === 2);
    expect(changes).toBe(2);
  });
});
