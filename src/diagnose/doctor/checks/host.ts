/** Checks of the host itself: its disk, leftovers of earlier memberships, its subnet and its Docker engine. Pure. */

import { join } from 'node:path';
import type { Problem } from '../../../api/status.ts';
import { type NodeId, subnetsOf } from '../../../cluster/state/lease.ts';
import { NFT_TABLE } from '../../../dataplane/firewall/rules/ingress-filter.ts';
import { networkConflicts } from '../../../dataplane/kernel/network-conflicts.ts';
import { type Cidr, cidrCovers, cidrsOverlap, hostCidr } from '../../../lib/net/cidr.ts';
import { aliasOf, isOurRoute, wasMadeByUs } from '../../../linux/ownership.ts';
import { isOnLease } from '../../../runtime/problems.ts';
import { gatewayCidr, SUBNET_FILE_COPY } from '../../../runtime/subnet-file.ts';
import { foreignSubnetFile } from '../../../runtime/subnet-file-owner.ts';
import type { HostRecord } from '../host-record.ts';
import { isUnknown } from '../host-record.ts';
import { failed, NO_CLUSTER, NO_ENGINE, NO_SUBNET, type Verdict, warning } from './verdict.ts';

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
export function skipWithoutEngine({ engine, snapshot }: HostRecord): Verdict {
  if (snapshot?.own == null) return NO_SUBNET;
  return !isUnknown(engine) && engine.value === null ? NO_ENGINE : [];
}

export function evaluateDisk({ disk, dataDir, membership }: HostRecord): Verdict {
  if (membership.state === 'none') return NO_CLUSTER;
  if (isUnknown(disk)) return { skipped: disk.unknown };
  const { mode, uid, readOnly, freeBytes } = disk.value;
  const problems: Problem[] = [];
  if (readOnly)
    problems.push(
      failed(
        'disk-read-only',
        `The file system of ${dataDir} is read-only, so this host can neither vote nor store anything.`,
        'Find the reason in the kernel log ("dmesg"), and mount it for writing again.',
      ),
    );
  if (freeBytes < FREE_BYTES_WANTED)
    problems.push(
      (freeBytes < FREE_BYTES_MIN ? failed : warning)(
        'disk-full',
        `Only ${Math.round(freeBytes / (1 << 20))} MiB are free on the file system of ${dataDir}.`,
        'Free some space there; when it is used up the agent stops voting and exits.',
      ),
    );
  if ((mode & GROUP_AND_OTHERS) !== 0 || uid !== 0)
    problems.push(
      failed(
        'data-dir-open',
        `Other users than root have access to ${dataDir}, which holds the keys of this host (mode ${mode.toString(8)}, owner ${uid}).`,
        `Run "chown root ${dataDir}" and "chmod 0700 ${dataDir}".`,
      ),
    );
  return problems;
}

export function evaluateLeftovers(record: HostRecord): Verdict {
  const { membership, agent } = record;
  switch (membership.state) {
    case 'unreadable': {
      const fix = 'Restore the file from a backup, or run "tsflannel down --purge" and join again.';
      return [failed('membership-unreadable', membership.reason, fix)];
    }
    case 'unfinished':
      if (agent.state === 'running') return [];
      return [
        warning(
          'membership-unfinished',
          `"tsflannel ${membership.command}" was started on this host and did not finish.`,
          'Run the same command again to continue, or "tsflannel down --purge" to give up.',
        ),
      ];
    case 'none': {
      const left = [...ourRoutes(record), ...ourDevices(record, null), ...ourRules(record)];
      if (left.length === 0) return [];
      return [
        warning(
          'left-behind',
          `This host is in no cluster, but still has ${left.join(', ')} of an earlier membership.`,
          membership.nodeId === null
            ? 'Run "tsflannel down" to remove the rules, "ip route flush proto 139" for routes and "ip link delete" for devices: the node id that they belong to is lost.'
            : 'Run "tsflannel down" to remove them.',
        ),
      ];
    }
    case 'member': {
      const left = ourDevices(record, membership.nodeId);
      if (left.length === 0) return [];
      return [
        warning(
          'left-behind',
          `This host still has ${left.join(', ')} of an earlier membership.`,
          'Make sure that no agent with another data directory runs here, and remove it with "ip link delete".',
        ),
      ];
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
    chains.some((name) => name.startsWith('TSFLANNEL-')) || nftables.some(({ table }) => table === NFT_TABLE);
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
    ...twice.map(({ nodeId }) =>
      failed(
        'subnet-twice',
        `This host and node ${nodeId.slice(0, 8)} both hold the subnet ${own.join(' and ')}.`,
        'Stop one of the two agents, and see "tsflannel leases" on a voter.',
      ),
    ),
    ...subnetFileProblems(record, own),
    ...conflictProblems(record),
  ];
}

function subnetFileProblems(
  { subnetFile, membership, dataDir }: HostRecord,
  own: readonly Cidr[],
): readonly Problem[] {
  if (membership.state !== 'member') return [];
  const { path, exists, variables, isForeign } = subnetFile;
  if (isForeign) return [foreignSubnetFile(path, join(dataDir, SUBNET_FILE_COPY))];
  const fix = 'Run "tsflannel doctor --fix" to write the file again.';
  if (!exists)
    return [
      failed('subnet-file-missing', `${path}, from which Docker gets its subnet, does not exist.`, fix),
    ];
  const written = ['FLANNEL_SUBNET', 'FLANNEL_IPV6_SUBNET'].flatMap((name) => variables[name] ?? []);
  const wanted = own.map(gatewayCidr);
  if (written.length === wanted.length && wanted.every((gateway) => written.includes(gateway))) return [];
  return [
    failed(
      'subnet-file-other',
      `${path} names ${written.join(' and ') || 'no subnet'}, but this host holds ${own.join(' and ')}.`,
      fix,
    ),
  ];
}

/**
 * Finds addresses and routes of this host that conflict with the container network, as `init` and `join` do. Skips
 * those of this host's containers, and foreign routes that replace ours, which `evaluateRoutes` reports.
 */
function conflictProblems(record: HostRecord): readonly Problem[] {
  const { kernel, snapshot, engine } = record;
  if (snapshot === null || isUnknown(kernel)) return [];
  const { Network: four, IPv6Network: six } = snapshot.config;
  const peers = new Set<string>(snapshot.peers.flatMap(subnetsOf));
  const ofEngine = new Set(
    (isUnknown(engine) ? [] : (engine.value?.networks ?? [])).flatMap(({ device }) => device ?? []),
  );
  const own = snapshot.own === null ? [] : subnetsOf(snapshot.own);
  const isForeign = (iface: string | null, used: Cidr): boolean =>
    !ofEngine.has(iface ?? '') && !own.some((subnet) => cidrCovers(subnet, used));
  const addresses = kernel.value.state.addresses.filter(({ iface, ip }) => isForeign(iface, hostCidr(ip)));
  const state = { ...kernel.value.state, addresses };
  const foreign = kernel.value.foreign.filter(({ iface, dst }) => isForeign(iface, dst) && !peers.has(dst));
  return [four, six].flatMap((network) => {
    if (network === undefined) return [];
    const { conflict, warnings } = networkConflicts(network, state, foreign);
    if (conflict === null) return warnings;
    const fix = 'Remove what uses it, or change the network of the cluster with "tsflannel config set".';
    return [failed(conflict.code, conflict.text, fix), ...warnings];
  });
}

/**
 * Warns if no Docker network has this host's subnet and no containers run, because the next ones would start outside
 * the subnet. If containers do run, `status` already reports those outside the subnet.
 */
export function evaluateEngine({ engine, snapshot }: HostRecord): Verdict {
  if (isUnknown(engine)) return [];
  if (engine.value === null) return NO_ENGINE;
  if (snapshot?.own == null) return NO_SUBNET;
  const leases = subnetsOf(snapshot.own);
  const { networks } = engine.value;
  const isOn = networks.some((network) => isOnLease(network, leases));
  const runs = networks.some(({ driver, containers }) => driver === 'bridge' && containers.length > 0);
  if (isOn || runs) return [];
  return [
    warning(
      'docker-not-on-lease',
      `No Docker network has this host's subnet ${leases.join(' and ')}, so other hosts cannot reach the containers that are started next.`,
      'Start Docker with the options of "tsflannel docker-opts", or create a network with "tsflannel docker-opts --apply".',
    ),
  ];
}
