/**
 * The pods and Services of the Kubernetes tests, CoreDNS among them, and the connections that must work between them, the
 * nodes and the control plane's host, which is also the external client and server.
 */
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { DebianRoot } from '../docker/debian-root.ts';
import { becomes } from '../eventually.ts';
import type { Namespace } from '../lab/namespace.ts';
import { RunningPing } from '../lab/probes.ts';
import { type ControlPlane, START_MS } from './control-plane.ts';
import { CLUSTER_DNS, IMAGE, PodNamespace } from './node.ts';

/** Where `need_coredns` of deploy/prepare/prepare.sh installs it. */
const COREDNS = '/var/cache/tsflannel-coredns/bin/coredns';
const DNS_NODE_PORT = 30053;
const EXTERNAL_PORT = 8000;
/** The name that every DNS query asks for, and its address. */
const QUERY = { name: 'kubernetes.default.svc.cluster.local', address: '10.96.0.1' };

/** Each web server has a host port, and a Service of its own with a node port. */
export const SERVERS = [
  { name: 'web-a', node: 'node-a', clusterIp: '10.96.0.21', nodePort: 30021, hostPort: 8091 },
  { name: 'db-a', node: 'node-a', clusterIp: '10.96.0.22', nodePort: 30022, hostPort: 8092 },
  { name: 'web-b', node: 'node-b', clusterIp: '10.96.0.23', nodePort: 30023, hostPort: 8093 },
  { name: 'web-c', node: 'node-c', clusterIp: '10.96.0.24', nodePort: 30024, hostPort: 8094 },
] as const;
type Server = (typeof SERVERS)[number];
const DNS_NODE = 'node-b';

interface Client {
  readonly name: string;
  /** Null for the external host. */
  readonly node: string | null;
  /** Set for a pod that has a network of its own. */
  readonly podIp?: string | undefined;
}

export interface Connection {
  /** HTTP, or with `isUdp` a DNS query. */
  readonly target: string;
  readonly isUdp?: boolean;
  /** The first word of the response: the server's name, or the address that the query asks for. */
  readonly response: string;
  /** The address that the server must see; undefined where kube-proxy or portmap decides that. */
  readonly source?: string | undefined;
}

export class Workload {
  readonly #plane: ControlPlane;
  readonly #nodes: ReadonlyMap<string, DebianRoot>;
  readonly #servers: readonly Server[];

  /** A test may replace an entry of `nodes` later. */
  constructor(plane: ControlPlane, nodes: ReadonlyMap<string, DebianRoot>) {
    this.#plane = plane;
    this.#nodes = nodes;
    this.#servers = SERVERS.filter(({ node }) => nodes.has(node));
    const { host } = plane;
    const scripts = join(host.directory, 'www/cgi-bin');
    mkdirSync(scripts, { recursive: true });
    writeFileSync(join(scripts, 'who'), '#!/bin/sh\necho\necho "external $REMOTE_ADDR"\n', { mode: 0o755 });
    host.start(['busybox', 'httpd', '-f', '-p', `${host.address}:${EXTERNAL_PORT}`, '-h', `${scripts}/..`]);
  }

  /** Creates the pods and Services that are missing. */
  apply(): Promise<void> {
    const hostPods = [...this.#nodes.keys()].map(hostNetworkPod);
    return this.#plane.apply([...this.#servers.flatMap(serverObjects), ...hostPods, ...dnsObjects()]);
  }

  /** The pods' addresses by name. Like the connections, this needs no API server. */
  async podIps(): Promise<ReadonlyMap<string, string>> {
    const addresses = new Map<string, string>();
    for (const { name, node } of [...this.#servers, { name: 'dns', node: DNS_NODE }]) {
      const pod = await PodNamespace.find(this.#node(node), name);
      addresses.set(name, await pod.address());
    }
    return addresses;
  }

  /** The failing connections from a pod and a `hostNetwork` pod of each node, and from the external host. */
  async failures(): Promise<readonly (Connection & { readonly client: string })[]> {
    const podIps = await this.podIps();
    const clients: readonly Client[] = [
      ...this.#webServers().map(({ name, node }) => ({ name, node, podIp: podIps.get(name) })),
      ...[...this.#nodes.keys()].map((node) => ({ name: `on-${node}`, node })),
      { name: 'external', node: null },
    ];
    const found = clients.map(async (client) => {
      const { name, node } = client;
      const from = node === null ? this.#plane.host : await PodNamespace.find(this.#node(node), name);
      const failed = await failing(from, [...this.#published(client), ...this.#internal(client, podIps)]);
      return failed.map((connection) => ({ client: name, ...connection }));
    });
    return (await Promise.all(found)).flat();
  }

  async connects(): Promise<void> {
    await becomes('the failing connections', () => this.failures(), [], START_MS);
  }

  /** Runs `action` while a pod of each node pings the next node's pod and the external host. Lists the flows that lost pings. */
  async lossesDuring(action: () => Promise<unknown>): Promise<readonly string[]> {
    const podIps = await this.podIps();
    const servers = this.#webServers();
    const pings = new Map<string, RunningPing>();
    for (const [index, { name, node }] of servers.entries()) {
      const pod = await PodNamespace.find(this.#node(node), name);
      const next = servers[(index + 1) % servers.length]?.name ?? '';
      for (const address of [podIps.get(next) ?? '', this.#plane.host.address])
        pings.set(`${name} to ${address}`, new RunningPing(pod, address, { intervalMs: 50 }));
    }
    for (const ping of pings.values()) await ping.answered(1);
    await action();
    const losses: string[] = [];
    for (const [flow, ping] of pings) {
      await ping.answered(ping.answers + 2);
      const { sent, received } = await ping.stop();
      if (received < sent) losses.push(`${flow}: ${sent - received} of ${sent}`);
    }
    return losses;
  }

  /** The connections to host ports and node ports. */
  #published({ node }: Client): readonly Connection[] {
    const nodePorts = (port: number, response: string): readonly Connection[] =>
      [...this.#nodes.values()].map(({ host }) => ({ target: `${host.address}:${port}`, response }));
    const source = node === null ? this.#plane.host.address : undefined;
    const web = this.#servers.flatMap(({ name, node: home, nodePort, hostPort }) => [
      { target: `${this.#node(home).host.address}:${hostPort}`, response: name, source },
      ...nodePorts(nodePort, name),
    ]);
    const dns = nodePorts(DNS_NODE_PORT, QUERY.address);
    return [...web, ...dns.map((connection) => ({ ...connection, isUdp: true }))];
  }

  /** The connections that only a client inside the cluster has. */
  #internal(
    { name: client, node, podIp }: Client,
    podIps: ReadonlyMap<string, string>,
  ): readonly Connection[] {
    if (node === null) return [];
    const web = this.#servers.flatMap(({ name, clusterIp }) => [
      { target: `${podIps.get(name)}`, response: name, source: podIp },
      { target: clusterIp, response: name, source: name === client ? undefined : podIp },
    ]);
    const resolvers = [CLUSTER_DNS, `${podIps.get('dns')}`];
    const dns = resolvers.map((target) => ({ target, isUdp: true, response: QUERY.address }));
    const target = `${this.#plane.host.address}:${EXTERNAL_PORT}`;
    return [...web, ...dns, { target, response: 'external', source: this.#node(node).host.address }];
  }

  #webServers(): readonly Server[] {
    return this.#servers.filter(({ name }) => name.startsWith('web-'));
  }

  #node(name: string): DebianRoot {
    const node = this.#nodes.get(name);
    if (node === undefined) throw new Error(`the lab has no ${name}`);
    return node;
  }
}

/** Tries all connections at once, and returns those that do not reach their server from the right address. */
export async function failing(
  from: Namespace,
  connections: readonly Connection[],
): Promise<readonly Connection[]> {
  const requests = connections.map(({ target, isUdp }) => {
    const request = isUdp
      ? `nslookup -type=a -retry=1 ${QUERY.name} ${target} | sed -n 's/^Address: //p'`
      : `wget -qO- http://${target}/cgi-bin/who`;
    return `echo ${target} $(timeout 5 busybox ${request}) &`;
  });
  const printed = await from.run(['sh', '-c', `${requests.join('\n')}\nwait`]);
  const lines = printed.split('\n').map((line) => line.split(' '));
  return connections.filter(({ target, response, source }) => {
    const [, received, seen] = lines.find(([first]) => first === target) ?? [];
    return received !== response || (source !== undefined && seen !== source);
  });
}

/** A pod that runs a shell script. `PodNamespace.find` knows the shell by its last argument. */
function podObject(name: string, script: string, spec: object, container: object = {}): object {
  const command = ['/bin/sh', '-c', `${script} & wait $!`, `pod=${name}`];
  return {
    apiVersion: 'v1',
    kind: 'Pod',
    metadata: { name, labels: { name } },
    spec: {
      ...spec,
      terminationGracePeriodSeconds: 1,
      containers: [{ name, image: IMAGE, command, ...container }],
    },
  };
}

function serviceObject(name: string, clusterIP: string, port: object): object {
  const spec = { type: 'NodePort', clusterIP, selector: { name }, ports: [port] };
  return { apiVersion: 'v1', kind: 'Service', metadata: { name }, spec };
}

function serverObjects({ name, node, clusterIp, nodePort, hostPort }: Server): readonly object[] {
  const ports = [{ containerPort: 80, hostPort }];
  return [
    podObject(name, 'busybox httpd -f -p 0.0.0.0:80 -h /www', { nodeName: node }, { ports }),
    serviceObject(name, clusterIp, { port: 80, nodePort }),
  ];
}

function hostNetworkPod(nodeName: string): object {
  return podObject(`on-${nodeName}`, 'busybox sleep 1d', { nodeName, hostNetwork: true });
}

/** CoreDNS, which reaches the API server through the pod network. */
function dnsObjects(): readonly object[] {
  const script = String.raw`printf '.:53 {\nkubernetes cluster.local\n}\n' >/Corefile; /coredns -conf /Corefile`;
  const volumes = [{ name: 'program', hostPath: { path: COREDNS } }];
  const volumeMounts = [{ name: 'program', mountPath: '/coredns' }];
  const resources = ['namespaces', 'services', 'endpoints', 'endpointslices'];
  return [
    ...roleObjects('default', 'default', [{ apiGroups: ['*'], resources, verbs: ['list', 'watch'] }]),
    podObject('dns', script, { nodeName: DNS_NODE, volumes }, { volumeMounts }),
    serviceObject('dns', CLUSTER_DNS, { port: 53, protocol: 'UDP', nodePort: DNS_NODE_PORT }),
  ];
}

/** Gives a service account these rights in the whole cluster. */
export function roleObjects(namespace: string, name: string, rules: readonly object[]): readonly object[] {
  const apiGroup = 'rbac.authorization.k8s.io';
  const common = { apiVersion: `${apiGroup}/v1`, metadata: { name } };
  const subjects = [{ kind: 'ServiceAccount', namespace, name }];
  return [
    { ...common, kind: 'ClusterRole', rules },
    { ...common, kind: 'ClusterRoleBinding', roleRef: { apiGroup, kind: 'ClusterRole', name }, subjects },
  ];
}
