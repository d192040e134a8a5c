/**
 * Problems that the reconciler cannot solve by itself, as `status` shows them. Pure. However many routes are affected,
 * each kind is one problem.
 */
import type { Problem } from '../../api/status.ts';
import { isWireguard, type Route, WIREGUARD_DEVICE } from '../../linux/desired-state.ts';
import type { Op, OpFailure } from '../../linux/kernel.ts';
import { MAIN_TABLE } from '../../linux/ownership.ts';
import type { DeviceConflict } from './delta.ts';

export function conflictProblems(conflicts: readonly DeviceConflict[]): readonly Problem[] {
  return conflicts.map(deviceConflict);
}

export function routeConflictProblems(routes: readonly Route[]): readonly Problem[] {
  const [first] = routes;
  if (first === undefined) return [];
  const { dst, metric } = first;
  return [
    {
      code: 'route-conflict',
      severity: 'error',
      text: `Another program's route to ${dst} has the metric ${metric} that ours needs, so ours cannot be added${more(routes.length)}.`,
      fix: `Remove it with "ip route delete ${dst} metric ${metric}"; the agent then adds its own at once.`,
    },
  ];
}

/** The reasons why a host cannot have its WireGuard device. */
export const WIREGUARD_OBSTACLES = ['no-module', 'port-in-use', 'name-in-use'] as const;
export type WireguardObstacle = (typeof WIREGUARD_OBSTACLES)[number];

/**
 * The problem to show when the WireGuard device cannot be set up. `hosts` names the affected hosts, as in `this host`.
 */
export function wireguardProblem(obstacle: WireguardObstacle, hosts: string, port: number): Problem {
  const words = {
    'no-module': {
      text: `The kernel of ${hosts} has no WireGuard, which an encrypted network needs.`,
      fix: 'Run "modprobe wireguard" there; if that fails, boot a kernel that has the module.',
    },
    'port-in-use': {
      text: `UDP port ${port}, which WireGuard needs, is in use on ${hosts}.`,
      fix: 'Choose a port that is free on all hosts, with "WireGuard": {"ListenPort": PORT} in the network configuration.',
    },
    'name-in-use': {
      text: `The interface ${WIREGUARD_DEVICE} exists already on ${hosts}, and was not made by tsflannel.`,
      fix: `Stop flanneld if it runs there, and run "ip link delete ${WIREGUARD_DEVICE}" if the interface stays.`,
    },
  };
  return { code: 'wireguard-unavailable', severity: 'error', ...words[obstacle] };
}

function deviceConflict({ device, holder }: DeviceConflict): Problem {
  if (isWireguard(device)) return wireguardProblem('name-in-use', 'this host', device.port);
  const what =
    holder.name === device.name
      ? `The interface ${holder.name} exists already and was not made by tsflannel`
      : `The interface ${holder.name}, which was not made by tsflannel, already uses VNI ${device.vni} on port ${device.port}`;
  return {
    code: 'device-conflict',
    severity: 'error',
    text: `${what}. It is left as it is, and hosts that need vxlan cannot be reached.`,
    fix: `If flannel made it, stop flanneld and give the agent --adopt-flannel; else run "ip link delete ${holder.name}", or set another "VNI" in the network configuration.`,
  };
}

export function failureProblems(failures: readonly OpFailure[]): readonly Problem[] {
  // Without the WireGuard device all its peers and routes fail as well, which would hide the cause.
  for (const { op, code } of failures) {
    if (op.kind === 'device-create' && isWireguard(op.device) && code === 'EOPNOTSUPP')
      return [wireguardProblem('no-module', 'this host', op.device.port)];
    if (op.kind === 'wireguard-set' && code === 'EADDRINUSE')
      return [wireguardProblem('port-in-use', 'this host', op.port)];
  }
  const groups = new Map<string, { readonly first: OpFailure; count: number }>();
  for (const failure of failures) {
    const key = `${failure.op.kind} ${failure.code}`;
    const group = groups.get(key);
    if (group === undefined) groups.set(key, { first: failure, count: 1 });
    else group.count++;
  }
  return [...groups.values()].map(({ first, count }) => ({
    code: first.code === 'EPERM' ? 'kernel-forbids' : 'kernel-refuses',
    severity: 'error',
    text: `The kernel refuses ${describeOp(first.op)}: ${first.text} (${first.code})${more(count)}.`,
    fix:
      first.code === 'EPERM'
        ? 'Run the agent as root or give it CAP_NET_ADMIN.'
        : 'Check the interface and the addresses named here. The agent keeps trying.',
  }));
}

export function unreachableProblem({ message }: Error): Problem {
  return {
    code: 'kernel-unreachable',
    severity: 'error',
    text: `The agent cannot read the routes and devices of this host from the kernel: ${message}.`,
    fix: 'The agent keeps trying. Until then nothing is repaired; connections of containers go on.',
  };
}

export function contestedProblem(entries: readonly string[]): Problem {
  return {
    code: 'contested',
    severity: 'warning',
    text: `Another program on this host keeps removing or changing ${entries[0]}${more(entries.length)}. The agent puts it back each time.`,
    fix: 'Find the program with "ip monitor" (a network manager, or another agent?) and configure it to leave this alone.',
  };
}

/** Names what an operation changes, for sentences such as "The kernel refuses the route to 10.5.2.0/24". */
export function describeOp(op: Op): string {
  switch (op.kind) {
    case 'device-create':
    case 'device-change':
      return `the device ${op.device.name}`;
    case 'device-delete':
      return `to delete the device ${op.name}`;
    case 'wireguard-set':
      return `the key and the port of ${WIREGUARD_DEVICE}`;
    case 'wireguard-peer-set':
      return `the WireGuard peer at ${op.peer.endpoint.ip}`;
    case 'wireguard-peer-delete':
      return `to delete the WireGuard peer ${op.publicKey}`;
    case 'address-add':
      return `the address ${op.address.address} on ${op.address.iface}`;
    case 'address-delete':
      return `to delete the address ${op.address.ip} from ${op.address.iface}`;
    case 'neighbour-set':
      return `the neighbour ${op.neighbour.ip} on ${op.neighbour.iface}`;
    case 'neighbour-delete':
      return `to delete the neighbour ${op.neighbour.ip} from ${op.neighbour.iface}`;
    case 'fdb-set':
      return `the FDB entry ${op.entry.mac} on ${op.entry.iface}`;
    case 'fdb-delete':
      return `to delete the FDB entry ${op.entry.mac} from ${op.entry.iface}`;
    case 'route-add':
    case 'route-replace':
      return `the route to ${op.route.dst}${routeDetails(op.route)}`;
    case 'route-delete':
      return `to delete the route to ${op.route.dst}${routeDetails(op.route)}`;
    case 'rule-add':
      return `the rule with priority ${op.rule.priority} for mark 0x${op.rule.mark.toString(16)}`;
    case 'rule-delete':
      return `to delete the rule with priority ${op.rule.priority} for mark 0x${op.rule.mark.toString(16)}`;
    case 'broadcast-delete':
      return `to delete the broadcast route to ${op.broadcast.ip} on ${op.broadcast.iface}`;
  }
}

function routeDetails({ via, iface, table }: Pick<Route, 'via' | 'iface' | 'table'>): string {
  const where = table === MAIN_TABLE ? '' : ` in table ${table}`;
  return `${via === null ? '' : ` via ${via}`}${iface === null ? '' : ` on ${iface}`}${where}`;
}

function more(count: number): string {
  return count > 1 ? ` (and ${count - 1} more like it)` : '';
}
