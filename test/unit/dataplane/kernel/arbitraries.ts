/** Random desired states, from few enough values that they often collide, and random foreign routes beside them. */
import * as fc from 'fast-check';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { DesiredState } from '../../../../src/linux/desired-state.ts';
import type { ActualRoute } from '../../../../src/linux/kernel.ts';
import { foreignRoute, mac, route, unreachable, vxlanDevice } from '../../../support/samples/kernel.ts';

const DEVICE = 'flannel.1';

interface Peer {
  readonly id: number;
  readonly direct: boolean;
  /** With another incarnation a peer has other addresses and the same subnet. */
  readonly incarnation: number;
  readonly mtu: number | null;
}

const peer: fc.Arbitrary<Peer> = fc.record({
  id: fc.integer({ min: 10, max: 15 }),
  direct: fc.boolean(),
  incarnation: fc.integer({ min: 0, max: 1 }),
  mtu: fc.constantFrom(null, 1300),
});

export const desiredState: fc.Arbitrary<DesiredState> = fc
  .record({
    base: fc.constantFrom('10.5.1.0', '10.5.2.0'),
    vxlan: fc.option(
      fc.record({
        port: fc.constantFrom(8472, 4789),
        gbp: fc.boolean(),
        learning: fc.boolean(),
        mtu: fc.constantFrom(1450, 1350),
        local: fc.constantFrom(toIp('10.99.1.11'), toIp('10.99.1.12')),
      }),
    ),
    peers: fc.uniqueArray(peer, { selector: ({ id }) => id }),
  })
  .map(({ base, vxlan, peers }) => {
    const src = toIp(base);
    const device = vxlan && vxlanDevice(vxlan);
    const tunnelled = device === null ? [] : peers.filter(({ direct }) => !direct);
    const macOf = ({ id, incarnation }: Peer) => mac(256 * incarnation + id);
    return {
      devices: device === null ? [] : [device],
      rules: [],
      addresses: [{ iface: device === null ? 'lo' : DEVICE, address: toCidr(`${base}/32`) }],
      neighbours: tunnelled.map((it) => ({ iface: DEVICE, ip: toIp(`10.5.${it.id}.0`), mac: macOf(it) })),
      fdb: tunnelled.map((it) => ({
        iface: DEVICE,
        mac: macOf(it),
        dst: toIp(`10.98.${it.incarnation}.${it.id}`),
      })),
      routes: [
        ...peers
          .filter(({ direct }) => direct)
          .map(({ id, mtu }) => route(`10.5.${id}.0/24`, `10.99.1.${id}`, { src, mtu })),
        ...tunnelled.map(({ id, mtu }) =>
          route(`10.5.${id}.0/24`, `10.5.${id}.0`, { iface: DEVICE, onlink: true, src, mtu }),
        ),
        unreachable(),
      ],
    };
  });

/** Foreign routes, some of them to our destinations, but never with our metric. */
export const foreignRoutes: fc.Arbitrary<readonly ActualRoute[]> = fc.uniqueArray(
  fc
    .record({
      third: fc.integer({ min: 9, max: 16 }),
      metric: fc.constantFrom(0, 100, 6474),
      protocol: fc.constantFrom(3, 4, 139, 186),
    })
    .map(({ third, ...more }) => foreignRoute(`10.5.${third}.0/24`, more)),
  { selector: ({ dst, metric }) => `${dst} ${metric}` },
);
