/** The backend of an agent whose net-conf.json names none. */
import { beforeEach, expect, test } from 'vitest';
import { agentAnnotations, nodeObject, PREFIX } from '../../../support/kubernetes-api/nodes.ts';
import { StandInApi } from '../../../support/kubernetes-api/stand-in.ts';
import { podCidr, TestNode } from '../../../support/kubernetes-api/test-node.ts';

let api: StandInApi;
let node: TestNode;

beforeEach(async () => {
  api = new StandInApi();
  node = await TestNode.create(api);
  node.configure({ Backend: undefined });
  api.put(nodeObject('own', { podCIDRs: [podCidr(1)] }));
});

/** Adds a Node for each backend, with the numbers from 2 on. */
function addPeers(backends: readonly string[]): void {
  for (const [at, backendType] of backends.entries()) {
    const number = at + 2;
    const mac = `02:00:00:00:00:0${number}`;
    const annotations = agentAnnotations({ publicIp: node.addressOf(number), backendType, mac });
    api.put(nodeObject(`peer-${number}`, { podCIDRs: [podCidr(number)], annotations }));
  }
}

const announced = (): string | undefined => api.get('own')?.metadata.annotations?.[`${PREFIX}backend-type`];

test.each([
  { peers: ['vxlan', 'vxlan'], backend: 'vxlan', routed: [2, 3] },
  { peers: ['vxlan', 'host-gw', 'vxlan'], backend: 'vxlan', routed: [2, 4] },
  { peers: ['vxlan', 'host-gw'], backend: 'host-gw', routed: [3] },
  { peers: [], backend: 'host-gw', routed: [] },
])('beside Nodes with $peers, the backend is $backend', async ({ peers, backend, routed }) => {
  addPeers(peers);
  await node.start();
  expect(announced()).toBe(backend);
  await node.routesTo(...routed);
});

test("a backend in net-conf.json wins over the Nodes', whatever the case of its key", async () => {
  addPeers(['vxlan', 'vxlan']);
  node.configure({ Backend: undefined, backend: { type: 'host-gw' } });
  await node.start();
  expect(announced()).toBe('host-gw');
});

test('the Nodes win over the cached backend, which stays without the API server', async () => {
  await node.start();
  await node.stop();
  addPeers(['vxlan', 'vxlan']);
  await node.start();
  expect(announced()).toBe('vxlan');

  await node.stop();
  node.gateway.setDown(true);
  expect((await node.start()).network.Backend.Type).toBe('vxlan');
  await node.routesTo(2, 3);
});

test('a first start waits for the API server, and logs why', async () => {
  addPeers(['vxlan']);
  node.gateway.setDown(true);
  const started = node.start();
  await expect.poll(() => node.host.log.join(''), { timeout: 30_000 }).toContain('kube-api-failed');
  node.gateway.setDown(false);
  await started;
  expect(announced()).toBe('vxlan');
});

test('with --flannel-cni, a first start without the API server fails, and changes nothing', async () => {
  node.gateway.setDown(true);
  node.timeoutMs = 1;
  await expect(node.launch({}, { keepsFlannelCni: true })).rejects.toThrow('Timed out');
  expect(node.host.system.kernel.applied).toEqual([]);
});
