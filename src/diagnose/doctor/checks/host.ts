/** Checks of the host itself: its disk, leftovers of earlier memberships and its subnet. Pure. */

import { join } from 'node:path';
import { problem, problemFromError } from '../../../api/problems/catalogue.ts';
import { isKubernetes, MOVE_RANGE } from '../../../api/problems/runtime-terms.ts';
import type { Problem } from '../../../api/status.ts';
import { ownSubnets, subnetsOf } from '../../../cluster/state/leases/lease.ts';
import type { NodeId } from '../../../cluster/state/members/node-id.ts';
import { NFT_TABLE } from '../../../dataplane/firewall/rules/main/ingress-filter.ts';
import { ROUTING_TABLE } from '../../../dataplane/firewall/rules/routing-table.ts';
import { networkConflicts } from '../../../dataplane/kernel/network-conflicts.ts';
import { type Cidr, cidrCovers, cidrsOverlap, hostCidr } from '../../../lib/net/cidr.ts';
import { aliasOf, isOurRoute, wasMadeByUs } from '../../../linux/ownership.ts';
import { CNI_BRIDGE } from '../../../runtime/names.ts';
import { brokenBridgeProblem, findBrokenBridges } from '../../../runtime/networks/broken-bridges.ts';
import { containerNetwork } from '../../../runtime/networks/problems.ts';
import { gatewayCidr, SUBNET_FILE_COPY } from '../../../runtime/startup/subnet-file.ts';
import { foreignSubnetFile } from '../../../runtime/startup/subnet-file-owner.ts';
import type { HostRecord } from '../host-record.ts';
import { isInCluster, isUnknown, missesAgent } from '../host-record.ts';
import { termsOf } from '../terms.ts';
import { isOnOtherSocket } from './docker.ts';
import { NO_CLUSTER, NO_ENGINE, NO_SUBNET, type Verdict } from './verdict.ts';

/** Permission bits of everybody but the owner. */
const GROUP_AND_OTHERS = 0o077;
/** The least free disk space. With less, the next snapshot of a large cluster does not fit beside the last one. */
const FREE_BYTES_MIN = 64 << 20;
const FREE_BYTES_WANTED = 256 << 20;

/** Skips a check if the host's settings could not be read. They come from files, so the check needs no agent. */
export function skipWithoutSettings({ hostSettings }: HostRecord): Verdict {
  return isUnknown(hostSettings) ? { skipped: hostSettings.unknown } : [];
}

/** Skips a check of Docker if this host has no subnet or no Docker engine runs. */
export function skipWithoutEngine(record: HostRecord): Verdict {
  const { engine, snapshot } = record;
  if (isOnOtherSocket(record)) return { skipped: 'Docker listens on another socket' };
  if (snapshot?.own == null) return NO_SUBNET;
  return !isUnknown(engine) && engine.value === null ? NO_ENGINE : [];
}

export function evaluateDisk({ disk, dataDir, membership }: HostRecord): Verdict {
  if (membership.state === 'none') return NO_CLUSTER;
  if (isUnknown(disk)) return { skipped: disk.unknown };
  const { mode, uid, readOnly, freeBytes } = disk.value;
  const problems: Problem[] = [];
  if (readOnly) problems.push(problem('disk-read-only', { dataDir }));
  if (freeBytes < FREE_BYTES_WANTED)
    problems.push(
      problem('disk-full', {
        dataDir,
        freeMiB: Math.round(freeBytes / (1 << 20)),
        isCritical: freeBytes < FREE_BYTES_MIN,
      }),
    );
  if ((mode & GROUP_AND_OTHERS) !== 0 || uid !== 0)
    problems.push(problem('data-dir-open', { dataDir, mode, uid }));
  return problems;
}

export function evaluateLeftovers(record: HostRecord): Verdict {
  const { membership, agent, dataDir, snapshot } = record;
  if (missesAgent(record)) return [problem('agent-directory-differs', { dataDir })];

  switch (membership.state) {
    case 'unreadable':
      return [problem('membership-unreadable', { reason: membership.reason })];
    case 'unfinished':
      if (agent.state === 'running') return [];
      return [problem('membership-unfinished', { command: membership.command })];
    case 'none': {
      if (agent.state === 'running') return [];
      const left = [...ourRoutes(record), ...ourDevices(record, null), ...ourRules(record)];
      if (left.length === 0) return [];
      return [
        problem('left-behind', { items: left, isMember: false, hasNodeId: membership.nodeId !== null }),
      ];
    }
    case 'kubernetes':
    case 'member': {
      // Another agent on this host holds the lock for programming the kernel, so the other devices are not leftovers.
      const isPassive = agent.state !== 'running' || snapshot?.config.Backend.Type === 'alloc';
      if (isPassive && record.isKernelLocked) return [];
      const left = ourDevices(record, membership.nodeId);
      if (left.length === 0) return [];
      return [problem('left-behind', { items: left, isMember: true, hasNodeId: true })];
    }
  }
}

/** A phrase `device NAME` for each network device that tsflannel made, except those of the node id `except`. */
function ourDevices({ kernel }: HostRecord, except: NodeId | null): readonly string[] {
  const links = isUnknown(kernel) ? [] : kernel.value.state.links;
  return links
    .filter((link) => wasMadeByUs(link) && (except === null || link.alias !== aliasOf(except)))
    .map(({ name }) => `device ${name}`);
}

function ourRoutes({ kernel }: HostRecord): readonly string[] {
  const count = isUnknown(kernel) ? 0 : kernel.value.state.routes.filter(isOurRoute).length;
  return count === 0 ? [] : [`${count} ${count === 1 ? 'route' : 'routes'}`];
}

function ourRules({ firewall }: HostRecord): readonly string[] {
  if (isUnknown(firewall)) return [];
  const { nftables, iptables } = firewall.value;
  const chains = iptables.flatMap(({ filter, raw }) => Object.keys({ ...filter, ...raw }));
  const exist =
    chains.some((name) => name.startsWith('TSFLANNEL-')) ||
    nftables.some(({ table }) => table === NFT_TABLE || table === ROUTING_TABLE);
  return exist ? ['firewall rules'] : [];
}

export function evaluateSubnet(record: HostRecord): Verdict {
  const { snapshot } = record;
  if (snapshot?.own == null) return NO_SUBNET;
  const own = subnetsOf(snapshot.own);
  const twice = snapshot.peers.filter((peer) =>
    subnetsOf(peer).some((subnet) => own.some((mine) => cidrsOverlap(mine, subnet))),
  );
  return [
    ...twice.map(({ nodeId }) => problem('subnet-twice', { nodeId, subnets: own })),
    ...subnetFileProblems(record, own),
    ...conflictProblems(record),
    ...brokenBridgeProblems(record),
  ];
}

/**
 * The problems of broken bridges while no agent runs. An agent reports them itself, and also knows whether
 * the host uses CNI.
 */
function brokenBridgeProblems({ agent, snapshot, kernel, engine }: HostRecord): readonly Problem[] {
  const ranges = containerNetwork(snapshot);
  if (agent.state === 'running' || ranges === null || isUnknown(kernel) || isUnknown(engine)) return [];
  return findBrokenBridges(kernel.value.state, engine.value?.networks ?? [], ranges, false).map(
    brokenBridgeProblem,
  );
}

function subnetFileProblems(
  { subnetFile, membership, dataDir }: HostRecord,
  own: readonly Cidr[],
): readonly Problem[] {
  if (!isInCluster(membership)) return [];
  const { path, exists, variables, isForeign } = subnetFile;
  if (isForeign) return [foreignSubnetFile(path, join(dataDir, SUBNET_FILE_COPY))];
  if (!exists) return [problem('subnet-file-missing', { path })];
  const written = ['FLANNEL_SUBNET', 'FLANNEL_IPV6_SUBNET'].flatMap((name) => variables[name] ?? []);
  const wanted = own.map(gatewayCidr);
  if (written.length === wanted.length && wanted.every((gateway) => written.includes(gateway))) return [];
  return [problem('subnet-file-other', { path, written, subnets: own })];
}

/**
 * Finds addresses and routes of this host that conflict with the container network, as `init` and `join` do. Skips
 * those of this host's containers, and foreign routes that replace ours, which `evaluateRoutes` reports.
 */
function conflictProblems(record: HostRecord): readonly Problem[] {
  const { kernel, snapshot, engine } = record;
  if (snapshot === null || isUnknown(kernel)) return [];
  if (snapshot.keepsFlannelRules && snapshot.config.Encryption === undefined) return [];
  const { Network: four, IPv6Network: six } = snapshot.config;
  const peers = new Set<string>(snapshot.peers.flatMap(subnetsOf));
  const ofEngine = new Set(
    (isUnknown(engine) ? [] : (engine.value?.networks ?? [])).flatMap(({ device }) => device ?? []),
  );
  // Skip the CNI bridge: a former podCIDR on it is reported as `bridge-on-former-subnet`.
  if (isKubernetes(termsOf(record))) ofEngine.add(CNI_BRIDGE);
  const own = ownSubnets(snapshot);
  const isForeign = (iface: string | null, used: Cidr): boolean =>
    !ofEngine.has(iface ?? '') && !own.some((subnet) => cidrCovers(subnet, used));
  const addresses = kernel.value.state.addresses.filter(({ iface, ip }) => isForeign(iface, hostCidr(ip)));
  const state = { ...kernel.value.state, addresses };
  const foreign = kernel.value.foreign.filter(({ iface, dst }) => isForeign(iface, dst) && !peers.has(dst));
  return [four, six].flatMap((network) => {
    if (network === undefined) return [];
    const { conflict, warnings } = networkConflicts(network, state, foreign);
    if (conflict === null) return warnings;
    const fix = isKubernetes(termsOf(record))
      ? MOVE_RANGE
      : 'Remove what uses it, or change the network of the cluster with "tsflannel config set".';
    return [problemFromError({ ...conflict, fix }), ...warnings];
  });
}
