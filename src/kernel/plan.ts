/**
 * Turns a difference into operations, in the order that the kernel needs: devices, addresses, neighbours, FDB entries,
 * routes, rules, and then deletions in reverse order. So the new path to a peer stands before the old one goes. A route
 * is replaced in one step, never deleted and added again. Pure.
 */
import type { Delta, DeviceChange } from './delta.ts';
import type { Op } from './kernel.ts';
import { aliasOf } from './ownership.ts';

export function plan(delta: Delta, nodeId: string): readonly Op[] {
  const { addresses, neighbours, fdb, routes, rules } = delta;
  return [
    ...delta.broadcasts.map((broadcast): Op => ({ kind: 'broadcast-delete', broadcast })),
    ...delta.devices.flatMap((change) => deviceOps(change, nodeId)),
    ...delta.wireguard,
    ...addresses.set.map((address): Op => ({ kind: 'address-add', address, marked: address.iface === 'lo' })),
    ...neighbours.set.map((neighbour): Op => ({ kind: 'neighbour-set', neighbour })),
    ...fdb.set.map((entry): Op => ({ kind: 'fdb-set', entry })),
    ...routes.replace.map((route): Op => ({ kind: 'route-replace', route })),
    ...routes.add.map((route): Op => ({ kind: 'route-add', route })),
    ...rules.set.map((rule): Op => ({ kind: 'rule-add', rule })),
    ...rules.extra.map((rule): Op => ({ kind: 'rule-delete', rule })),
    ...routes.extra.map((route): Op => ({ kind: 'route-delete', route })),
    ...fdb.extra.map((entry): Op => ({ kind: 'fdb-delete', entry })),
    ...neighbours.extra.map((neighbour): Op => ({ kind: 'neighbour-delete', neighbour })),
    ...addresses.extra.map((address): Op => ({ kind: 'address-delete', address })),
    ...delta.extraDevices.map((name): Op => ({ kind: 'device-delete', name })),
  ];
}

function deviceOps({ action, device, setMac, replaces }: DeviceChange, nodeId: string): readonly Op[] {
  const alias = aliasOf(nodeId);
  switch (action) {
    case 'create':
      return [
        ...(replaces === null ? [] : [{ kind: 'device-delete', name: replaces } as const]),
        { kind: 'device-create', device, alias },
      ];
    case 'change':
      return [{ kind: 'device-change', device, alias, setMac }];
    case 'recreate':
      return [
        { kind: 'device-delete', name: device.name },
        { kind: 'device-create', device, alias },
      ];
  }
}
