/**
 * A small Kubernetes from conda-forge's programs. The control plane runs on a plain lab host, and has no scheduler. Nodes are
 * hosts with systemd, whose units bring containerd, the kubelet and kube-proxy back after a boot.
 */
import { generateKeyPairSync } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { run } from '../lab/command.ts';
import { passes } from '../lab/eventually.ts';
import type { Host } from '../lab/lab.ts';
import { CNI_PLUGINS } from './cni.ts';
import { DebianRoot } from './debian-root.ts';

/** Where `need_kubernetes` of deploy/prepare.sh installs them. */
const PROGRAMS = '/var/cache/tsflannel-kubernetes/bin';
const TOKEN = 'lab';
/** The image of pods and their sandboxes. Its `/www/cgi-bin/who` prints the pod's name and the client's address. */
export const IMAGE = 'localhost/busybox:1';
/** Kubernetes takes long to start on a busy machine. */
export const START_MS = 300_000;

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

export class ControlPlane {
  /** The text of a kubeconfig with all rights. */
  readonly kubeconfig: string;
  readonly #host: Host;

  static async start(host: Host, address: string): Promise<ControlPlane> {
    const plane = new ControlPlane(host, address);
    const at = (name: string): string => join(host.directory, name);
    const { privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' });
    writeFileSync(at('accounts.key'), privateKey.export({ type: 'sec1', format: 'pem' }));
    writeFileSync(at('tokens'), `${TOKEN},admin,1,system:masters\n`);
    writeFileSync(at('kubeconfig'), plane.kubeconfig);
    host.start([`${PROGRAMS}/etcd`, `--data-dir=${at('etcd')}`]);
    host.start([
      `${PROGRAMS}/kube-apiserver`,
      '--etcd-servers=http://127.0.0.1:2379',
      `--advertise-address=${address}`,
      `--cert-dir=${at('certificates')}`,
      `--token-auth-file=${at('tokens')}`,
      `--service-account-key-file=${at('accounts.key')}`,
      `--service-account-signing-key-file=${at('accounts.key')}`,
      `--service-account-issuer=https://${address}`,
      '--service-cluster-ip-range=10.96.0.0/16',
      '--kubelet-preferred-address-types=InternalIP',
      '--disable-admission-plugins=ServiceAccount,TaintNodesByCondition',
    ]);
    await passes('the API server is ready', () => plane.kubectl(['get', '--raw=/readyz']), START_MS);
    host.start([
      `${PROGRAMS}/kube-controller-manager`,
      `--kubeconfig=${at('kubeconfig')}`,
      '--controllers=endpointslice-controller',
      '--leader-elect=false',
      '--secure-port=0',
    ]);
    return plane;
  }

  private constructor(host: Host, address: string) {
    this.#host = host;
    this.kubeconfig = JSON.stringify({
      apiVersion: 'v1',
      kind: 'Config',
      clusters: [
        { name: 'lab', cluster: { server: `https://${address}:6443`, 'insecure-skip-tls-verify': true } },
      ],
      users: [{ name: 'lab', user: { token: TOKEN } }],
      contexts: [{ name: 'lab', context: { cluster: 'lab', user: 'lab' } }],
      'current-context': 'lab',
    });
  }

  kubectl(words: readonly string[], input = ''): Promise<string> {
    const { directory } = this.#host;
    const files = [`--kubeconfig=${directory}/kubeconfig`, `--cache-dir=${directory}/cache`];
    return this.#host.run([`${PROGRAMS}/kubectl`, ...files, ...words], { input, timeoutMs: START_MS });
  }
}

/** Boots a host that has tsflannel and containerd, and no Docker. */
export async function bootNode(host: Host, resolver: string): Promise<DebianRoot> {
  // containerd's overlays cannot be on the root, which is one itself.
  const mounts: Record<string, string> = {};
  for (const name of ['containerd', 'kubelet']) {
    const directory = join(host.directory, name);
    await run(['mount', '--mkdir', '--types', 'tmpfs', 'none', directory]);
    mounts[`/var/lib/${name}`] = directory;
  }
  const root = await DebianRoot.on(host, mounts);
  await root.installProgram();
  await root.shell(`
    rm -rf /etc/cni /usr/sbin/dockerd /usr/bin/dockerd /lib/systemd/system/docker.*
    echo ${host.name} >/etc/hostname
    hostname ${host.name}
    echo 'nameserver ${resolver}' | install -m 644 /dev/stdin /etc/resolv.conf`);
  await write(root, '/etc/containerd/config.toml', CONTAINERD_CONFIG);
  await write(
    root,
    '/etc/systemd/system/containerd.service',
    unit('containerd', 'Type=notify', 'Delegate=yes'),
  );
  await root.shell(`systemctl --quiet enable --now containerd\n${IMPORT_IMAGE}`);
  return root;
}

export async function startKubelet(node: DebianRoot, plane: ControlPlane, address: string): Promise<void> {
  const options = `--kubeconfig=/etc/kubernetes/kubeconfig --config=/etc/kubernetes/kubelet.json --node-ip=${address}`;
  const hideSysctls = Object.entries(KUBELET_SYSCTLS).map(
    ([key, value]) =>
      `[ ! -e /proc/sys/${key} ] || { file=$(mktemp); echo ${value} >$file; mount --bind $file /proc/sys/${key}; }`,
  );
  // The kubelet reads the kernel's log, which a node does not have. An open FIFO stands in for it.
  const script = [
    ...hideSysctls,
    'mount --make-rshared /',
    '[ -e /dev/kmsg ] || mkfifo /dev/kmsg',
    `exec ${PROGRAMS}/kubelet ${options} 3<>/dev/kmsg`,
  ];
  await write(node, '/etc/kubernetes/kubeconfig', plane.kubeconfig);
  await write(node, '/etc/kubernetes/kubelet.json', JSON.stringify(KUBELET_CONFIG));
  await write(node, '/etc/kubernetes/kubelet.sh', script.join('\n'));
  await write(node, '/etc/systemd/system/kubelet.service', unit('sh -e /etc/kubernetes/kubelet.sh'));
  await node.shell('systemctl --quiet enable --now kubelet');
}

/** Starts kube-proxy, or starts it again with other options. */
export async function startProxy(node: DebianRoot, mode: ProxyMode, clusterCidr: string): Promise<void> {
  const command = [
    `${PROGRAMS}/kube-proxy --kubeconfig=/etc/kubernetes/kubeconfig --proxy-mode=${mode} --cluster-cidr=${clusterCidr}`,
    // The size of the conntrack table belongs to the whole machine.
    '--conntrack-max-per-core=0 --oom-score-adj=0',
  ];
  await write(node, '/etc/systemd/system/kube-proxy.service', unit(command.join(' ')));
  await node.shell(
    'systemctl --quiet enable kube-proxy; systemctl daemon-reload; systemctl restart kube-proxy',
  );
}

async function write(root: DebianRoot, path: string, text: string): Promise<void> {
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
    bin_dir = "${CNI_PLUGINS}"`;

const KUBELET_CONFIG = {
  apiVersion: 'kubelet.config.k8s.io/v1beta1',
  kind: 'KubeletConfiguration',
  authentication: { anonymous: { enabled: true }, webhook: { enabled: false } },
  authorization: { mode: 'AlwaysAllow' },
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
  mkdir -p root/bin root/www/cgi-bin
  cp /bin/busybox root/bin
  ln -s busybox root/bin/sh
  printf '#!/bin/sh\necho\necho "$(busybox hostname) $REMOTE_ADDR"\n' >root/www/cgi-bin/who
  chmod 755 root/www/cgi-bin/who
  tar --create --file layer.tar --directory root .
  printf '{"os": "linux", "architecture": "%s", "config": {"Cmd": ["/bin/busybox", "sleep", "1d"]},
    "rootfs": {"type": "layers", "diff_ids": ["sha256:%s"]}}' "$(dpkg --print-architecture)" "$(sha256sum layer.tar | cut -c-64)" >config.json
  echo '[{"Config": "config.json", "RepoTags": ["${IMAGE}"], "Layers": ["layer.tar"]}]' >manifest.json
  tar --create manifest.json config.json layer.tar | ctr --namespace k8s.io images import -`;
