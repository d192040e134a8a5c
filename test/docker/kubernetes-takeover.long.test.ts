/**
 * Replaces an imitated kube-flannel under running pods, and goes back, by docs/guides/kube-flannel.md. The nodes' FORWARD policy is
 * DROP, so each node's variant of iptables must have flannel's accepts or the agent's at every moment.
 */
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { START_MS } from '../support/kubernetes/control-plane.ts';
import {
  applyFlannelManifest,
  imitateFlanneld,
  installFlannel,
  NETWORK,
} from '../support/kubernetes/flannel.ts';
import { AGENT_IMAGE, DAEMON_SET, ManifestLab, NODE_NAMES } from '../support/kubernetes/manifest-lab.ts';
import type { Workload } from '../support/kubernetes/workload.ts';
import type { Lab } from '../support/lab/lab.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { repository } from '../support/repository.ts';

const ALL_AT_ONCE = { type: 'RollingUpdate', rollingUpdate: { maxUnavailable: '100%' } };
const FORMER_PATCH = join(repository, 'test/support/kubernetes/takeover-0.7.0.yaml');

const CONTAINER = '/spec/template/spec/containers/0';
/** A JSON patch that adds flannel's argument, and probes that name its port. */
const OWN_HEALTH_PORT = Object.entries({
  'args/-': '--healthz-port=8081',
  ports: [{ name: 'healthz', containerPort: 8081 }],
  livenessProbe: { httpGet: { path: '/healthz', port: 'healthz' } },
  readinessProbe: { httpGet: { path: '/readyz', port: 'healthz' } },
}).map(([path, value]) => ({ op: 'add', path: `${CONTAINER}/${path}`, value }));

describe('a takeover from kube-flannel', { timeout: 3 * START_MS }, () => {
  let lab: Lab;
  let cluster: ManifestLab;
  let workload: Workload;

  useLab(async (created) => {
    lab = created;
  });

  async function setStrategy(updateStrategy: object): Promise<void> {
    await cluster.plane.kubectl(
      `patch ${DAEMON_SET} --patch='${JSON.stringify({ spec: { updateStrategy } })}'`,
    );
  }

  /** Checks that a takeover loses no ping, and keeps every pod's container and address. */
  async function expectSeamless(takeOver: () => Promise<void>): Promise<void> {
    await cluster.plane.kubectl(`wait pods --all --for=condition=Ready --timeout=${START_MS}ms`);
    const listPods =
      'get pods --output=custom-columns=:.status.podIP,:.status.containerStatuses[0].containerID';
    const pods = await cluster.plane.kubectl(listPods);
    const losses = await workload.lossesDuring(async () => {
      await takeOver();
      await cluster.isHealthy();
      await workload.connects();
    });
    expect(losses).toEqual([]);
    expect(await cluster.plane.kubectl(listPods)).toBe(pods);
  }

  async function expectNewPodConnects(): Promise<void> {
    await cluster.plane.kubectl('delete pod db-a');
    await workload.apply();
    await workload.connects();
    const addresses = [...(await workload.podIps()).values()];
    expect([...new Set(addresses)]).toEqual(addresses);
  }

  test('pods and Services connect through flannel', async () => {
    cluster = await ManifestLab.start(lab, NETWORK);
    await cluster.onNodes((node) => node.shell('iptables -w -P FORWARD DROP'));
    await installFlannel(cluster);
    workload = await cluster.startWorkload();
    await workload.connects();
  });

  test("the manifest for new clusters is refused, and neither it nor its undo changes flannel's objects", async () => {
    const read = `get ${DAEMON_SET} configmap/kube-flannel-cfg clusterrole/flannel clusterrolebinding/flannel --output=yaml`;
    const before = await cluster.plane.kubectl(read);
    await expect(cluster.followGuide('kubectl apply -f -')).rejects.toThrow('field is immutable');
    await cluster.plane.shell(`eval "$(grep -o 'kubectl -n .* delete .*' deploy/kubernetes/tsflannel.yaml)"`);
    expect(await cluster.plane.kubectl(read)).toBe(before);
  });

  test.each(['takeover', 'go-back'])(
    "%s.yaml fits a DaemonSet without flannel's volumes, as Canal's",
    async (patch) => {
      const pod = {
        containers: [{ name: 'kube-flannel', volumeMounts: null }],
        initContainers: [{ name: 'install-cni', volumeMounts: null }],
        volumes: null,
      };
      const printed = await cluster.plane.shell(`
      kubectl patch ${DAEMON_SET} --dry-run=server -o yaml -p '${JSON.stringify({ spec: { template: { spec: pod } } })}' |
        kubectl patch --local -f - -o yaml --patch-file deploy/kubernetes/${patch}.yaml | kubectl replace --dry-run=server -f -`);
      expect(printed).toContain('replaced');
    },
  );

  test('node by node it disturbs no pod, and migrated nodes work beside those with flannel', async () => {
    await setStrategy({ type: 'OnDelete' });
    await expectSeamless(async () => {
      await cluster.followPage('kube-flannel.md', '[ -s flannel-ds.yaml ]');
      for (const name of NODE_NAMES) {
        await cluster.plane.kubectl(
          `delete pods --namespace=kube-flannel --field-selector=spec.nodeName=${name}`,
        );
        await cluster.shows(name, { ready: true });
        await workload.connects();
      }
    });
  });

  test("a new pod gets a free address from flannel's CNI plugin", async () => {
    expect(await cluster.cniFolders()).toEqual(['10-flannel.conflist']);
    await expectNewPodConnects();
  });

  test("the guide's command for large clusters sets the pace of the rollout", async () => {
    await cluster.followPage('kube-flannel.md', 'maxUnavailable');
    const strategy = await cluster.plane.kubectl(`get ${DAEMON_SET} -o jsonpath={.spec.updateStrategy}`);
    expect(JSON.parse(strategy)).toEqual({
      type: 'RollingUpdate',
      rollingUpdate: { maxSurge: 0, maxUnavailable: '20%' },
    });
  });

  test("after flannel's manifest was applied again, the nodes boot and serve pods", async () => {
    await setStrategy(ALL_AT_ONCE);
    await applyFlannelManifest(cluster);
    await cluster.onNodes(async (node) => {
      await node.powerCycle();
      await node.shell('mkdir -p /run/flannel; iptables -w -P FORWARD DROP');
    });
    await imitateFlanneld(cluster);
    await workload.connects();
    expect(await cluster.ownState()).toBe('');
  });

  test("on nodes as 0.7.0's takeover left them, the agent replaces the link and keeps the filters", async () => {
    await cluster.followPage('kube-flannel.md', 'flannel-ds.yaml | kubectl replace');
    await cluster.onNodes((node) =>
      node.shell(`
        install -D /etc/cni/net.d/10-flannel.conflist /run/tsflannel/kubernetes/cni.conflist
        ln -s /run/tsflannel/kubernetes/cni.conflist /etc/cni/net.d/09-tsflannel.conflist`),
    );
    await expectSeamless(async () => {
      await cluster.plane.kubectl(
        `patch ${DAEMON_SET} -p "$(sed 's|image: .*|image: ${AGENT_IMAGE}|' ${FORMER_PATCH})"`,
      );
      await setStrategy(ALL_AT_ONCE);
      await cluster.rolledOut();
    });
    expect(await cluster.cniFolders()).toEqual(['09-tsflannel.conflist 10-flannel.conflist']);
    for (const rules of await cluster.onNodes((node) => node.shell('iptables-save')))
      expect(rules).not.toMatch(/\bFLANNEL/);
    await expectNewPodConnects();
  });

  test("the current patch then gives the pods back to flannel's plugin", async () => {
    await cluster.node('node-a').shell('rm /etc/cni/net.d/10-flannel.conflist');
    await expectSeamless(async () => {
      await cluster.followPage('../../CHANGELOG.md', 'restores the init containers');
      await setStrategy(ALL_AT_ONCE);
      await cluster.rolledOut();
    });
    expect(await cluster.cniFolders()).toEqual(['10-flannel.conflist']);
    await expectNewPodConnects();
  });

  test('going back leaves nothing of tsflannel, and flannel serves old and new pods', async () => {
    await cluster.followPage('kube-flannel.md', 'go-back.yaml');
    await setStrategy(ALL_AT_ONCE);
    await cluster.rolledOut();
    expect(await cluster.ownState()).toBe('');
    await imitateFlanneld(cluster);
    await expectNewPodConnects();
  });

  test("the init container of going back leaves flannel's state alone when it runs again", async () => {
    const losses = await workload.lossesDuring(async () => {
      await cluster.plane.kubectl(`rollout restart ${DAEMON_SET}`);
      await cluster.rolledOut();
    });
    expect(losses).toEqual([]);
  });

  test('on all nodes at once it disturbs no pod', async () => {
    await expectSeamless(async () => {
      await cluster.followPage('kube-flannel.md', '[ -s flannel-ds.yaml ]');
      await cluster.rolledOut();
    });
  });

  test("the masquerade returns after a flush, in each node's variant of iptables", async () => {
    await cluster.onNodes((node) => node.shell('iptables -w -t nat -F FLANNEL-POSTRTG'));
    await workload.connects();
  });

  test('a restart of the patched DaemonSet loses no ping', async () => {
    await expectSeamless(async () => {
      await cluster.plane.kubectl(`rollout restart ${DAEMON_SET}`);
      await cluster.rolledOut();
    });
  });

  test("the guide's probes pass on the patched DaemonSet, and open no port to other hosts", async () => {
    await expectSeamless(async () => {
      await cluster.followGuide('FLANNELD_HEALTHZ_PORT');
      await cluster.rolledOut();
    });
    expect(await cluster.node('node-a').shell("ss -Hltn 'sport = 6474' | awk '{ print $4 }'")).toBe(
      '127.0.0.1:6474\n',
    );
  });

  test("the guide's other probes pass with the health port of flannel 0.28.9's manifest", async () => {
    await expect(cluster.followGuide('describe ds')).rejects.toThrow();
    await expectSeamless(async () => {
      await cluster.plane.kubectl(`patch ${DAEMON_SET} --type=json -p '${JSON.stringify(OWN_HEALTH_PORT)}'`);
      expect(await cluster.followGuide('describe ds')).toContain('--healthz-port=8081');
      await cluster.followGuide('"port": 8081');
      await cluster.rolledOut();
    });
  });

  test("the image serves as the init container of flannel's Helm chart", async () => {
    await cluster.onNodes((node) => node.shell('rm /etc/cni/net.d/10-flannel.conflist'));
    const command = ['/opt/bin/install-conf', '/config/cni-conf.json', '/cni/10-flannel.conflist'];
    const spec = { initContainers: [{ name: 'install-cni', image: AGENT_IMAGE, command }] };
    await cluster.plane.kubectl(
      `patch ${DAEMON_SET} -p '${JSON.stringify({ spec: { template: { spec } } })}'`,
    );
    await cluster.rolledOut();
    expect(await cluster.cniFolders()).toEqual(['10-flannel.conflist']);
    await expectNewPodConnects();
  });

  test('removing leaves nothing of tsflannel', async () => {
    await cluster.followGuide('remove.yaml');
    expect(await cluster.ownState()).toBe('');
  });
});
