/** Checks of the host itself: its disk, leftovers of earlier memberships, its subnet and its Docker engine. Pure. */

import { isOnLease } from '../../docker/problems.ts';
import { gatewayCidr } from '../../docker/subnet-file.ts';
import { NFT_TABLE } from '../../firewall/guard.ts';
import { networkConflicts } from '../../kernel/network-conflicts.ts';
import { isOurRoute, wasMadeByUs } from '../../kernel/ownership.ts';
import { type Cidr, cidrCovers, cidrsOverlap, hostCidr } from '../../net/cidr.ts';
import type { Problem } from '../../observe/status.ts';
import { subnetsOf } from '../../state/lease.ts';
import { failed, type Skipped, unknown, warning } from '../check.ts';
import type { HostRecord } from '../host-record.ts';

/** Permission bits of everybody but the owner. */
const OTHERS = 0o077;
/** The least free disk space. With less, the next snapshot of a large cluster does not fit beside the last one. */
const FREE_BYTES_MIN: number = 64 << 20;
const FREE_BYTES_WANTED: number = 256 << 20;

export function judgeDisk({ disk, dataDir, membership }: HostRecord): readonly Problem[] | Skipped {
  if (membership.state === 'none') return { skipped: 'this host is in no cluster' };
  if (unknown(disk)) return { skipped: disk.unknown };
  const { mode, uid, readOnly, freeBytes } = disk.value;
  const isOpen = (mode & OTHERS) !== 0 || uid !== 0;
  const free = `${Math.round(freeBytes / (1 << 20))} MiB`;
  const isFull = freeBytes < FREE_BYTES_MIN;
  return [
    ...(readOnly
      ? [
          failed(
            'disk-read-only',
            `The file system of ${dataDir} is read-only, so this host can neither vote nor store anything.`,
            'Find the reason in the kernel log ("dmesg"), and mount it for writing again.',
          ),
        ]
      : []),
    ...(isFull || freeBytes < FREE_BYTES_WANTED
      ? [
          (isFull ? failed : warning)(
            'disk-full',
            `Only ${free} are free on the file system of ${dataDir}.`,
            'Free some space there; when it is used up the agent stops voting and exits.',
          ),
        ]
      : []),
    ...(isOpen
      ? [
          failed(
            'data-dir-open',
            `Other users than root have access to ${dataDir}, which holds the keys of this host (mode ${mode.toString(8)}, owner ${uid}).`,
            `Run "chown root ${dataDir}" and "chmod 0700 ${dataDir}".`,
          ),
        ]
      : []),
  ];
}

export function judgeLeftovers(record: HostRecord): readonly Problem[] {
  const { membership, agent } = record;
  switch (membership.state) {
    case 'unreadable':
      return [
        failed(
          'membership-unreadable',
          membership.reason,
          'Restore the file from a backup, or run "tsflannel down --purge" and join again.',
        ),
      ];
    case 'unfinished':
      return agent.state === 'running'
        ? []
        : [
            warning(
              'membership-unfinished',
              `"tsflannel ${membership.command}" was started on this host and did not finish.`,
              'Run the same command again to continue, or "tsflannel down --purge" to give up.',
            ),
          ];
    case 'none': {
      const left = leftovers(record, () => true);
      return left.length === 0
        ? []
        : [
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
      const { nodeId } = membership;
      const left = leftovers(record, (alias) => alias !== `tsflannel:${nodeId}`, false);
      return left.length === 0
        ? []
        : [
            warning(
              'left-behind',
              `This host still has ${left.join(', ')} of an earlier membership.`,
              'Make sure that no agent with another data directory runs here, and remove it with "ip link delete".',
            ),
          ];
    }
  }
}

/**
 * What is left of an earlier membership, in words: devices with such an alias, and with `isAll` also routes and rules.
 */
function leftovers(
  { kernel, firewall }: HostRecord,
  isLeft: (alias: string | null) => boolean,
  isAll = true,
): readonly string[] {
  const found: string[] = [];
  if (!unknown(kernel)) {
    const { routes, links } = kernel.value.state;
    const ours = routes.filter(isOurRoute).length;
    if (isAll && ours > 0) found.push(`${ours} ${ours === 1 ? 'route' : 'routes'}`);
    found.push(
      ...links.filter((link) => wasMadeByUs(link) && isLeft(link.alias)).map(({ name }) => `device ${name}`),
    );
  }
  if (isAll && !unknown(firewall)) {
    const { nftables, iptables } = firewall.value;
    const hasChain = iptables.some(({ filter, raw }) =>
      [...Object.keys(filter), ...Object.keys(raw)].some((name) => name.startsWith('TSFLANNEL-')),
    );
    if (hasChain || nftables.some(({ table }) => table === NFT_TABLE)) found.push('firewall rules');
  }
  return found;
}

export function judgeSubnet(record: HostRecord): readonly Problem[] | Skipped {
  const { snapshot } = record;
  if (snapshot === null || snapshot.own === null) return { skipped: 'this host has no subnet yet' };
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
  { subnetFile, membership }: HostRecord,
  own: readonly Cidr[],
): readonly Problem[] {
  if (membership.state !== 'member') return [];
  const { path, exists, variables } = subnetFile;
  const fix = 'Run "tsflannel doctor --fix" to write the file again.';
  if (!exists)
    return [
      failed('subnet-file-missing', `${path}, from which Docker gets its subnet, does not exist.`, fix),
    ];
  const written = ['FLANNEL_SUBNET', 'FLANNEL_IPV6_SUBNET'].flatMap((name) => variables[name] ?? []);
  const wanted = own.map(gatewayCidr);
  return written.length === wanted.length && wanted.every((gateway) => written.includes(gateway))
    ? []
    : [
        failed(
          'subnet-file-other',
          `${path} names ${written.join(' and ') || 'no subnet'}, but this host holds ${own.join(' and ')}.`,
          fix,
        ),
      ];
}

/**
 * Conflicts that `init` and `join` would find as well, except for addresses of this host's containers and for foreign
 * routes in place of ours, which the check of routes reports.
 */
function conflictProblems(record: HostRecord): readonly Problem[] {
  const { kernel, snapshot, engine } = record;
  if (snapshot === null || unknown(kernel)) return [];
  const { Network: four, IPv6Network: six } = snapshot.config;
  const peers = new Set<string>(snapshot.peers.flatMap(subnetsOf));
  const ofEngine = new Set(
    (unknown(engine) ? [] : (engine.value?.networks ?? [])).flatMap(({ device }) => device ?? []),
  );
  const own = snapshot.own === null ? [] : subnetsOf(snapshot.own);
  const isOthers = (iface: string | null, used: Cidr): boolean =>
    !ofEngine.has(iface ?? '') && !own.some((subnet) => cidrCovers(subnet, used));
  const addresses = kernel.value.state.addresses.filter(({ iface, ip }) => isOthers(iface, hostCidr(ip)));
  const state = { ...kernel.value.state, addresses };
  const foreign = kernel.value.foreign.filter(({ iface, dst }) => isOthers(iface, dst) && !peers.has(dst));
  return [four, six].flatMap((network) => {
    if (network === undefined) return [];
    const { conflict, warnings } = networkConflicts(network, state, foreign);
    const found =
      conflict === null
        ? []
        : [
            failed(
              conflict.code,
              conflict.text,
              'Remove what uses it, or change the network of the cluster with "tsflannel config set".',
            ),
          ];
    return [...found, ...warnings];
  });
}

/**
 * Warns if no Docker network has this host's subnet. If containers run, `status` reports those outside it; an engine
 * without containers would start its next ones elsewhere.
 */
export function judgeEngine({ engine, snapshot }: HostRecord): readonly Problem[] | Skipped {
  if (unknown(engine)) return [];
  if (engine.value === null) return { skipped: 'no Docker engine runs on this host' };
  if (snapshot === null || snapshot.own === null) return { skipped: 'this host has no subnet yet' };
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
