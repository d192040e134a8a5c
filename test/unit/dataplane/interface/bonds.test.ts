import { expect, test } from 'vitest';
import { bondMacsBelow } from '../../../../src/dataplane/interface/bonds.ts';
import { link, mac } from '../../../support/samples/kernel.ts';

/** A VLAN on a bridge on a balancing bond, as on Proxmox, and a bond in another mode. */
const links = [
  link('eth0', 2, { mac: mac(2), master: 4 }),
  link('eth1', 3, { mac: mac(1), master: 4 }),
  link('bond0', 4, { kind: 'bond', mac: mac(1), master: 5, isBalancingBond: true }),
  link('vmbr0', 5, { kind: 'bridge', mac: mac(5) }),
  link('tap0', 6, { kind: 'tun', mac: mac(6), master: 5 }),
  link('vmbr0.7', 7, { kind: 'vlan', mac: mac(5), parent: 5 }),
  link('eth2', 8, { mac: mac(8), master: 9 }),
  link('bond1', 9, { kind: 'bond', mac: mac(9) }),
];

test.each(['bond0', 'vmbr0', 'vmbr0.7'])(
  '%s sends from the cards of the balancing bond, and from no guest',
  (iface) => {
    expect(bondMacsBelow([iface], links)).toEqual([mac(1), mac(2)]);
  },
);

test('a bond in another mode has no MACs to announce', () => {
  expect(bondMacsBelow(['bond1'], links)).toEqual([]);
});
