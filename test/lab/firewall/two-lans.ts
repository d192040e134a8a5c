/** Hosts with two LANs and further neighbours, for the tests of the routing filter. */
import { expect } from 'vitest';
import type { Family } from '../../../src/lib/net/ip.ts';
import { Echo } from '../../support/lab/echo.ts';
import type { Host, L2, Lab } from '../../support/lab/lab.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { arrives, listen, seenAs } from '../../support/lab/sockets.ts';
import { useLab } from '../../support/lab/use-lab.ts';

/** A machine or container behind an interface of the host, with an address in each family. */
export interface Neighbour {
  readonly namespace: Namespace;
  readonly address: Readonly<Record<Family, string>>;
  /** The host's addresses on that interface. */
  readonly gateway: Readonly<Record<Family, string>>;
}

interface Neighbours {
  readonly attach: typeof attach;
  readonly guest: typeof guest;
  readonly twoLans: typeof twoLans;
}

let lab: Lab;
let l2: L2;
let count = 0;

/** Gives the calling test file a lab. */
export function useNeighbours(): Neighbours {
  useLab(async (made) => {
    lab = made;
    l2 = await lab.l2('x');
  });
  return { attach, guest, twoLans };
}

/** Connects a namespace to the host by the interface `iface`, or as a port of `bridge`. */
async function attach(
  host: Host,
  iface: string,
  bridge?: { readonly name: string; readonly beside?: Neighbour },
): Promise<Neighbour> {
  const n = ++count;
  const namespace = await lab.namespace(`n${n}`);
  const gateway = bridge?.beside?.gateway ?? { 4: `172.20.${n}.1`, 6: `fd20:${n}::1` };
  const address = { 4: gateway[4].replace(/1$/, `${n + 1}`), 6: gateway[6].replace(/1$/, `${n + 1}`) };
  const device = bridge?.name ?? iface;
  const isNew = bridge?.beside === undefined;
  await host.configure([
    ...(bridge && isNew ? [`link add ${device} up type bridge`] : []),
    `link add ${iface} up ${bridge ? `master ${device} ` : ''}type veth peer name eth0 netns ${namespace.netns}`,
    ...(isNew
      ? [`address add ${gateway[4]}/24 dev ${device}`, `address add ${gateway[6]}/64 dev ${device} nodad`]
      : []),
  ]);
  await namespace.configure([
    'link set eth0 up',
    `address add ${address[4]}/24 dev eth0`,
    `address add ${address[6]}/64 dev eth0 nodad`,
    `route add default via ${gateway[4]}`,
    `route add default via ${gateway[6]}`,
  ]);
  await listen(namespace);
  return { namespace, address, gateway };
}

const guest = (host: Host, bridge: string, beside?: Neighbour): Promise<Neighbour> =>
  attach(host, `veth${count}`, { name: bridge, ...(beside && { beside }) });

/** A host with two LANs that does not forward. */
async function twoLans(): Promise<{ host: Host; lan1: Neighbour; lan2: Neighbour }> {
  const host = await lab.host(`h${++count}`, { l2, address: `10.99.1.${count}/24` });
  return { host, lan1: await attach(host, 'eth1'), lan2: await attach(host, 'lan2') };
}

export type Pair = readonly [from: Neighbour, to: Neighbour];

/** Checks in both families that the `open` pairs connect, and that no packet passes for the `closed` ones. */
export async function expectRouting(open: readonly Pair[], closed: readonly Pair[]): Promise<void> {
  const families = [4, 6] as const;
  await Promise.all(open.flatMap(([from, to]) => families.map((f) => seenAs(from.namespace, to.address[f]))));
  const leaks = closed.flatMap(([from, to]) =>
    families.map(async (f) => {
      const datagram = { from: from.namespace, to: to.namespace, destination: to.address[f] };
      return (await arrives(datagram, false)) ? [`${from.address[f]} to ${to.address[f]}`] : [];
    }),
  );
  expect((await Promise.all(leaks)).flat()).toEqual([]);
}

export const bothWays = (a: Neighbour, b: Neighbour): readonly Pair[] => [
  [a, b],
  [b, a],
];

/** Checks that `apply` ends the connections between LANs that began during a flush, and keeps those of a guest. */
export async function expectRepairOfFlush(apply: (host: Host) => Promise<unknown>): Promise<void> {
  const { host, lan1, lan2 } = await twoLans();
  await apply(host);
  const machine = await guest(host, 'virbr0');
  // The administrator's new rules keep conntrack on, so it sees the connections begin.
  await host.run([
    'nft',
    'flush ruleset; table inet admin { chain c { type filter hook input priority 0; ct state new; }; }',
  ]);
  const leaked = await connections(lan1, lan2);
  const kept = [...(await connections(lan1, machine)), ...(await connections(machine, lan1))];

  await apply(host);
  expect(await Promise.all(leaked.map((echo) => echo.echoes()))).not.toContain(true);
  expect(await Promise.all(kept.map((echo) => echo.echoesTimes(2)))).not.toContain(false);
  for (const echo of [...leaked, ...kept]) echo[Symbol.dispose]();
}

/** Working TCP and UDP connections in both families. */
async function connections(from: Neighbour, to: Neighbour): Promise<readonly Echo[]> {
  const echoes = await Promise.all(
    Object.values(to.address).flatMap((address) =>
      (['tcp', 'udp'] as const).map((protocol) =>
        Echo.open(from.namespace, to.namespace, address, { protocol }),
      ),
    ),
  );
  for (const echo of echoes) expect(await echo.echoesTimes(2)).toBe(true);
  return echoes;
}
