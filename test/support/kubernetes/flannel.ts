/**
 * Imitates kube-flannel with the VXLAN backend: its objects in the API, its CNI plugin, and what flanneld writes into a node's
 * kernel and annotations. The DaemonSet's container only sleeps.
 */
import { type ManifestLab, NODE_NAMES, type NodeName } from './manifest-lab.ts';
import { IMAGE, writeFile } from './node.ts';
import { roleObjects } from './workload.ts';

/** None of these is a default, so a takeover works only if it keeps the ConfigMap and the arguments. */
export const NETWORK = '10.77.0.0/16';
const VNI = 7;
const PORT = 4789;
const PREFIX = 'flannel.example.com';

const DEVICE = `flannel.${VNI}`;
const namespace = 'kube-flannel';

const CNI_CONFIG = {
  name: 'cbr0',
  cniVersion: '0.3.1',
  plugins: [
    { type: 'flannel', delegate: { hairpinMode: true, isDefaultGateway: true } },
    { type: 'portmap', capabilities: { portMappings: true } },
  ],
};

const CNI_PLUGIN = `#!/bin/sh -e
. /run/flannel/subnet.env
exec /opt/cni/bin/bridge <<END
{"cniVersion": "0.3.1", "name": "cbr0", "type": "bridge", "hairpinMode": true, "isDefaultGateway": true, "mtu": $FLANNEL_MTU,
 "ipam": {"type": "host-local", "subnet": "\${FLANNEL_SUBNET%.*}.0/24", "routes": [{"dst": "$FLANNEL_NETWORK"}]}}
END`;

const POD_SPEC = {
  hostNetwork: true,
  serviceAccountName: 'flannel',
  tolerations: [{ operator: 'Exists' }],
  terminationGracePeriodSeconds: 3,
  initContainers: [
    {
      name: 'install-cni',
      image: IMAGE,
      command: ['busybox', 'cp', '/config/cni-conf.json', '/cni/10-flannel.conflist'],
      volumeMounts: [
        { name: 'flannel-cfg', mountPath: '/config' },
        { name: 'cni', mountPath: '/cni' },
      ],
    },
  ],
  containers: [
    {
      name: 'kube-flannel',
      image: IMAGE,
      // The Helm chart has its flags in `command`, and the manifest in `args`.
      command: ['/opt/bin/flanneld', '--ip-masq', '--kube-subnet-mgr'],
      args: ['--iface=eth0', `--kube-annotation-prefix=${PREFIX}`, '-v=2'],
      securityContext: { capabilities: { add: ['NET_ADMIN', 'NET_RAW'] } },
      resources: { requests: { memory: '50Mi' }, limits: { memory: '50Mi' } },
      volumeMounts: [
        { name: 'run', mountPath: '/run/flannel' },
        { name: 'flannel-cfg', mountPath: '/etc/kube-flannel/' },
      ],
    },
  ],
  volumes: [
    { name: 'run', hostPath: { path: '/run/flannel' } },
    { name: 'cni', hostPath: { path: '/etc/cni/net.d' } },
    { name: 'cni-plugin', hostPath: { path: '/opt/cni/bin' } },
    { name: 'flannel-cfg', configMap: { name: 'kube-flannel-cfg' } },
  ],
};

export async function installFlannel(cluster: ManifestLab): Promise<void> {
  await cluster.onNodes(async (node) => {
    await writeFile(node, '/opt/cni/bin/flannel', CNI_PLUGIN);
    await node.shell('chmod 755 /opt/cni/bin/flannel');
  });
  await applyFlannelManifest(cluster);
  await imitateFlanneld(cluster);
}

export async function applyFlannelManifest(cluster: ManifestLab): Promise<void> {
  const labels = { app: 'flannel' };
  const data = {
    'cni-conf.json': JSON.stringify(CNI_CONFIG),
    'net-conf.json': JSON.stringify({
      Network: NETWORK,
      EnableNFTables: false,
      Backend: { Type: 'vxlan', VNI, Port: PORT },
    }),
  };
  await cluster.plane.apply([
    { apiVersion: 'v1', kind: 'Namespace', metadata: { name: namespace } },
    { apiVersion: 'v1', kind: 'ServiceAccount', metadata: { name: 'flannel', namespace } },
    { apiVersion: 'v1', kind: 'ConfigMap', metadata: { name: 'kube-flannel-cfg', namespace }, data },
    ...roleObjects(namespace, 'flannel', [
      { apiGroups: [''], resources: ['nodes'], verbs: ['get', 'list', 'watch'] },
      { apiGroups: [''], resources: ['nodes/status'], verbs: ['patch'] },
    ]),
    {
      apiVersion: 'apps/v1',
      kind: 'DaemonSet',
      metadata: { name: 'kube-flannel-ds', namespace },
      spec: { selector: { matchLabels: labels }, template: { metadata: { labels }, spec: POD_SPEC } },
    },
  ]);
  await cluster.rolledOut();
}

interface Lease {
  readonly name: NodeName;
  readonly address: string;
  /** The node's /24 without its last byte. */
  readonly net: string;
  readonly mac: string;
}

/** Does on every node what a starting flanneld does. Fails if a node already has the device, a route or a chain. */
export async function imitateFlanneld(cluster: ManifestLab): Promise<void> {
  const leases = await cluster.onNodes(async ({ host }, name): Promise<Lease> => {
    const podCidr = await cluster.plane.kubectl(`get node ${name} --output=jsonpath={.spec.podCIDR}`);
    const mac = `02:00:00:00:77:0${NODE_NAMES.indexOf(name)}`;
    return { name, address: host.address, net: podCidr.trim().replace('.0/24', ''), mac };
  });
  for (const own of leases) {
    const annotations = [
      'kube-subnet-manager=true',
      'backend-type=vxlan',
      `backend-data='${JSON.stringify({ VNI, VtepMAC: own.mac })}'`,
      `public-ip=${own.address}`,
    ].map((annotation) => `${PREFIX}/${annotation}`);
    await cluster.plane.kubectl(`annotate --overwrite node ${own.name} ${annotations.join(' ')}`);
    const peers = leases.filter((lease) => lease !== own);
    await cluster.node(own.name).shell([nodeCommands(own), ...peers.map(peerCommands)].join(''));
  }
}

function nodeCommands({ address, net, mac }: Lease): string {
  return `
    ip link add ${DEVICE} address ${mac} mtu 1450 up type vxlan id ${VNI} dev eth0 local ${address} dstport ${PORT} nolearning
    ip address add ${net}.0/32 dev ${DEVICE}
    iptables -w -t nat -N FLANNEL-POSTRTG
    iptables -w -t nat -A POSTROUTING -j FLANNEL-POSTRTG
    iptables -w -t nat -A FLANNEL-POSTRTG -m mark --mark 0x4000/0x4000 -j RETURN
    iptables -w -t nat -A FLANNEL-POSTRTG -s ${NETWORK} ! -d ${NETWORK} -j MASQUERADE --random-fully
    iptables -w -N FLANNEL-FWD
    iptables -w -A FORWARD -j FLANNEL-FWD
    iptables -w -A FLANNEL-FWD -s ${NETWORK} -j ACCEPT
    iptables -w -A FLANNEL-FWD -d ${NETWORK} -j ACCEPT
    printf 'FLANNEL_%s\\n' NETWORK=${NETWORK} SUBNET=${net}.1/24 MTU=1450 IPMASQ=true >/run/flannel/subnet.env`;
}

function peerCommands({ address, net, mac }: Lease): string {
  return `
    ip neighbour add ${net}.0 lladdr ${mac} dev ${DEVICE} nud permanent
    bridge fdb add ${mac} dev ${DEVICE} dst ${address} self permanent
    ip route add ${net}.0/24 via ${net}.0 dev ${DEVICE} onlink`;
}
