/** A Kubernetes node: a host with systemd, whose units bring containerd, the kubelet and kube-proxy back after a boot. */
import { join } from 'node:path';
import { type Program, type RunOptions, run } from '../command.ts';
import { DebianRoot } from '../docker/debian-root.ts';
import { CNI_PLUGINS } from '../lab/cni.ts';
import type { Host } from '../lab/lab.ts';
import { Namespace } from '../lab/namespace.ts';
import { type ControlPlane, PROGRAMS } from './control-plane.ts';

/**
 * The image of pods and their sandboxes. Its `/www/cgi-bin/who` prints the pod's name and the client's address, after enough
 * blanks to fill several packets. Its `/opt/bin/flanneld` sleeps.
 */
export const IMAGE = 'localhost/busybox:1';
export const CLUSTER_DNS = '10.96.0.10';

/** The kubelet sets these unless they have these values. All namespaces share them, so it is shown files instead. */
export const KUBELET_SYSCTLS: Readonly<Record<string, number>> = {
  'vm/overcommit_memory': 1,
  'vm/panic_on_oom': 0,
  'kernel/panic': 10,
  'kernel/panic_on_oops': 1,
  'kernel/keys/root_maxkeys': 1_000_000,
  'kernel/keys/root_maxbytes': 25_000_000,
};

export type ProxyMode = 'iptables' | 'nftables';

/** A pod's network namespace, for running the machine's programs in. */
export class PodNamespace extends Namespace {
  readonly #host: Host;
  readonly #path: string;

  /** Finds the pod whose command ends in `pod=NAME`. Rejects unless it runs. */
  static async find(node: DebianRoot, name: string): Promise<PodNamespace> {
    const pid = await node.run(['pgrep', '--oldest', '--full', ` pod=${name}$`]);
    return new PodNamespace(name, node.host, node.pathOf(`/proc/${pid.trim()}/ns/net`));
  }

  private constructor(name: string, host: Host, path: string) {
    // Names of namespaces are paths from /run/netns.
    super(name, `../..${path}`);
    this.#host = host;
    this.#path = path;
  }

  async address(): Promise<string> {
    const printed = await this.run(['ip', '-4', 'address', 'show', 'eth0']);
    return /inet ([\d.]+)/.exec(printed)?.[1] ?? '';
  }

  override command(argv: readonly string[]): readonly string[] {
    return ['nsenter', `--net=${this.#path}`, ...argv];
  }

  /** Starts the program through the node's host, so that the lab ends it. */
  override start(argv: readonly string[], options?: RunOptions): Program {
    return this.#host.start(this.command(argv), options);
  }
}

/** Boots a host that has containerd and the standard CNI plugins, and no Docker. */
export async function bootNode(host: Host, resolver: string, hostName = host.name): Promise<DebianRoot> {
  // containerd's overlays cannot be on the root, which is one itself.
  const mounts: Record<string, string> = {};
  for (const name of ['containerd', 'kubelet']) {
    const directory = join(host.directory, name);
    await run(['mount', '--mkdir', '--types', 'tmpfs', 'none', directory]);
    mounts[`/var/lib/${name}`] = directory;
  }
  const root = await DebianRoot.on(host, mounts);
  await root.shell(`
    rm -rf /etc/cni /usr/sbin/dockerd /usr/bin/dockerd /lib/systemd/system/docker.*
    install -D --target-directory=/opt/cni/bin $(printf '${CNI_PLUGINS}/%s ' bridge host-local loopback portmap)
    echo ${hostName} >/etc/hostname
    hostname ${hostName}
    echo 'nameserver ${resolver}' | install -m 644 /dev/stdin /etc/resolv.conf`);
  await writeFile(root, '/etc/containerd/config.toml', CONTAINERD_CONFIG);
  await writeFile(
    root,
    '/etc/systemd/system/containerd.service',
    unit('containerd', 'Type=notify', 'Delegate=yes'),
  );
  await root.shell(`systemctl --quiet enable --now containerd\n${IMPORT_IMAGE}`);
  return root;
}

/** `before` has shell lines that run at each boot. */
export async function startKubelet(
  node: DebianRoot,
  plane: ControlPlane,
  before: readonly string[] = [],
): Promise<void> {
  const options = `--kubeconfig=/etc/kubernetes/kubeconfig --config=/etc/kubernetes/kubelet.json --node-ip=${node.host.address}`;
  const hideSysctls = Object.entries(KUBELET_SYSCTLS).map(
    ([key, value]) =>
      `[ ! -e /proc/sys/${key} ] || { file=$(mktemp); echo ${value} >$file; mount --bind $file /proc/sys/${key}; }`,
  );
  // The kubelet reads the kernel's log, which a node does not have. An open FIFO stands in for it.
  const script = [
    ...before,
    ...hideSysctls,
    'mount --make-rshared /',
    '[ -e /dev/kmsg ] || mkfifo /dev/kmsg',
    `exec ${PROGRAMS}/kubelet ${options} 3<>/dev/kmsg`,
  ];
  await writeFile(node, '/etc/kubernetes/kubeconfig', plane.kubeconfig);
  await writeFile(node, '/etc/kubernetes/kubelet.json', JSON.stringify(KUBELET_CONFIG));
  await writeFile(node, '/etc/kubernetes/kubelet.sh', script.join('\n'));
  await writeFile(node, '/etc/systemd/system/kubelet.service', unit('sh -e /etc/kubernetes/kubelet.sh'));
  await node.shell('systemctl --quiet enable --now kubelet');
}

/** Starts kube-proxy, or starts it again with other options. */
export async function startProxy(node: DebianRoot, mode: ProxyMode, clusterCidr: string): Promise<void> {
  const command = [
    `${PROGRAMS}/kube-proxy --kubeconfig=/etc/kubernetes/kubeconfig --proxy-mode=${mode} --cluster-cidr=${clusterCidr}`,
    // The size of the conntrack table belongs to the whole machine.
    '--conntrack-max-per-core=0 --oom-score-adj=0',
  ];
  await writeFile(node, '/etc/systemd/system/kube-proxy.service', unit(command.join(' ')));
  await node.shell(
    'systemctl --quiet enable kube-proxy; systemctl daemon-reload; systemctl restart kube-proxy',
  );
}

export async function writeFile(root: DebianRoot, path: string, text: string): Promise<void> {
  await root.run(['sh', '-ec', 'mkdir -p "$(dirname "$0")"; cat >"$0"', path], { input: `${text}\n` });
}

function unit(command: string, ...settings: readonly string[]): string {
  const service = [`ExecStart=${command}`, 'Restart=always', 'RestartSec=1', ...settings];
  return ['[Service]', ...service, '[Install]', 'WantedBy=multi-user.target'].join('\n');
}

/** A node has no cgroup controllers, and may not lower the OOM score. */
const CONTAINERD_CONFIG = `version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "${IMAGE}"
  disable_cgroup = true
  disable_apparmor = true
  disable_hugetlb_controller = true
  restrict_oom_score_adj = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "/opt/cni/bin"`;

const KUBELET_CONFIG = {
  apiVersion: 'kubelet.config.k8s.io/v1beta1',
  kind: 'KubeletConfiguration',
  authentication: { anonymous: { enabled: true }, webhook: { enabled: false } },
  authorization: { mode: 'AlwaysAllow' },
  clusterDNS: [CLUSTER_DNS],
  cgroupsPerQOS: false,
  enforceNodeAllocatable: [],
  failSwapOn: false,
  oomScoreAdj: 0,
  localStorageCapacityIsolation: false,
  evictionHard: {},
  imageGCHighThresholdPercent: 100,
  featureGates: { KubeletInUserNamespace: true },
};

/** Builds the image in the format of `docker save`. */
const IMPORT_IMAGE = String.raw`
  cd "$(mktemp -d)"
  mkdir -p root/bin root/opt/bin root/www/cgi-bin
  cp /bin/busybox root/bin
  ln -s busybox root/bin/sh
  printf '#!/bin/sh\necho\nprintf %%16000s\necho "$(busybox hostname) $REMOTE_ADDR"\n' >root/www/cgi-bin/who
  printf '#!/bin/sh\nexec busybox sleep 1d\n' >root/opt/bin/flanneld
  chmod 755 root/opt/bin/flanneld root/www/cgi-bin/who
  tar --create --file layer.tar --directory root .
  printf '{"os": "linux", "architecture": "%s", "config": {"Cmd": ["/bin/busybox", "sleep", "1d"]},
    "rootfs": {"type": "layers", "diff_ids": ["sha256:%s"]}}' "$(dpkg --print-architecture)" "$(sha256sum layer.tar | cut -c-64)" >config.json
  echo '[{"Config": "config.json", "RepoTags": ["${IMAGE}"], "Layers": ["layer.tar"]}]' >manifest.json
  tar --create manifest.json config.json layer.tar | ctr --namespace k8s.io images import -`;
