/**
 * Problems that the reconciler cannot solve by itself, as `status` shows them. Pure. However many routes are affected,
 * each kind is one problem.
 */
import { problem } from '../../api/problems/catalogue.ts';
import type { PortUse, WireguardObstacle } from '../../api/problems/kernel.ts';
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
  return [problem('route-conflict', { dst, metric, count: routes.length })];
}

/**
 * The problem to show when the WireGuard device cannot be set up. `hosts` names the affected hosts, as in `this host`.
 */
export function wireguardProblem(
  obstacle: WireguardObstacle,
  hosts: string,
  port: number,
  use: PortUse = {},
): Problem {
  return problem('wireguard-unavailable', { ...use, obstacle, hosts, port, device: WIREGUARD_DEVICE });
}

function deviceConflict({ device, holder }: DeviceConflict): Problem {
  if (isWireguard(device)) return wireguardProblem('name-in-use', 'this host', device.port);
  return problem('device-conflict', {
    holder: holder.name,
    device: device.name,
    vni: device.vni,
    port: device.port,
  });
}

export function failureProblems(failures: readonly OpFailure[]): readonly Problem[] {
  // Without the WireGuard device all its peers and routes fail as well, which would hide the cause.
  for (const { op, code } of failures) {
    if (op.kind === 'device-create' && isWireguard(op.device) && code === 'EOPNOTSUPP')
      return [wireguardProblem('no-module', 'this host', op.device.port)];
    if (op.kind === 'wireguard-set' && code === 'EADDRINUSE')
      return [wireguardProblem('port-in-use', 'this host', op.port)];
  }
  // Likewise, nothing can be put on a VXLAN device that does not exist or is down.
  const hasDeviceFailed = failures.some(({ op }) => vxlanOf(op) !== null);
  const causes = failures.filter(
    ({ op, code }) => !hasDeviceFailed || vxlanOf(op) !== null || !NO_DEVICE.includes(code),
  );
  const groups = new Map<string, { readonly first: OpFailure; count: number }>();
  for (const failure of causes) {
    const key = `${failure.op.kind} ${failure.code}`;
    groups.getOrInsert(key, { first: failure, count: 0 }).count++;
  }
  return [...groups.values()].map(({ first: { op, code, text }, count }) =>
    problem(code === 'EPERM' ? 'kernel-forbids' : 'kernel-refuses', {
      action: describeAction(op),
      errno: code,
      reason: text,
      count,
      vxlan: vxlanOf(op),
    }),
  );
}

/** The errnos of a request for a device that does not exist or is down. */
const NO_DEVICE = ['ENODEV', 'ENETDOWN'];

/** The VXLAN device that an operation creates or changes; null for any other operation. */
function vxlanOf(op: Op): { readonly port: number; readonly vni: number } | null {
  if (op.kind !== 'device-create' && op.kind !== 'device-change') return null;
  return isWireguard(op.device) ? null : op.device;
}

/** What an operation does, for sentences such as "Cannot add the route to 10.5.2.0/24". */
function describeAction(op: Op): string {
  const verb = op.kind.slice(op.kind.lastIndexOf('-') + 1);
  return `${verb} ${describeOp(op).replace(/^to delete /, '')}`;
}

export function unreachableProblem({ message }: Error): Problem {
  return problem('kernel-unreachable', { reason: message });
}

export function contestedProblem(entries: readonly string[]): Problem {
  return problem('contested', { entry: entries[0] ?? '', count: entries.length });
}

/** Names what an operation changes, such as "the route to 10.5.2.0/24". */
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
    case 'wireguard-endpoint-set':
      return `the endpoint of the WireGuard peer ${op.publicKey}`;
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

function routeDetails({ via, iface, table, tos }: Omit<Route, 'type'>): string {
  const where = table === MAIN_TABLE ? '' : ` in table ${table}`;
  const match = tos === undefined ? '' : ` for type of service 0x${tos.toString(16)}`;
  return `${match}${via === null ? '' : ` via ${via}`}${iface === null ? '' : ` on ${iface}`}${where}`;
}
