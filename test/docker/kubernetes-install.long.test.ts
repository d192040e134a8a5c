/** The shipped manifest and image on a new cluster with real kubelets, kube-proxy and CoreDNS, by docs/guides/kubernetes.md. */
import { describe, expect, test } from 'vitest';
import type { CheckResult } from '../../src/diagnose/doctor/checks.ts';
import { becomes, until } from '../support/eventually.ts';
import { START_MS } from '../support/kubernetes/control-plane.ts';
import {
  AGENT_IMAGE,
  DAEMON_SET,
  FORMER_IMAGE,
  ManifestLab,
  NODE_NAMES,
} from '../support/kubernetes/manifest-lab.ts';
import type { Workload } from '../support/kubernetes/workload.ts';
import type { Lab } from '../support/lab/lab.ts';
import { useLab } from '../support/lab/use-lab.ts';

const CLOSE_TUNNEL =
  'table inet closed { chain in { type filter hook prerouting priority -400; udp dport 8472 drop; }; }';

describe('the manifest on a new cluster', { timeout: 3 * START_MS }, () => {
  let lab: Lab;
  let cluster: ManifestLab;
  let workload: Workload;

  useLab(async (created) => {
    lab = created;
  });

  async function allWorks(): Promise<void> {
    await workload.connects();
    await cluster.isHealthy();
  }

  /** Restarts the DaemonSet while node-c, which has only the tunnel, drops it. Resolves when its new agent has found that out. */
  async function stopRolloutAtNodeC(): Promise<void> {
    const former = await cluster.agentContainer('node-c');
    await cluster.node('node-c').shell(`nft '${CLOSE_TUNNEL}'`);
    await cluster.plane.kubectl(`rollout restart ${DAEMON_SET}`);
    const isReplaced = async (): Promise<boolean> => (await cluster.agentContainer('node-c')) !== former;
    await until('node-c has a new agent', isReplaced, 2 * START_MS);
    await cluster.shows('node-c', { ready: true, health: 'degraded' });
    await expect(cluster.plane.kubectl(`rollout status ${DAEMON_SET} --timeout=10s`)).rejects.toThrow(
      'timed out',
    );
    const readiness = await cluster.plane.kubectl(
      'get pods --namespace=kube-flannel --field-selector=spec.nodeName=node-c --output=jsonpath={..ready}',
    );
    expect(readiness.trim()).toBe('false');
  }

  const openTunnel = (): Promise<string> => cluster.node('node-c').shell('nft delete table inet closed');

  test('the agent starts from the manifest, and names a missing CNI plugin', async () => {
    cluster = await ManifestLab.start(lab, '10.244.0.0/16');
    await cluster.node('node-a').shell('mv /opt/cni/bin/portmap /root');
    await cluster.followGuide('kubectl apply -f -');
    const problem = expect.objectContaining({ text: expect.stringContaining('portmap') });
    await cluster.shows('node-a', { problems: expect.arrayContaining([problem]) });
    await cluster.node('node-a').shell('mv /root/portmap /opt/cni/bin');
    await cluster.rolledOut();
  });

  test('pods and Services connect, directly within a LAN and through VXLAN behind the router', async () => {
    workload = await cluster.startWorkload();
    await allWorks();
    const peers = [
      expect.objectContaining({ name: 'node-b', path: 'direct' }),
      expect.objectContaining({ name: 'node-c', path: 'vxlan' }),
    ];
    await cluster.shows('node-a', { peers: expect.arrayContaining(peers) });
    await cluster.plane.kubectl('wait nodes --all --for=condition=NetworkUnavailable=false');
    expect(await cluster.followGuide('tsflannel status')).toContain('healthy');
  });

  test.for(NODE_NAMES)('doctor finds nothing on %s', async (name) => {
    const findings = async (): Promise<readonly unknown[]> =>
      (await cluster.report<readonly CheckResult[]>(name, 'doctor')).flatMap((check) => check.findings);
    await becomes("doctor's findings", findings, []);
  });

  test('a node that joins again with another podCIDR works once its stranded pods are deleted', async () => {
    const { plane } = cluster;
    const node = cluster.node('node-b');
    const podCidr = (): Promise<string> => plane.kubectl('get node node-b --output=jsonpath={.spec.podCIDR}');
    const former = await podCidr();

    await node.shell('systemctl stop kubelet');
    await plane.kubectl('delete node node-b');
    await node.shell('systemctl start kubelet');
    await plane.kubectl(`wait --for=create --timeout=${START_MS}ms node/node-b`);
    await cluster.shows('node-b', { health: 'degraded', problems: [{ code: 'pods-outside-subnet' }] });
    expect(await podCidr()).not.toBe(former);

    await plane.kubectl(
      'delete pods --all-namespaces --now --field-selector=spec.nodeName=node-b,spec.hostNetwork=false',
    );
    await workload.apply();
    await allWorks();
  });

  test('the kustomization yields the same objects', async () => {
    const [name, tag] = AGENT_IMAGE.split(':');
    const difference = await cluster.plane.shell(`
      cp -R deploy/kubernetes edited
      sed -i 's|newName: .*|newName: ${name}|; s|newTag: .*|newTag: "${tag}"|' edited/kustomization.yaml
      kubectl diff -k edited`);
    expect(difference).toBe('');
  });

  test('by the guide to monitoring, another machine gets the metrics, the rules and the dashboard', async () => {
    await cluster.followPage('monitoring.md', 'kubectl replace');
    await cluster.rolledOut();
    const metrics = await cluster.plane.shell(
      `busybox wget -qO- ${cluster.node('node-a').host.address}:6474/metrics`,
    );
    expect(metrics).toContain('tsflannel_ready 1');

    await cluster.followPage('monitoring.md', 'for file in');
    await cluster.plane.shell(
      'diff tsflannel.rules.yaml deploy/prometheus; diff tsflannel.json deploy/grafana',
    );
  });

  test('a downgrade to an earlier release and the upgrade from it lose no ping', async () => {
    const losses = await workload.lossesDuring(async () => {
      await cluster.followGuide('set image', FORMER_IMAGE);
      await cluster.rolledOut();
      expect(await cluster.cniFolders()).toEqual(['09-tsflannel.conflist']);
      await cluster.followGuide('set image');
      await cluster.rolledOut();
      expect(await cluster.cniFolders()).toEqual(['09-tsflannel.conflist']);
      await allWorks();
    });
    expect(losses).toEqual([]);
  });

  test('a rollout stops at a node that is cut off, and continues once its tunnel works', async () => {
    await stopRolloutAtNodeC();
    await openTunnel();
    await cluster.rolledOut();
    await allWorks();
  });

  test("the guide's command finishes a stopped rollout, and its patch brings back the manifest's probes", async () => {
    const probes = (): Promise<string> =>
      cluster.plane.kubectl(`get ${DAEMON_SET} --output='jsonpath={..readinessProbe}{..livenessProbe}'`);
    const ofManifest = await probes();
    await stopRolloutAtNodeC();
    await cluster.followGuide('"path": "/readyz"}');
    await cluster.rolledOut();

    await openTunnel();
    const patch = {
      spec: { template: { spec: { containers: [{ name: 'kube-flannel', livenessProbe: null }] } } },
    };
    await cluster.plane.kubectl(`patch ${DAEMON_SET} --patch='${JSON.stringify(patch)}'`);
    await cluster.followGuide('FLANNELD_HEALTHZ_PORT');
    expect(await probes()).toBe(ofManifest);
    await cluster.rolledOut();
    await allWorks();
  });

  test("a change of the tunnel's port rolls out node by node", async () => {
    await cluster.plane.shell(`
      kubectl -n kube-flannel get configmap tsflannel -o yaml | sed 's/"Type": "host-gw"/&, "Port": 4789/' | kubectl replace -f -
      kubectl rollout restart ${DAEMON_SET}`);
    await cluster.rolledOut();
    expect(await cluster.node('node-c').shell('ip -details link show flannel.1')).toContain('dstport 4789');
    await allWorks();
  });

  test('agents that are killed while the API server is down become ready again, and lose no ping', async () => {
    const losses = await workload.lossesDuring(async () => {
      await cluster.plane.killApiServer();
      await cluster.onNodes(async (node, name) => {
        const killed = await cluster.agentContainer(name);
        await node.shell(`ctr --namespace k8s.io tasks kill --signal KILL ${killed}`);
        const isReplaced = async (): Promise<boolean> => (await cluster.agentContainer(name)) !== killed;
        await until(`${name} has a new agent`, isReplaced, START_MS);
        await cluster.shows(name, { ready: true, kubernetes: { connected: false } });
      });
      await workload.connects();
      await cluster.plane.startApiServer();
      await allWorks();
    });
    expect(losses).toEqual([]);
  });

  test('the kubelet restarts a frozen agent, but none that only lacks the API server', async () => {
    const agents = (): Promise<readonly string[]> =>
      cluster.onNodes((_, name) => cluster.agentContainer(name));
    const [frozen, ...others] = await agents();
    const losses = await workload.lossesDuring(async () => {
      await cluster.plane.killApiServer();
      await cluster.node('node-a').shell(`ctr --namespace k8s.io tasks kill --all --signal STOP ${frozen}`);
      const isReplaced = async (): Promise<boolean> => (await cluster.agentContainer('node-a')) !== frozen;
      await until('node-a has a new agent', isReplaced, 2 * START_MS);
      await cluster.shows('node-a', { ready: true });
      expect((await agents()).slice(1)).toEqual(others);
      await cluster.plane.startApiServer();
      await allWorks();
    });
    expect(losses).toEqual([]);
  });

  test('all connections return after a power cut of all nodes', async () => {
    await cluster.onNodes((node) => node.powerCycle());
    await allWorks();
  });

  test("a new machine with a deleted Node's name gets its routes, and the former subnet loses them", async () => {
    const former = await cluster.plane.kubectl('get node node-c --output=jsonpath={.spec.podCIDR}');
    await cluster.node('node-c').cutPower();
    await cluster.plane.kubectl('delete node node-c');
    await cluster.plane.kubectl('delete pods --all-namespaces --force --field-selector=spec.nodeName=node-c');
    await becomes('the former route', () => cluster.node('node-a').shell(`ip route show ${former}`), '');
    await cluster.addNode('node-c');
    await workload.apply();
    await allWorks();
  });

  test('removing leaves no filter, route, device or CNI configuration', async () => {
    expect(await cluster.ownState()).toContain('table ip tsflannel');
    await cluster.followGuide('remove.yaml');
    expect(await cluster.ownState()).toBe('');
    expect(await cluster.onNodes((node) => node.shell('ip link show type vxlan'))).toEqual(['', '', '']);
  });
});
