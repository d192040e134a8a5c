/**
 * A Kubernetes without a pod network, whose nodes have tsflannel's image and no other copy of the program.
 *
 *     node-a ─┬─ gateway (control plane) ── node-c
 *     node-b ─┘
 *
 * kube-proxy runs in iptables mode on node-a, in nftables mode on node-b, and with iptables-legacy on node-c.
 */
import { cpSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Status } from '../../../src/api/status.ts';
import { baseImage } from '../docker/base-image.ts';
import type { DebianRoot } from '../docker/debian-root.ts';
import { startEngine } from '../docker/docker-engine.ts';
import { buildDeb, packBuilt } from '../docker/packages.ts';
import { becomes } from '../eventually.ts';
import type { Expected } from '../expected.ts';
import type { Host, L2, Lab } from '../lab/lab.ts';
import { codeBlock } from '../manual/manual.ts';
import { OLDEST_SUPPORTED, releasePath } from '../releases/releases.ts';
import { repository } from '../repository.ts';
import { ControlPlane, START_MS } from './control-plane.ts';
import { bootNode, startKubelet, startProxy } from './node.ts';
import { Workload } from './workload.ts';

export const AGENT_IMAGE = 'localhost/tsflannel:1';
/** The same image with the program of the oldest supported release. */
export const FORMER_IMAGE = 'localhost/tsflannel:former';
export const DAEMON_SET = '--namespace=kube-flannel daemonset/kube-flannel-ds';
export const NODE_NAMES = ['node-a', 'node-b', 'node-c'] as const;
export type NodeName = (typeof NODE_NAMES)[number];

/** On node-b, kube-proxy writes its rules with the oldest nft. */
const NODES = {
  'node-a': { lan: 'near', tools: 'sid', proxyMode: 'iptables', isLegacy: false },
  'node-b': { lan: 'near', tools: 'bookworm', proxyMode: 'nftables', isLegacy: false },
  'node-c': { lan: 'far', tools: 'trixie', proxyMode: 'iptables', isLegacy: true },
} as const;
const PREFIXES = { near: '10.99.1', far: '10.99.2' } as const;

const USE_LEGACY = `
  for tool in iptables ip6tables; do
    for end in '' -save -restore; do ln -sf $tool-legacy$end /usr/sbin/$tool$end; done
  done`;

/** Prints what only tsflannel creates on a node. */
const LIST_OWN_STATE = `
  { nft list tables; iptables-nft-save; iptables-legacy-save; ip -brief link; ls /etc/cni/net.d /run/flannel; } | grep -i tsfl || true
  ip route show table all proto 139
  ip rule | grep -vE '^(0|3276[67]):' || true`;

interface Parts {
  readonly lab: Lab;
  readonly lans: Readonly<Record<keyof typeof PREFIXES, L2>>;
  readonly network: string;
  /** The path of the saved image. */
  readonly archive: string;
  readonly plane: ControlPlane;
}

export class ManifestLab {
  readonly plane: ControlPlane;
  readonly #parts: Parts;
  readonly #nodes = new Map<NodeName, DebianRoot>();
  #machines = 0;

  static async start(lab: Lab, network: string): Promise<ManifestLab> {
    const lans = { near: await lab.l2('near'), far: await lab.l2('far') };
    const second = { l2: lans.far, address: `${PREFIXES.far}.1/24` };
    const gateway = await lab.host('gateway', { l2: lans.near, address: `${PREFIXES.near}.1/24`, second });
    await gateway.sysctl('net.ipv4.ip_forward', 1);
    // As the external client, the gateway has the same address for all nodes.
    await gateway.ip(`route replace ${PREFIXES.far}.0/24 dev eth1 src ${gateway.address}`);
    const archive = await buildImage(
      await lab.host('builder', { l2: lans.near, address: `${PREFIXES.near}.2/24` }),
    );
    const plane = await ControlPlane.start(gateway, network);
    const cluster = new ManifestLab({ lab, lans, network, archive, plane });
    for (const name of NODE_NAMES) await cluster.addNode(name);
    return cluster;
  }

  private constructor(parts: Parts) {
    this.#parts = parts;
    this.plane = parts.plane;
  }

  /** Boots a new machine with a new address, and registers it under this name. */
  async addNode(name: NodeName): Promise<void> {
    const { lab, lans, network, archive } = this.#parts;
    const { lan, tools, proxyMode, isLegacy } = NODES[name];
    const number = 11 + this.#machines++;
    const gateway = `${PREFIXES[lan]}.1`;
    const address = `${PREFIXES[lan]}.${number}/24`;
    const host = await lab.host(`m${number}`, { l2: lans[lan], address, gateway, tools });
    const node = await bootNode(host, gateway, name);
    this.#nodes.set(name, node);
    if (isLegacy) await node.shell(USE_LEGACY);
    await node.put(archive, '/root');
    await node.shell('ctr --namespace k8s.io images import /root/image.tar; rm /root/image.tar');
    // kubeadm requires forwarding, and a pod cannot turn it on.
    await startKubelet(node, this.plane, ['sysctl net.ipv4.ip_forward=1']);
    await startProxy(node, proxyMode, network);
    await this.plane.kubectl(`wait --for=create --timeout=${START_MS}ms node/${name}`);
  }

  async startWorkload(): Promise<Workload> {
    const workload = new Workload(this.plane, this.#nodes);
    await workload.apply();
    return workload;
  }

  node(name: NodeName): DebianRoot {
    const node = this.#nodes.get(name);
    if (node === undefined) throw new Error(`the lab has no ${name}`);
    return node;
  }

  onNodes<T>(act: (node: DebianRoot, name: NodeName) => Promise<T>): Promise<T[]> {
    return Promise.all(NODE_NAMES.map((name) => act(this.node(name), name)));
  }

  /** Runs the code block of the guide that has these words. */
  followGuide(words: string, image: string = AGENT_IMAGE): Promise<string> {
    return this.followPage('kubernetes.md', words, image);
  }

  /** The same for any page, given by its path from docs/guides. */
  followPage(page: string, words: string, image: string = AGENT_IMAGE): Promise<string> {
    return this.plane.shell(`IMAGE=${image}\n${codeBlock(page, words)}`);
  }

  async rolledOut(): Promise<void> {
    await this.plane.kubectl(`rollout status ${DAEMON_SET}`);
  }

  /** The id of the agent's running container. */
  async agentContainer(name: NodeName): Promise<string> {
    const id = await this.node(name).shell(`
      running=$(ctr --namespace k8s.io tasks list | awk '/RUNNING/ { print $1 }')
      ctr --namespace k8s.io containers list --quiet 'labels."io.kubernetes.container.name"==kube-flannel' | grep -Fx "$running"`);
    return id.trim();
  }

  /** Runs a command with --json in the agent's container, without the API server. */
  async report<T>(name: NodeName, command: string): Promise<T> {
    const exec = ['ctr', '--namespace=k8s.io', 'tasks', 'exec', `--exec-id=${crypto.randomUUID()}`];
    const container = await this.agentContainer(name);
    const { stdout } = await this.node(name).tryRun([...exec, container, 'tsflannel', command, '--json']);
    return JSON.parse(stdout);
  }

  async shows(name: NodeName, expected: Expected<Status>): Promise<void> {
    await becomes(`the status of ${name}`, () => this.report<Status>(name, 'status'), expected, START_MS);
  }

  async isHealthy(): Promise<void> {
    for (const name of NODE_NAMES) await this.shows(name, { health: 'healthy', problems: [] });
  }

  /** The different listings of the nodes' CNI folders, in which a link ends with `@`. */
  async cniFolders(): Promise<readonly string[]> {
    const listings = await this.onNodes((node) => node.shell('ls -F /etc/cni/net.d | xargs'));
    return [...new Set(listings.map((listing) => listing.trim()))];
  }

  /** tsflannel's tables, chains, devices, routes, rules and CNI files on all nodes, as text. */
  async ownState(): Promise<string> {
    return (await this.onNodes((node) => node.shell(LIST_OWN_STATE))).join('');
  }
}

/** Builds the image with the guide's command, and returns the path of its archive, which stands in for a registry. */
async function buildImage({ netns, directory }: Host): Promise<string> {
  const release = join(directory, 'release');
  await buildDeb(await packBuilt(join(directory, 'tree')), release);
  const base = join(directory, 'base.tar');
  await baseImage(base);
  const engine = await startEngine(netns, directory, []);
  const options = { env: { DOCKER_BUILDKIT: '0' }, cwd: repository, timeoutMs: START_MS };
  await engine.docker(['import', base, 'debian:trixie-slim'], options);
  const [line = ''] = codeBlock('kubernetes.md', 'docker build').split('\n');
  const platform = process.arch === 'x64' ? 'linux/amd64' : 'linux/arm64';
  const [, ...words] = line
    .replace('"linux/$ARCH"', platform)
    .replace('"$IMAGE"', AGENT_IMAGE)
    .replace('out/latest', release)
    .split(' ');
  await engine.docker(words, options);
  await engine.docker(['build', '--tag', FORMER_IMAGE, formerImageContext(directory)], options);
  const archive = join(directory, 'image.tar');
  await engine.docker(['save', '--output', archive, AGENT_IMAGE, FORMER_IMAGE], options);
  await engine.stop();
  return archive;
}

function formerImageContext(directory: string): string {
  const context = join(directory, 'former');
  cpSync(releasePath(OLDEST_SUPPORTED, 'build.tgz'), join(context, 'build.tgz'));
  const steps = [
    `FROM ${AGENT_IMAGE}`,
    'ADD build.tgz /tmp',
    'RUN rm -r /usr/lib/tsflannel/dist && cp -R /tmp/package/. /usr/lib/tsflannel',
  ];
  writeFileSync(join(context, 'Dockerfile'), steps.join('\n'));
  return context;
}
