/**
 * docs/guides/kubernetes.md with real kubelets and kube-proxy on two nodes. On node-a the agent masquerades, and on node-b
 * the CNI plugin does. The control plane runs on the LAN's gateway, which is also the external client and server.
 */
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import type { Status } from '../../src/api/status.ts';
import type { CheckResult } from '../../src/diagnose/doctor/checks.ts';
import { becomes, readOnce } from '../lab/eventually.ts';
import type { Host } from '../lab/lab.ts';
import { useLab } from '../lab/use-lab.ts';
import type { DebianRoot } from '../support/debian-root.ts';
import {
  bootNode,
  ControlPlane,
  IMAGE,
  KUBELET_SYSCTLS,
  type ProxyMode,
  START_MS,
  startKubelet,
  startProxy,
} from '../support/kubernetes.ts';
import { codeBlock } from '../support/manual.ts';
import { installUfw } from '../support/ufw.ts';

const GUIDE = 'kubernetes.md';
const GATEWAY = '10.99.1.1';
const KUBELET_PORT = 10250;
const NODES = { 'node-a': '10.99.1.11', 'node-b': '10.99.1.12' } as const;
type NodeName = keyof typeof NODES;
const NODE_NAMES = Object.keys(NODES) as readonly NodeName[];

/** Each pod has a host port, and a Service of its own with a node port. */
const PODS = [
  { name: 'web-a', node: 'node-a', clusterIp: '10.96.0.21', nodePort: 30021, hostPort: 8081 },
  { name: 'db-a', node: 'node-a', clusterIp: '10.96.0.22', nodePort: 30022, hostPort: 8082 },
  { name: 'web-b', node: 'node-b', clusterIp: '10.96.0.23', nodePort: 30023, hostPort: 8083 },
] as const;

const MANIFEST = JSON.stringify({
  apiVersion: 'v1',
  kind: 'List',
  items: PODS.flatMap(({ name, node, clusterIp, nodePort, hostPort }) => [
    {
      apiVersion: 'v1',
      kind: 'Pod',
      metadata: { name, labels: { name } },
      spec: {
        nodeName: node,
        dnsPolicy: 'Default',
        terminationGracePeriodSeconds: 1,
        containers: [
          {
            name,
            image: IMAGE,
            imagePullPolicy: 'Never',
            command: ['/bin/busybox', 'httpd', '-f', '-p', '0.0.0.0:80', '-h', '/www'],
            ports: [{ containerPort: 80, hostPort }],
          },
        ],
      },
    },
    {
      apiVersion: 'v1',
      kind: 'Service',
      metadata: { name },
      spec: { type: 'NodePort', clusterIP: clusterIp, selector: { name }, ports: [{ port: 80, nodePort }] },
    },
  ]),
});

interface Client {
  readonly name: string;
  /** Null for the external host. */
  readonly node: NodeName | null;
  /** Set for a pod. */
  readonly podIp?: string | undefined;
  readonly sh: (script: string) => Promise<string>;
}

interface Connection {
  readonly target: string;
  readonly server: string;
  /** The address that the server must see; undefined where kube-proxy or portmap decides that. */
  readonly source?: string | undefined;
  /** Whether a node forwards it from the LAN to a pod of the other node. */
  readonly isRelayed?: boolean;
}

function connectionsOf(
  { name, node, podIp }: Client,
  podIps: ReadonlyMap<string, string>,
): readonly Connection[] {
  const published = PODS.flatMap(({ name: server, node: home, nodePort, hostPort }) => [
    { target: `${NODES[home]}:${hostPort}`, server, source: node === null ? GATEWAY : undefined },
    ...NODE_NAMES.map((entry) => ({
      target: `${NODES[entry]}:${nodePort}`,
      server,
      isRelayed: entry !== home && entry !== node,
    })),
  ]);
  if (node === null) return published;
  const internal = PODS.flatMap(({ name: server, clusterIp }) => [
    { target: `${podIps.get(server)}`, server, source: podIp },
    { target: clusterIp, server, source: server === name ? undefined : podIp },
  ]);
  return [...published, ...internal, { target: `${GATEWAY}:8000`, server: 'external', source: NODES[node] }];
}

/** Tries all connections at once, and returns those that do not reach their server from the right address. */
async function failing(client: Client, connections: readonly Connection[]): Promise<readonly Connection[]> {
  const requests = connections.map(
    ({ target }) => `echo ${target} $(busybox timeout 5 busybox wget -qO- http://${target}/cgi-bin/who) &`,
  );
  const lines = (await client.sh(`${requests.join('\n')}\nwait`)).split('\n').map((line) => line.split(' '));
  return connections.filter(({ target, server, source }) => {
    const [, responder, seen] = lines.find(([first]) => first === target) ?? [];
    return responder !== server || (source !== undefined && seen !== source);
  });
}

function machineSysctls(): readonly string[] {
  return Object.keys(KUBELET_SYSCTLS).map((key) => readFileSync(`/proc/sys/${key}`, 'utf8'));
}

describe('Kubernetes on two nodes', { timeout: 2 * START_MS }, () => {
  const sysctlsBefore = machineSysctls();
  let external: Host;
  let plane: ControlPlane;
  let nodes: Readonly<Record<NodeName, DebianRoot>>;

  useLab(async (lab) => {
    const l2 = await lab.l2('lan');
    external = await lab.host('gateway', { l2, address: `${GATEWAY}/24` });
    const boot = async (name: NodeName): Promise<DebianRoot> =>
      await bootNode(await lab.host(name, { l2, address: `${NODES[name]}/24`, gateway: GATEWAY }), GATEWAY);
    nodes = { 'node-a': await boot('node-a'), 'node-b': await boot('node-b') };
    const scripts = join(external.directory, 'cgi-bin');
    mkdirSync(scripts);
    writeFileSync(join(scripts, 'who'), '#!/bin/sh\necho\necho "external $REMOTE_ADDR"\n', { mode: 0o755 });
    external.start(['busybox', 'httpd', '-f', '-p', `${GATEWAY}:8000`, '-h', external.directory]);
  });

  const onNodes = <T>(act: (node: DebianRoot, name: NodeName) => Promise<T>): Promise<T[]> =>
    Promise.all(NODE_NAMES.map((name) => act(nodes[name], name)));
  const statusOf = async (node: DebianRoot): Promise<Status> =>
    JSON.parse((await node.tryRun(['tsflannel', 'status', '--json'])).stdout);
  const haveNoProblem = (): Promise<unknown> =>
    onNodes((node, name) => becomes(`the status of ${name}`, () => statusOf(node), { problems: [] }));
  const saveCniConfig = (): Promise<unknown> =>
    onNodes((node) => node.shell(codeBlock(GUIDE, '--format cni')));

  function externalClient(): Client {
    return { name: 'external', node: null, sh: (script) => external.run(['sh', '-c', script]) };
  }

  async function startProxies(mode: ProxyMode): Promise<void> {
    const network = await nodes['node-a'].shell(codeBlock(GUIDE, 'config get Network'));
    await onNodes((node) => startProxy(node, mode, network.trim()));
  }

  async function readPodIps(): Promise<ReadonlyMap<string, string>> {
    const { items }: { items: { metadata: { name: string }; status: { podIP?: string } }[] } = JSON.parse(
      await plane.kubectl(['get', 'pods', '--output=json']),
    );
    return new Map(items.map(({ metadata, status }) => [metadata.name, status.podIP ?? '']));
  }

  /** The failing connections from two pods, both nodes and the external host. */
  async function failures(): Promise<readonly (Connection & { readonly client: string })[]> {
    const podIps = await readPodIps();
    const clients: readonly Client[] = [
      ...PODS.filter(({ name }) => name.startsWith('web-')).map(({ name, node }) => ({
        name,
        node,
        podIp: podIps.get(name),
        sh: (script: string) => plane.kubectl(['exec', name, '--', '/bin/sh', '-c', script]),
      })),
      ...NODE_NAMES.map((name) => ({ name, node: name, sh: (script: string) => nodes[name].shell(script) })),
      externalClient(),
    ];
    const found = clients.map(async (client) =>
      (await failing(client, connectionsOf(client, podIps))).map((one) => ({ client: client.name, ...one })),
    );
    return (await Promise.all(found)).flat();
  }

  const allConnect = (): Promise<unknown> => becomes('the failing connections', failures, [], START_MS);

  test("the guide's commands connect pods, Services, node ports, host ports and the LAN in iptables mode", async () => {
    const printed = await nodes['node-a'].shell('tsflannel init --ip-masq --detach');
    await nodes['node-b'].shell(
      `tsflannel join ${/tsf1\.\S+/.exec(printed)?.[0]} ${NODES['node-a']} --detach`,
    );
    await saveCniConfig();
    plane = await ControlPlane.start(external, GATEWAY);
    await onNodes((node, name) => startKubelet(node, plane, NODES[name]));
    await startProxies('iptables');
    await plane.kubectl(['apply', '--filename=-'], MANIFEST);
    await allConnect();
    expect(await nodes['node-b'].shell('iptables -t nat -S KUBE-SERVICES')).toContain(PODS[0].clusterIp);
  });

  test('status and doctor find nothing wrong with a host that has no Docker', async () => {
    await haveNoProblem();
    const { stdout } = await nodes['node-b'].tryRun(['tsflannel', 'doctor', '--json']);
    const checks: readonly CheckResult[] = JSON.parse(stdout);
    const codes = checks.flatMap(({ findings }) => findings.map(({ code }) => code));
    expect(codes.filter((code) => !code.includes('voter'))).toEqual([]);
  });

  test('under the FORWARD policy DROP and under ufw all of them work, and the LAN cannot reach a pod directly', async () => {
    await nodes['node-a'].shell('iptables -P FORWARD DROP');
    await installUfw(nodes['node-b']);
    await nodes['node-b'].shell(`ufw allow from ${GATEWAY} to any port ${KUBELET_PORT}`);
    await allConnect();
    for (const [name, podIp] of await readPodIps()) {
      await external.ip(`route add ${podIp} via ${NODES[name.endsWith('-a') ? 'node-a' : 'node-b']}`);
      expect(await failing(externalClient(), [{ target: podIp, server: name }])).toHaveLength(1);
      await external.ip(`route delete ${podIp}`);
    }
    await haveNoProblem();
  });

  test('after a power cut of both nodes they work in nftables mode, through VXLAN', async () => {
    await nodes['node-a'].shell('tsflannel config set Backend.Type=vxlan --yes');
    await startProxies('nftables');
    await onNodes((node) => node.powerCycle());
    await allConnect();
    await haveNoProblem();
    expect(await nodes['node-b'].shell('nft list table ip kube-proxy')).toContain(PODS[0].clusterIp);
    expect(await readOnce(statusOf(nodes['node-b']))).toMatchObject({ peers: [{ path: 'vxlan' }] });
  });

  test("under DROP in nftables mode, only node ports of the other node's pods need the guide's rule", async () => {
    await onNodes((node) => node.shell('iptables -P FORWARD DROP'));
    const kinds = async (): Promise<readonly boolean[]> => [
      ...new Set((await failures()).map(({ isRelayed }) => isRelayed === true)),
    ];
    await becomes('whether the failing connections are relayed', kinds, [true], START_MS);
    await onNodes((node) => node.shell(codeBlock(GUIDE, '--ctstate DNAT')));
    await allConnect();
  });

  test('status names a bridge that has a former subnet, and its advice moves the pods', async () => {
    await nodes['node-a'].shell('tsflannel config set Network=10.200.0.0/16 --yes');
    const problems = [
      { code: 'bridge-on-former-subnet', fix: expect.stringContaining('ip link delete cni0') },
    ];
    await onNodes((node, name) => becomes(`the status of ${name}`, () => statusOf(node), { problems }));
    await saveCniConfig();
    await plane.kubectl(['delete', 'pods', '--all']);
    await onNodes((node) => node.shell('ip link delete cni0'));
    await startProxies('nftables');
    await plane.kubectl(['apply', '--filename=-'], MANIFEST);
    await allConnect();
    await haveNoProblem();
  });

  test("the kubelets have left the machine's sysctls alone", () => {
    expect(machineSysctls()).toEqual(sysctlsBefore);
  });
});
