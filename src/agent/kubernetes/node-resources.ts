/** What an agent on a Kubernetes node reads and opens at its start. That changes neither the kernel nor the Node. */

import { subnetsOf } from '../../cluster/state/leases/lease.ts';
import { nodeDirectory, nodeRecordFile } from '../../cluster/state/leases/node-record.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { type RawAgentOptions, resolveAgentOptions, writeAgentOptions } from '../../config/agent-options.ts';
import type { KubeSettings } from '../../config/kube-settings.ts';
import { type NetworkConfig, networkFamilies } from '../../config/network-config.ts';
import type { Cleanup } from '../../lib/async/cleanup.ts';
import { orThrow, TsflannelError } from '../../lib/errors.ts';
import type { Log, ProcessLog } from '../../lib/logging/log.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import type { Family, Ip } from '../../lib/net/ip.ts';
import type { Link } from '../../lib/net/link.ts';
import type { System } from '../../linux/system.ts';
import type { StartOptions } from '../control/local-api.ts';
import { dataFiles, lockDirectory } from '../membership/data-directory.ts';
import { requireNetworkAdmin } from '../membership/host-resources.ts';
import { type NetworkResources, openNetworkResources } from '../network/resources.ts';
import { nodeIdOfName } from './annotations.ts';
import { readRequiredFile } from './api/access.ts';
import { ApiClient } from './api/client.ts';
import { readKubeconfig } from './api/kubeconfig.ts';
import { readServiceAccount } from './api/service-account.ts';
import { type BackendSearch, findDefaultBackend } from './default-backend.ts';
import { proxyVariable } from './ignored-settings.ts';
import { backendTypeOf, type DefaultBackend, namesBackend, parseNetConf } from './net-conf.ts';
import { NodeCache, reusableLeases } from './node-cache.ts';
import { NodeCni, requireNoRaftCni } from './node-cni.ts';
import { findNodeName } from './node-name.ts';
import { withoutReadOnlySysctls } from './node-sysctls.ts';
import { findFlannelDevices, type KeyPair, loadKeyPair } from './takeover.ts';
import { requireNarrowNetwork, resolveServer } from './wide-network.ts';

export interface NodeResources extends NetworkResources {
  readonly settings: KubeSettings;
  readonly runDir: string;
  readonly log: ProcessLog;
  readonly nodeId: NodeId;
  readonly config: NetworkConfig;
  readonly client: ApiClient;
  /** The API server's addresses as of the start. */
  readonly serverIps: readonly Ip[];
  readonly cache: NodeCache;
  /** The node's WireGuard keys; null without encryption. */
  readonly keyPair: KeyPair | null;
  readonly flannelDevices: ReadonlyMap<Family, Link>;
  readonly nodeCni: NodeCni;
  /** The podCIDRs of the previous agent, by its CNI configuration and its cache. Either may be gone. */
  readonly previousSubnets: readonly Cidr[];
}

/** Reads the node's settings and opens its resources. Adds all that has to be closed to `cleanup`. Throws TsflannelError. */
export async function openNodeResources(
  system: System,
  { runDir, flags, log, timeoutMs }: StartOptions,
  settings: KubeSettings,
  cleanup: Cleanup,
): Promise<NodeResources> {
  const { apiUrl, kubeconfigFile, cniDir, annotationPrefix } = settings;
  const netConf = await readNetConf(settings.netConfigPath, log);
  const client = await ApiClient.open(() =>
    kubeconfigFile === null ? readServiceAccount(system, apiUrl) : readKubeconfig(kubeconfigFile, apiUrl),
  );
  warnOfProxy(system, client.server, log);
  await requireNetworkAdmin(system);
  requireNoRaftCni(system.root, cniDir);
  cleanup.add(await lockDirectory(nodeDirectory(runDir)));

  const file = nodeRecordFile(runDir);
  const record = await file.read();
  const name = await findNodeName(system.environment, client, record?.name ?? null, log);
  const nodeId = nodeIdOfName(name);
  const config = await withBackend(netConf, {
    client,
    annotationPrefix,
    log,
    last: record?.leases ? defaultBackendOf(record.leases.config) : null,
    // flannel's DaemonSet may have no readiness probe, and then only an exit stops its rollout.
    timeoutMs: settings.keepsFlannelCni ? timeoutMs : null,
  });
  const leases = reusableLeases(record, name, config, settings);
  const cache = new NodeCache(file, { ...record, formatVersion: 1, name, nodeId, cniDir, leases });

  const resolved = orThrow(resolveAgentOptions({ flags, stored: defaultsOf(config), hostName: name }));
  // A Node's name may be longer than `--name` allows, and these agents listen on no port.
  const options = { ...resolved.options, name, port: 0 };
  const isMasqueradeOff = Boolean(flags['ip-masq']?.at(-1)) && !options.ipMasq;
  const nodeCni = new NodeCni(system.root, runDir, settings, {
    adoptsFlannel: options.adoptFlannel,
    isMasqueradeOff,
  });
  if (leases === null) nodeCni.requireNoOtherNetwork();
  // Only `doctor` and `down` read the options. Each start takes its options from the DaemonSet.
  await writeAgentOptions(dataFiles(nodeDirectory(runDir)).options, resolved.raw);

  const hints = {
    joins: null,
    peers: [],
    families: networkFamilies(config),
    last: { iface: null, addresses: [] },
  };
  const hasFlannelChains = record?.hasFlannelChains === true;
  // Keep flannel's nftables tables if --ip-masq is not given. The option may have been dropped only after the takeover,
  // and older pods may then depend on the tables' masquerading.
  const isMasqueradeUnset = !options.ipMasq && !isMasqueradeOff;
  const keepsFlannelLeftovers = settings.keepsFlannelRules && hasFlannelChains && isMasqueradeUnset;
  const restricted = await withoutReadOnlySysctls(system);
  const network = await openNetworkResources(
    restricted,
    { ...hints, options, config, runDir, log, hasFlannelChains, keepsFlannelLeftovers },
    cleanup,
  );
  if (leases !== null) network.watcher.setPublicIps(leases.publicIps);
  // Fail the first start if nft or iptables does not work. Otherwise the pod would become ready, and the rollout
  // would go on to all nodes.
  if (leases === null) await network.firewall.check();
  const serverIps = await resolveServer(client.server);
  // Check only at the first installation: on a node that an agent already serves, refusing to start would fix nothing.
  if (!nodeCni.hasOwnFile) await requireNarrowNetwork({ ...network, serverIps, config, settings });
  const flannelDevices = await findFlannelDevices(network, config);
  const keyPair = config.Encryption === undefined ? null : await loadKeyPair(system);
  return {
    ...network,
    system,
    settings,
    runDir,
    log,
    nodeId,
    config,
    client,
    serverIps,
    cache,
    keyPair,
    flannelDevices,
    nodeCni,
    previousSubnets: [
      ...nodeCni.readSubnets(),
      ...(record?.leases ? subnetsOf(record.leases.own.lease) : []),
    ],
  };
}

/** The defaults under which kube-flannel's arguments keep their meaning. The kubelet probes the node's address. */
function defaultsOf({ EnableIPv6 }: NetworkConfig): RawAgentOptions {
  return { 'adopt-flannel': ['true'], 'healthz-ip': [EnableIPv6 ? '::' : '0.0.0.0'] };
}

/** Warns that a proxy variable is ignored. Its value is left out, because it may have a password. */
function warnOfProxy({ environment }: System, server: string, log: Log): void {
  const variable = proxyVariable(environment, server);
  if (variable === null) return;
  log.warn('input-ignored', `${variable} is ignored: the agent connects to ${server} without a proxy.`, {
    fix: 'If this node reaches that address, add it to NO_PROXY. Otherwise name another with --kube-api-url.',
  });
}

interface NetConf {
  readonly text: string;
  readonly config: NetworkConfig;
}

async function readNetConf(path: string, log: Log): Promise<NetConf> {
  const fix = 'Mount the ConfigMap with net-conf.json there, or name the file with --net-config-path.';
  const text = await readRequiredFile(path, fix);
  const result = parseNetConf(text);
  if (!result.ok) throw new TsflannelError({ ...result.refusal, text: `${path}: ${result.refusal.text}` });
  for (const warning of result.warnings) log.warn('input-ignored', `${path}: ${warning.text}`);
  return { text, config: result.config };
}

/** The configuration, with the Nodes' backend if it leaves that open. Encrypted Nodes announce wireguard with either. */
async function withBackend({ text, config }: NetConf, search: BackendSearch): Promise<NetworkConfig> {
  if (namesBackend(text) || config.Encryption !== undefined) return config;
  return orThrow(parseNetConf(text, await findDefaultBackend(search))).config;
}

function defaultBackendOf(config: NetworkConfig): DefaultBackend {
  return backendTypeOf(config) === 'vxlan' ? 'vxlan' : 'host-gw';
}
