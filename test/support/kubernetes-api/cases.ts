/** How an agent follows the Nodes through faults of the API server. The same cases run against the stand-in and the real server. */

import { beforeEach, expect, test } from 'vitest';
import { nodeRecordFile } from '../../../src/cluster/state/leases/node-record.ts';
import { becomes, until } from '../eventually.ts';
import type { Fault } from './gateway.ts';
import { nodeObject, prefixed } from './nodes.ts';
import { type ApiBackend, sendError } from './stand-in.ts';
import { podCidr, TestNode } from './test-node.ts';

const NETWORK_UP = { type: 'NetworkUnavailable', status: 'False', reason: 'TsflannelIsUp' };

let api: ApiBackend;
let node: TestNode;

/** `emptyBackend` returns a cluster without Nodes. */
export function testAgainst(emptyBackend: () => Promise<ApiBackend> | ApiBackend): void {
  beforeEach(async () => {
    api = await emptyBackend();
    node = await TestNode.create(api);
    await api.put(nodeObject('own', { podCIDRs: [podCidr(1)] }));
    await api.put(node.peer('peer-0', 0));
    await api.put(node.peer('peer-2', 2));
  });
  testOwnNode();
  testOtherNodes();
  testOutages();
  testLists();
}

/** Starts the agent, and waits until it has nothing more to send. */
async function start(): Promise<void> {
  await node.start();
  await hasCondition();
}

async function hasCondition(): Promise<void> {
  const conditions = expect.arrayContaining([expect.objectContaining(NETWORK_UP)]);
  await becomes('the own Node', () => api.get('own'), { status: { conditions } });
}

function annotate(name: string, annotations: Readonly<Record<string, string | null>>): Promise<void> | void {
  return api.patch(name, { metadata: { annotations: prefixed(annotations) } });
}

/** Has the agent finish its work first, so that a removal cannot come after the check. */
async function expectRoutesKept(...numbers: readonly number[]): Promise<void> {
  await node.host.ask('resync', {});
  expect(node.routed).toEqual(numbers.map(podCidr));
}

function testOwnNode(): void {
  test("writes flannel's annotations and NetworkUnavailable, and restores both", async () => {
    const ready = { type: 'Ready', status: 'True' };
    await api.patch('own', { status: { conditions: [ready] } });
    await start();
    const annotations = prefixed({
      'kube-subnet-manager': 'true',
      'backend-type': 'host-gw',
      'backend-data': expect.stringMatching(/^\{"LinkMTU":1500,"VNI":1,"VtepMAC":"[\da-f:]{17}"\}$/),
      'public-ip': node.host.address,
    });
    const own = await api.get('own');
    expect(own?.metadata.annotations).toEqual(annotations);
    expect(own?.status?.conditions).toContainEqual(expect.objectContaining(ready));

    await annotate('own', { 'public-ip': null, 'backend-data': 'junk', 'bond-macs': '02:00:00:00:00:09' });
    await api.patch('own', { status: { conditions: [{ ...NETWORK_UP, status: 'True' }] } });
    await hasCondition();
    expect((await api.get('own'))?.metadata.annotations).toEqual(own?.metadata.annotations);
  });

  test('keeps its routes while its own Node is deleted, and follows a new podCIDR', async () => {
    await start();
    await api.delete('own');
    await node.reports({ code: 'own-node-missing' });
    await api.put(nodeObject('own'));
    await node.reports({ code: 'own-node-unusable', text: /no IPv4 podCIDR/ });
    await expectRoutesKept(0, 2);
    await api.delete('own');
    await api.put(nodeObject('own', { podCIDRs: [podCidr(7)] }));
    await becomes('the status', () => node.host.status(), { lease: { subnet: podCidr(7) }, problems: [] });
    await hasCondition();
  });

  test('is not ready, and names the missing permission, while its patch is forbidden', async () => {
    node.gateway.faults.patch = (response) => sendError(response, 403, 'forbidden');
    const { ready } = await node.launch();
    await node.reports({ code: 'kube-api-failed', text: /update Node own .*403/, fix: /nodes\/status/ });
    await expectRoutesKept();
    node.gateway.faults = {};
    await ready;
    await node.reports();
  });
}

function testOtherNodes(): void {
  test('follows Nodes that are added, moved and deleted', async () => {
    await start();
    await api.put(node.peer('peer-3', 3));
    await api.delete('peer-0');
    await annotate('peer-2', { 'public-ip': node.addressOf(9) });
    await becomes(
      'the routes',
      async () => (await node.host.ask('routes', {})).filter(({ peer }) => peer !== null),
      [
        { dst: podCidr(2), via: node.addressOf(9), peer: 'peer-2', state: 'installed' },
        { dst: podCidr(3), peer: 'peer-3', state: 'installed' },
      ],
    );
    await node.routesTo(2, 3);
    expect(node.gateway.count('list')).toBe(1);
  });

  test('skips and names unusable Nodes and the losers among duplicates', async () => {
    await start();
    const withCidr = (name: string, number: number, cidr: string) => ({
      ...node.peer(name, number),
      spec: { podCIDR: cidr },
    });
    await api.put(nodeObject('no-cidr'));
    await api.put(node.peer('bad-data', 3, { 'backend-data': '{' }));
    await api.put(withCidr('outside', 4, '10.9.0.0/24'));
    await api.put(withCidr('copy-of-own', 5, podCidr(1)));
    await api.put(node.peer('newer', 6, { 'public-ip': node.addressOf(2) }));
    await becomes(
      'the skipped Nodes',
      async () => (await node.host.problems()).map(({ text }) => text).sort(),
      [
        /bad-data: the annotation backend-data/,
        /copy-of-own: .* Node own/,
        /no-cidr: no IPv4 podCIDR/,
        /outside: .* outside the network/,
        /peer-2: Node newer also has the address/,
      ],
    );
    await node.routesTo(0, 6);
    await api.delete('newer');
    await node.routesTo(0, 2);
  });
}

function testOutages(): void {
  test('keeps its routes in an outage, then resumes the watch without a list', async () => {
    await start();
    node.gateway.setDown(true);
    await api.put(node.peer('peer-3', 3));
    await node.reports({ code: 'kube-api-failed' });
    await expectRoutesKept(0, 2);
    node.gateway.setDown(false);
    await node.routesTo(0, 2, 3);
    await node.reports();
    expect(node.gateway.count('list')).toBe(1);
  });

  test('keeps its routes while its token is rejected, and reads the new token', async () => {
    await start();
    node.gateway.token = 'second-token';
    node.gateway.disconnect();
    await node.reports({ code: 'kube-api-failed', text: /401/, fix: /new token/ });
    await expectRoutesKept(0, 2);
    node.mountToken();
    await api.put(node.peer('peer-3', 3));
    await node.routesTo(0, 2, 3);
  });

  test('restarts without the API server, even if only its pod tells its name', async () => {
    await api.addPod('agent-x', 'own');
    Object.assign(node.host.system.environment, {
      NODE_NAME: '',
      POD_NAME: 'agent-x',
      POD_NAMESPACE: 'default',
    });
    await start();
    await api.put(node.peer('peer-3', 3));
    await node.routesTo(0, 2, 3);
    await node.stop();
    node.gateway.setDown(true);
    const patches = node.gateway.count('patch');
    await node.start();
    await expectRoutesKept(0, 2, 3);
    await becomes('the status', () => node.host.status(), {
      health: 'degraded',
      kubernetes: { connected: false },
      peers: [{ name: 'peer-0' }, { name: 'peer-2' }, { name: 'peer-3' }],
    });
    await api.delete('peer-0');
    node.gateway.setDown(false);
    await node.routesTo(2, 3);
    expect(node.gateway.count('patch')).toBe(patches);
  });
}

function testLists(): void {
  test("a start and a restart list only from the server's cache", async () => {
    const urls: unknown[] = [];
    node.gateway.faults.list = (_response, request, pass) => {
      urls.push(request.url);
      pass();
    };
    await start();
    await node.stop();
    await start();
    await becomes('the status', () => node.host.status(), { kubernetes: { connected: true } });
    expect(urls).toEqual(Array(2).fill(expect.stringContaining('resourceVersion=0')));
  });

  test.each(['lacks a Node', "has a Node's former address"])(
    'changes no route if the cached list %s',
    async (fault) => {
      await start();
      await node.stop();
      const items = [await api.get('own'), await api.get('peer-0')];
      // Without node.json, only the kernel knows of the Node.
      if (fault === 'lacks a Node') await nodeRecordFile(node.host.runDir).write(null);
      else items.push(node.peer('peer-2', 2, { 'public-ip': node.addressOf(9) }));
      node.gateway.faults.watch = (response) => response.flushHeaders();
      node.gateway.faults.list = (response, request, pass) => {
        if (!request.url?.includes('resourceVersion=0')) return pass();
        response.end(JSON.stringify({ metadata: { resourceVersion: '5' }, items }));
      };
      await start();
      await expectRoutesKept(0, 2);
      expect(node.host.system.kernel.routes.map(({ via }) => via)).not.toContain(node.addressOf(9));
    },
  );

  test('lists again after its watch has expired, and finds what it has missed', async () => {
    await start();
    node.gateway.setDown(true);
    await api.delete('peer-0');
    node.gateway.expireWatch();
    node.gateway.setDown(false);
    await node.routesTo(2);
    expect(node.gateway.count('list')).toBe(2);
  });

  test.each<readonly [string, Fault]>([
    ['has expired', (response) => sendError(response, 410, 'the continue parameter is too old')],
    [
      'is cut off',
      (response) => response.write('{"metadata":{"resourceVersion":"5"},"items":[', () => response.destroy()),
    ],
    ['has no items', (response) => response.end('{"metadata":{"resourceVersion":"5"}}')],
  ])('removes no route if the second page of a list %s', async (_, fault) => {
    const { gateway } = node;
    gateway.faults.list = (_response, request, pass) => {
      request.url = request.url?.replace(/limit=\d+/, 'limit=2');
      pass();
    };
    await start();
    await expectRoutesKept(0, 2);
    gateway.faults['next-page'] = fault;
    gateway.expireWatch();
    await until('the page is requested again', () => gateway.count('next-page') > 1);
    await node.reports({ code: 'kube-api-failed' });
    await expectRoutesKept(0, 2);
  });
}
