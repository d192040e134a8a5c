/**
 * The way with `init` and `join` of docs/guides/kubernetes.md, with real kubelets, kube-proxy and CoreDNS on two nodes. Only
 * node-a has --ip-masq. The control plane runs on the LAN's gateway, which is also the external client and server.
 */
import { readFileSync } from 'node:fs';
import { describe, expect, test } from 'vitest';
import type { Status } from '../../src/api/status.ts';
import type { CheckResult } from '../../src/diagnose/doctor/checks.ts';
import type { DebianRoot } from '../support/docker/debian-root.ts';
import { installUfw } from '../support/docker/ufw.ts';
import { becomes, readOnce } from '../support/eventually.ts';
import { ControlPlane, START_MS } from '../support/kubernetes/control-plane.ts';
import {
  bootNode,
  KUBELET_SYSCTLS,
  type ProxyMode,
  startKubelet,
  startProxy,
} from '../support/kubernetes/node.ts';
import { failing, SERVERS, Workload } from '../support/kubernetes/workload.ts';
import type { Host } from '../support/lab/lab.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { codeBlock } from '../support/manual/manual.ts';

const GUIDE = 'kubernetes.md';
const GATEWAY = '10.99.1.1';
const KUBELET_PORT = 10250;
const NODES = { 'node-a': '10.99.1.11', 'node-b': '10.99.1.12' } as const;
type NodeName = keyof typeof NODES;
const NODE_NAMES = Object.keys(NODES) as readonly NodeName[];

function machineSysctls(): readonly string[] {
  return Object.keys(KUBELET_SYSCTLS).map((key) => readFileSync(`/proc/sys/${key}`, 'utf8'));
}

describe('Kubernetes on two nodes', { timeout: 2 * START_MS }, () => {
  const sysctlsBefore = machineSysctls();
  let external: Host;
  let plane: ControlPlane;
  let workload: Workload;
  let nodes: Readonly<Record<NodeName, DebianRoot>>;

  useLab(async (lab) => {
    const l2 = await lab.l2('lan');
    external = await lab.host('gateway', { l2, address: `${GATEWAY}/24` });
    const boot = async (name: NodeName): Promise<DebianRoot> =>
      await bootNode(await lab.host(name, { l2, address: `${NODES[name]}/24`, gateway: GATEWAY }), GATEWAY);
    nodes = { 'node-a': await boot('node-a'), 'node-b': await boot('node-b') };
    await onNodes((node) => node.installProgram());
  });

  const onNodes = <T>(act: (node: DebianRoot, name: NodeName) => Promise<T>): Promise<T[]> =>
    Promise.all(NODE_NAMES.map((name) => act(nodes[name], name)));
  const statusOf = async (node: DebianRoot): Promise<Status> =>
    JSON.parse((await node.tryRun(['tsflannel', 'status', '--json'])).stdout);
  const haveNoProblem = (): Promise<unknown> =>
    onNodes((node, name) => becomes(`the status of ${name}`, () => statusOf(node), { problems: [] }));

  async function startProxies(mode: ProxyMode): Promise<void> {
    const network = await nodes['node-a'].shell(codeBlock(GUIDE, 'config get Network'));
    await onNodes((node) => startProxy(node, mode, network.trim()));
  }

  test("the guide's commands connect pods, Services, node ports, host ports and the LAN in iptables mode", async () => {
    const printed = await nodes['node-a'].shell('tsflannel init --ip-masq --detach');
    await nodes['node-b'].shell(
      `tsflannel join ${/tsf1\.\S+/.exec(printed)?.[0]} ${NODES['node-a']} --detach`,
    );
    await onNodes((node) => node.shell(codeBlock(GUIDE, '--format cni --apply')));
    plane = await ControlPlane.start(external, null);
    workload = new Workload(plane, new Map(Object.entries(nodes)));
    await onNodes((node) => startKubelet(node, plane));
    await startProxies('iptables');
    await workload.apply();
    await workload.connects();
    expect(await nodes['node-b'].shell('iptables -t nat -S KUBE-SERVICES')).toContain(SERVERS[0].clusterIp);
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
    await workload.connects();
    const servers = [...(await workload.podIps())].filter(([name]) => name !== 'dns');
    for (const [name, podIp] of servers) {
      await external.ip(`route add ${podIp} via ${NODES[name.endsWith('-a') ? 'node-a' : 'node-b']}`);
      expect(await failing(external, [{ target: podIp, response: name }])).toHaveLength(1);
      await external.ip(`route delete ${podIp}`);
    }
    await haveNoProblem();
  });

  test('they work through VXLAN in iptables mode', async () => {
    await nodes['node-a'].shell('tsflannel config set Backend.Type=vxlan --yes');
    const peers = [{ path: 'vxlan' }] as const;
    await onNodes((node, name) => becomes(`the status of ${name}`, () => statusOf(node), { peers }));
    await workload.connects();
  });

  test("after a flush of all rules only the host ports are lost, which are portmap's", async () => {
    await onNodes((node) => node.shell('nft flush ruleset'));
    const hostPorts: readonly string[] = SERVERS.map(({ hostPort }) => `:${hostPort}`);
    const otherFailures = async (): Promise<readonly unknown[]> =>
      (await workload.failures()).filter(({ target }) => !hostPorts.some((port) => target.endsWith(port)));
    await becomes('the failing connections', otherFailures, [], START_MS);
    await haveNoProblem();
  });

  test('a booted node starts its kubelet only when the agent is ready', async () => {
    const node = nodes['node-b'];
    await node.powerCycle();
    await node.shell('systemctl start kubelet');
    const timeOf = async (unit: string, event: string): Promise<number> =>
      Number(await node.shell(`systemctl show --value --property=${event}TimestampMonotonic ${unit}`));
    const readyAt = await timeOf('tsflannel', 'ActiveEnter');
    expect(readyAt).toBeGreaterThan(0);
    expect(await timeOf('kubelet', 'InactiveExit')).toBeGreaterThanOrEqual(readyAt);
  });

  test('after a power cut of both nodes they work in nftables mode, through VXLAN', async () => {
    await startProxies('nftables');
    await onNodes((node) => node.powerCycle());
    await workload.connects();
    await haveNoProblem();
    expect(await nodes['node-b'].shell('nft list table ip kube-proxy')).toContain(SERVERS[0].clusterIp);
    expect(await readOnce(statusOf(nodes['node-b']))).toMatchObject({ peers: [{ path: 'vxlan' }] });
  });

  test('they also work under the policy DROP in nftables mode', async () => {
    await onNodes((node) => node.shell('iptables -P FORWARD DROP'));
    await workload.connects();
  });

  test('status names a bridge that has a former subnet, and its advice moves the pods', async () => {
    await nodes['node-a'].shell('tsflannel config set Network=10.200.0.0/16 --yes');
    const problems = [
      { code: 'bridge-on-former-subnet', fix: expect.stringContaining('ip link delete cni0') },
    ];
    await onNodes((node, name) => becomes(`the status of ${name}`, () => statusOf(node), { problems }));
    await plane.kubectl('delete pods --all');
    await onNodes((node) => node.shell('ip link delete cni0'));
    await startProxies('nftables');
    await workload.apply();
    await workload.connects();
    await haveNoProblem();
  });

  test("the kubelets have left the machine's sysctls alone", () => {
    expect(machineSysctls()).toEqual(sysctlsBefore);
  });
});
