/**
 * One real agent with `--kube-subnet-mgr` among thousands of Nodes of a stand-in API server. The other Nodes share one
 * namespace, the crowd, which is also the router in front of them. Its kernel replies to the probes through VXLAN.
 */
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { type Ip, ipAdd, ipToBytes, toIp } from '../../src/lib/net/ip.ts';
import { type Mac, macFromBytes } from '../../src/lib/net/mac.ts';
import { until } from '../support/eventually.ts';
import type { ApiGateway } from '../support/kubernetes-api/gateway.ts';
import { agentAnnotations, type NodeObject, nodeObject } from '../support/kubernetes-api/nodes.ts';
import type { StandInApi } from '../support/kubernetes-api/stand-in.ts';
import { Agent, executable } from '../support/lab/agent.ts';
import type { Host, Lab } from '../support/lab/lab.ts';

const NETWORK = '10.128.0.0/11';
/** The number of podCIDRs in the network. */
export const NODES_MAX = 8_192;
/** The number of the real agent's Node. */
const OWN = 0;
const OWN_ADDRESS = '10.99.1.2';
const ROUTER = '10.99.1.1';
/** Accepts frames for any MAC. Copies each reply's source address into its source MAC, to pass the agent's source check. */
const CROWD_RULES = `
  table netdev crowd {
    chain arriving { type filter hook ingress device vx priority 0; meta pkttype set host; }
    chain leaving { type filter hook egress device vx priority 0; @ll,64,32 set @nh,96,32; }
  }`;
/** A kubelet lists up to 50 images, which make up most of a Node's 9 kB. */
const IMAGES = Array.from({ length: 50 }, (_, place) => ({
  names: [`registry.example/app-${place}@sha256:${'0'.repeat(64)}`, `registry.example/app-${place}:v1.2.3`],
  sizeBytes: 123_456_789,
}));

/** The Node with this number. Node 0 is the real agent's. */
export function numberedNode(number: number): NodeObject {
  const facts = { publicIp: addressOf(number), backendType: 'host-gw', mac: macOf(number), linkMtu: 1500 };
  const node = nodeObject(`node-${number}`, {
    podCIDRs: [podCidrOf(number)],
    annotations: agentAnnotations(facts),
  });
  return { ...node, status: { images: IMAGES } };
}

function podCidrOf(number: number): string {
  return `${baseOf(number)}/24`;
}

/** Creates the crowd and the host of Node 0, whose agent has yet to start. */
export async function createNodeAgent(
  lab: Lab,
  gateway: ApiGateway,
  file: string = executable(),
): Promise<Agent> {
  const l2 = await lab.l2('x');
  await configureCrowd(await lab.host('crowd', { l2, address: `${ROUTER}/24` }));
  const host = await lab.host('node', { l2, address: `${OWN_ADDRESS}/24` });
  await host.configure([
    `route replace default via ${ROUTER}`,
    'link add cni0 up type bridge',
    `address add ${ipAdd(baseOf(OWN), 1)}/24 dev cni0`,
  ]);
  const pathOf = (file: string): string => join(host.directory, file);
  writeFileSync(pathOf('kubeconfig'), gateway.kubeconfig(await gateway.exposeOn(host, '127.0.0.1')));
  writeFileSync(pathOf('net-conf.json'), JSON.stringify({ Network: NETWORK, Backend: { Type: 'host-gw' } }));
  mkdirSync(pathOf('net.d'));
  return new Agent(host, file, {
    NODE_NAME: `node-${OWN}`,
    FLANNELD_KUBECONFIG_FILE: pathOf('kubeconfig'),
    FLANNELD_NET_CONFIG_PATH: pathOf('net-conf.json'),
    TSFLANNEL_CNI_DIR: pathOf('net.d'),
    TSFLANNEL_CNI_BIN_DIR: pathOf('bin'),
  });
}

export async function addNode(api: StandInApi, { host }: Agent, number: number): Promise<void> {
  api.put(numberedNode(number));
  await until(
    'the new Node has a route',
    async () => (await host.ip(`route show ${podCidrOf(number)}`)) !== '',
  );
}

export async function addPod({ host }: Agent, number: number): Promise<void> {
  await host.configure([
    `link add veth${number} up master cni0 type veth peer name veth${number}p`,
    `link set veth${number}p up`,
  ]);
}

async function configureCrowd(crowd: Host): Promise<void> {
  await crowd.configure([
    'route add local 10.100.0.0/16 dev lo',
    `route add local ${NETWORK} dev lo table main`,
    `link add vx up address ${macOf(1)} type vxlan id 1 dstport 8472 nolearning local ${addressOf(1)} remote ${OWN_ADDRESS}`,
    'address add 10.98.0.1/32 dev vx',
    `route add ${podCidrOf(OWN)} dev vx`,
    `neighbour add ${baseOf(OWN)} lladdr ${macOf(OWN)} dev vx`,
  ]);
  for (const iface of ['all', 'vx']) await crowd.sysctl(`net.ipv4.conf.${iface}.rp_filter`, 0);
  await crowd.run(['nft', CROWD_RULES]);
}

/** Addresses and podCIDRs are scattered, as in a cluster that has replaced its Nodes. An odd factor gives no value twice. */
function addressOf(number: number): string {
  return number === OWN ? OWN_ADDRESS : ipAdd(toIp('10.100.0.0'), (number * 40_503) % 65_536);
}

function baseOf(number: number): Ip {
  return ipAdd(toIp('10.128.0.0'), 256 * ((number * 5_063) % NODES_MAX));
}

function macOf(number: number): Mac {
  return macFromBytes(Uint8Array.of(2, 0, ...ipToBytes(baseOf(number))));
}
