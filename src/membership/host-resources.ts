/**
 * The resources that every start of an agent opens before it speaks to anybody: the directory lock, the options, the
 * kernel, the interface, the firewall, and this host's earlier subnets. An agent takes them over; a start that is refused
 * closes them and leaves the host as it was.
 */

import { readdir } from 'node:fs/promises';
import { hostname } from 'node:os';
import { CLUSTER_FILE, EPOCH_FILE } from '../cluster/cluster-file.ts';
import { IDENTITY_FILE } from '../cluster/identity.ts';
import {
  type AgentOptions,
  readAgentOptions,
  resolveAgentOptions,
  writeAgentOptions,
} from '../config/agent-options.ts';
import { type BackendConfig, type NetworkConfig, subnetRange } from '../config/network-config.ts';
import type { StartOptions } from '../control/local-api.ts';
import { hasVxlan } from '../dataplane/backend.ts';
import { vtepMac, vxlanDeviceName } from '../dataplane/vxlan.ts';
import { EXIT, type Refusal, refuse, TsflannelError } from '../errors.ts';
import { exec } from '../firewall/exec.ts';
import type { Firewall } from '../firewall/firewall.ts';
import { HostFirewall } from '../firewall/host-firewall.ts';
import { NftSession } from '../firewall/nft-session.ts';
import { RulesetWatch } from '../firewall/ruleset-watch.ts';
import { bridgedFamilies } from '../host/bridged-families.ts';
import { InterfaceWatcher } from '../host/interface-watcher.ts';
import { flannelNetwork } from '../kernel/flannel.ts';
import type { ActualState } from '../kernel/kernel.ts';
import { networkConflicts } from '../kernel/network-conflicts.ts';
import { isAdoptable } from '../kernel/ownership.ts';
import { FAMILIES, type Family, type Ip } from '../net/ip.ts';
import type { Link } from '../net/link.ts';
import type { Mac } from '../net/mac.ts';
import { NetlinkKernel } from '../netlink/kernel.ts';
import { NftablesCounters } from '../netlink/nftables-counters.ts';
import { requireWireguard } from '../operations/encryption.ts';
import { readLastInterface, saveInterface } from '../path/last-interface.ts';
import type { Lease, NodeId } from '../state/lease.ts';
import { readLeaseCache } from '../state/lease-cache.ts';
import { dataFiles, foundFile } from './data-directory.ts';
import { flannelDevices, requireNoFlanneld, requireOwnSubnet } from './flannel-takeover.ts';
import { type DirectoryLock, lockDirectory } from './lock.ts';
import { type PreviousSubnets, readPreviousSubnets } from './previous-subnets.ts';
import { requireNetworkAdmin } from './privileges.ts';
import type { TakenDevices } from './self-description.ts';

export interface HostResources {
  readonly start: StartOptions;
  readonly options: AgentOptions;
  readonly kernel: NetlinkKernel;
  readonly watcher: InterfaceWatcher;
  readonly firewall: Firewall;
  readonly previous: PreviousSubnets;
  readonly lock: DirectoryLock;
  /** Aborted, with the TsflannelError as its reason, when no agent may run from this directory any more. */
  readonly disqualified: AbortSignal;
  disqualify(error: TsflannelError): void;
  /** Stores the options of this start, so that later starts without options use them. */
  saveOptions(): Promise<void>;
  /**
   * Throws TsflannelError (exit 7) if something on this host is in the way of the network or its device. `leases` are
   * those of all hosts that are known. Resolves to the devices that are taken over from flannel.
   */
  checkConflicts(config: NetworkConfig, nodeId: NodeId, leases: readonly Lease[]): Promise<TakenDevices>;
  close(): Promise<void>;
}

export interface InterfaceHints {
  /** The address given to `join`; null for other commands. */
  readonly joins: Ip | null;
  /** The addresses of `init --peers`. */
  readonly peers: readonly Ip[];
  /** The address families of the network, or both while it is not known. */
  readonly families: readonly Family[];
}

export async function openHostResources(start: StartOptions, wish: InterfaceHints): Promise<HostResources> {
  await requireNetworkAdmin();
  await requireOwnDirectory(start.dataDir);
  const lock = await lockDirectory(start.dataDir);
  try {
    const kernel = NetlinkKernel.open();
    try {
      return await equip(start, wish, lock, kernel);
    } catch (error) {
      kernel.close();
      throw error;
    }
  } catch (error) {
    await lock.release();
    throw error;
  }
}

/** Throws TsflannelError (exit 7) if a directory that is new to us has a database or a key, which ours would replace. */
async function requireOwnDirectory(dataDir: string): Promise<void> {
  const names = await readdir(dataDir).catch((): string[] => []); // the lock creates the directory, or reports it
  const found = names.find((name) => EPOCH_FILE.test(name));
  if (found === undefined || names.includes(IDENTITY_FILE) || names.includes(CLUSTER_FILE)) return;
  throw new TsflannelError(
    refuse(
      'foreign-data-directory',
      EXIT.conflict,
      `The data directory ${dataDir} has "${found}", which may be another program's and would be overwritten.`,
      'Give another --data-dir, or move that away.',
    ),
  );
}

async function equip(
  start: StartOptions,
  wish: InterfaceHints,
  lock: DirectoryLock,
  kernel: NetlinkKernel,
): Promise<HostResources> {
  const { log, dataDir } = start;
  const files = dataFiles(dataDir);
  const path = files.options;
  const stored = await readAgentOptions(path);
  const resolved = resolveAgentOptions({ flags: start.given, stored, hostName: hostname() });
  if (!resolved.ok) throw new TsflannelError(resolved.refusal);
  const { options, raw } = resolved;
  const own = (await readLeaseCache(files.leaseCache))?.snapshot.own ?? null;
  const known = await readLastInterface(dataDir, options, own);
  // An interface that is named now is used even if there is none of that name yet: it may come later.
  const last = start.given.iface === undefined ? known : { ...known, iface: null };
  const watcher = await InterfaceWatcher.start({ kernel, agent: options, ...wish, last, log });
  const { addresses } = await kernel.read();
  const previous = await readPreviousSubnets(own, options.subnetFile, addresses);
  const disqualification = new AbortController();
  const rulesetWatch = RulesetWatch.open();
  const counters = NftablesCounters.open();
  const nft = new NftSession(exec);
  return {
    start,
    options,
    kernel,
    watcher,
    firewall: new HostFirewall({
      foundFile: foundFile(start.runDir),
      watch: rulesetWatch,
      counters,
      exec: nft.exec,
      bridged: () => bridgedFamilies(kernel),
      adoptsFlannel: options.adoptFlannel,
    }),
    previous,
    lock,
    disqualified: disqualification.signal,
    disqualify: (error) => disqualification.abort(error),
    saveOptions: async () => {
      await writeAgentOptions(path, raw);
      if (watcher.selection !== null) await saveInterface(dataDir, options, watcher.selection.host.iface);
    },
    checkConflicts: async (config, nodeId, leases) => {
      if (options.adoptFlannel) {
        const { publicIp = null, publicIpv6 = null } = watcher.selection ?? {};
        requireOwnSubnet(leases, { nodeId, publicIp, publicIpv6, subnets: previous.of(config) });
      }
      await requireWireguard(kernel, config);
      const actual = await kernel.read();
      const devices = options.adoptFlannel ? flannelDevices(config, actual.links) : new Map<Family, Link>();
      const names = [...devices.values()].map(({ name }) => name);
      const flannel = options.adoptFlannel ? flannelNetwork(config, names) : undefined;
      const taken = new Map<Family, Mac>();
      for (const family of FAMILIES) {
        const range = subnetRange(config, family);
        if (range === null) continue;
        const foreign = await kernel.foreignRoutes(range.network);
        const { conflict, warnings } = networkConflicts(range.network, actual, foreign, flannel);
        const device = devices.get(family);
        if (device?.mac != null) taken.set(family, device.mac);
        const refusal =
          conflict ?? (device === undefined ? deviceConflict(config.Backend, nodeId, family, actual) : null);
        if (refusal !== null) throw new TsflannelError(refusal);
        for (const { code, text, fix } of warnings) log.warn(code, text, { fix });
      }
      // flanneld is checked last, so that a dry run finds all other conflicts while flanneld still runs.
      if (options.adoptFlannel) await requireNoFlanneld();
      return taken;
    },
    close: async () => {
      rulesetWatch.close();
      counters.close();
      nft.close();
      watcher[Symbol.dispose]();
      kernel.close();
      await lock.release();
    },
  };
}

/** Refuses if a device of another program, such as flanneld, has the name that ours needs. */
function deviceConflict(
  backend: BackendConfig,
  nodeId: NodeId,
  family: Family,
  { links }: ActualState,
): Refusal | null {
  if (!hasVxlan(backend)) return null;
  const name = vxlanDeviceName(backend.VNI, family);
  const holder = links.find((link) => link.name === name);
  if (holder === undefined || isAdoptable(holder, vtepMac(nodeId, family))) return null;
  return refuse(
    'device-in-use',
    EXIT.conflict,
    `Interface ${name} is there already and is not ours.`,
    `If flannel made it, stop flanneld and add --adopt-flannel; else run "ip link delete ${name}", or give the network another "VNI".`,
  );
}
