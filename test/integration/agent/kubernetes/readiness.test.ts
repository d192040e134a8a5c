/** `/readyz?peer`, the manifest's readiness probe, stops a rollout at a node that is cut off, and at no other. */
import { beforeEach, expect, test } from 'vitest';
import { becomes } from '../../../support/eventually.ts';
import { freePort } from '../../../support/free-port.ts';
import { nodeObject, PREFIX } from '../../../support/kubernetes-api/nodes.ts';
import { StandInApi } from '../../../support/kubernetes-api/stand-in.ts';
import { podCidr, TestNode } from '../../../support/kubernetes-api/test-node.ts';

const FLANNEL_VXLAN = { VNI: 1, VtepMAC: '02:00:00:00:00:02' };
const VXLAN = { LinkMTU: 1500, ...FLANNEL_VXLAN };
const WIREGUARD = { LinkMTU: 1500, PublicKey: Buffer.alloc(32, 7).toString('base64') };

let api: StandInApi;
let node: TestNode;
let port: number;

beforeEach(async () => {
  api = new StandInApi();
  node = await TestNode.create(api);
  port = await freePort();
  api.put(nodeObject('own', { podCIDRs: [podCidr(1)] }));
});

const start = (settings = {}) =>
  node.start({ 'healthz-ip': ['127.0.0.1'], 'healthz-port': [`${port}`] }, settings);
const get = async (path: string): Promise<number> => (await fetch(`http://127.0.0.1:${port}${path}`)).status;
const probe = (): Promise<number> => get('/readyz?peer');
const probeBecomes = (status: number) => becomes('the readiness probe', probe, status);

function setReady(number: number, status: string): void {
  api.patch(`peer-${number}`, { status: { conditions: [{ type: 'Ready', status }] } });
}

/** Adds a Ready Node that does not reply to probes. */
function addPeer(number: number, type = 'host-gw', data: object | null = VXLAN): void {
  const annotations = { 'backend-type': type, 'backend-data': JSON.stringify(data) };
  api.put(node.peer(`peer-${number}`, number, annotations));
  setReady(number, 'True');
}

const letReply = (number: number) => node.network.external.set(`10.244.${number}.0`, []);

test('a node is unready until one peer replies, and then stays ready', async () => {
  addPeer(2);
  addPeer(3, 'host-gw', { ...VXLAN, VtepMAC: '02:00:00:00:00:03' });
  await start();
  expect([await probe(), await get('/readyz'), await get('/readyz?verbose')]).toEqual([503, 200, 200]);

  letReply(3);
  await probeBecomes(200);

  api.delete('peer-3');
  await node.routesTo(2);
  expect(await probe()).toBe(200);
});

test('a reply to an earlier agent does not count', async () => {
  addPeer(2);
  letReply(2);
  await start();
  await probeBecomes(200);

  await node.stop();
  node.network.external.clear();
  await start();
  expect(await probe()).toBe(503);
});

test('in a first installation, a node is ready alone, and then needs a reply of the next one', async () => {
  api.put(nodeObject('peer-2', { podCIDRs: [podCidr(2)] }));
  setReady(2, 'True');
  await start();
  expect(await probe()).toBe(200);

  addPeer(2);
  await probeBecomes(503);
  letReply(2);
  await probeBecomes(200);
});

test.each(['Unknown', 'False'])('of two nodes, one is ready once the other has Ready=%s', async (status) => {
  addPeer(2);
  await start();
  expect(await probe()).toBe(503);
  setReady(2, status);
  await probeBecomes(200);
});

test('a peer whose Node has no condition Ready counts', async () => {
  api.put(node.peer('peer-2', 2, { 'backend-data': JSON.stringify(VXLAN) }));
  await start();
  expect(await probe()).toBe(503);
});

test('without the API server, the cached peers count', async () => {
  addPeer(2);
  await start();
  await node.stop();

  node.gateway.setDown(true);
  await start();
  expect(await probe()).toBe(503);
  letReply(2);
  await probeBecomes(200);
});

test.each([
  ['host-gw, which cannot be probed, does not count', 'host-gw', null, 200],
  ['VXLAN counts', 'vxlan', FLANNEL_VXLAN, 503],
  ['VXLAN counts without an announced VNI', 'vxlan', { VtepMAC: FLANNEL_VXLAN.VtepMAC }, 503],
])("in a takeover, a peer with flannel's %s", async (_, Type, data, status) => {
  node.configure({ Backend: { Type, Fallback: 'none' } });
  addPeer(2, Type, data);
  await start({ keepsFlannelRules: true });
  await node.routesTo(2);
  expect(await probe()).toBe(status);
});

test.each([
  ['backend', { Type: 'vxlan' }, 'host-gw', VXLAN],
  ['VNI', { Type: 'vxlan', VNI: 7 }, 'vxlan', VXLAN],
  ['VXLAN port', { Type: 'vxlan', Port: 4789 }, 'vxlan', VXLAN],
  ['VXLAN port back to the default', { Type: 'vxlan' }, 'vxlan', { ...VXLAN, Port: 4789 }],
  ['fallback to VXLAN', { Type: 'host-gw' }, 'host-gw', { LinkMTU: 1500 }],
  ['WireGuard port', { Type: 'wireguard', ListenPort: 51_830 }, 'wireguard', WIREGUARD],
])('after a change of the %s, only peers with the new one count', async (_, Backend, formerType, former) => {
  node.configure({ Backend });
  addPeer(2, formerType, former);
  await start();
  expect(await probe()).toBe(200);

  const { PublicKey, VtepMAC, ...announced } = JSON.parse(
    api.get('own')?.metadata.annotations?.[`${PREFIX}backend-data`] ?? '',
  );
  const identity = PublicKey ? { PublicKey: WIREGUARD.PublicKey } : { VtepMAC: VXLAN.VtepMAC };
  addPeer(2, Backend.Type, { ...announced, ...identity });
  await probeBecomes(503);
});

test('with the backend alloc, no peer can be probed, so the node is ready', async () => {
  node.configure({ Backend: { Type: 'alloc' } });
  addPeer(2, 'alloc', { LinkMTU: 1500 });
  await start();
  await becomes('the status', () => node.host.status(), { peers: [{ name: 'peer-2' }] });
  expect(await probe()).toBe(200);
});
