/**
 * The kernel's part of a host's data plane, without an agent and without probes: leases come from the test, and the route
 * lookup alone selects the paths.
 */
import { expect } from 'vitest';
import { leaseSide } from '../../../src/cluster/state/leases/lease.ts';
import { pathTarget, type SelectedPath } from '../../../src/dataplane/paths/path-setup.ts';
import { directLookup } from '../../../src/dataplane/paths/route-lookup.ts';
import { renderKernel } from '../../../src/dataplane/render.ts';
import { tunnelOf } from '../../../src/dataplane/tunnels/tunnel-of.ts';
import type { Cidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { ReconciledHost } from '../../support/lab/damaged-host.ts';
import type { Container, Host, Lab } from '../../support/lab/lab.ts';
import { type LeaseHost, networkConfig, nodeIdOf, snapshot } from '../../support/samples/leases.ts';

/** Two hosts on one LAN, and one behind a router. */
export const LEASES = [
  { number: 1, address: '10.99.1.11' },
  { number: 2, address: '10.99.1.12' },
  { number: 4, address: '10.99.2.14' },
] as const;

export class DataPlane extends ReconciledHost {
  readonly #self: LeaseHost;

  constructor(host: Host, self: LeaseHost) {
    super(host, nodeIdOf(self.number));
    this.#self = self;
  }

  /** Resolves when the kernel holds what these leases need with this backend. */
  async program(backend: object, hosts: readonly LeaseHost[] = LEASES): Promise<void> {
    const config = networkConfig(backend);
    const leases = snapshot(config, this.#self, hosts);
    const link = (await this.kernel.read()).links.find(({ name }) => name === 'eth0');
    if (link === undefined) throw new Error('no eth0');
    const paths = new Map<Cidr, SelectedPath>();
    for (const peer of leases.peers) {
      const side = leaseSide(peer, 4);
      if (side === null) continue;
      const lookup = directLookup(side.publicIp, 'eth0', await this.kernel.lookup(side.publicIp));
      const target = pathTarget({ config, tunnel: tunnelOf(config), linkMtu: link.mtu, peer, side, lookup });
      const possible = target.paths.filter((setup) => setup.possible);
      paths.set(side.subnet, {
        kind: possible[0]?.kind ?? null,
        mtus: Object.fromEntries(possible.map(({ kind, mtu }) => [kind, mtu])),
      });
    }
    const address = toIp(this.#self.address);
    const host = { iface: 'eth0', index: link.index, address, address6: null, mtu: link.mtu };
    await this.apply(renderKernel({ snapshot: leases, host, paths }));
  }
}

export type ContainerHost = DataPlane & { readonly container: Container };

/** Gives a host a data plane and one container, whose address is the second of the host's subnet. */
export async function containerHost(lab: Lab, host: Host, self: LeaseHost): Promise<ContainerHost> {
  const { number } = self;
  await host.sysctl('net.ipv4.ip_forward', 1);
  const addresses = { address: `10.5.${number}.2/24`, gateway: `10.5.${number}.1/24` };
  const container = await lab.container(`c${number}`, host, addresses);
  return Object.assign(new DataPlane(host, self), { container });
}

/** Builds the hosts of `LEASES`. */
export async function threeHosts(lab: Lab): Promise<readonly [ContainerHost, ContainerHost, ContainerHost]> {
  const near = { l2: await lab.l2('x'), gateway: '10.99.1.1' };
  const far = { l2: await lab.l2('y'), gateway: '10.99.2.1' };
  await lab.router(
    'r',
    [near, far].map(({ l2, gateway }) => ({ l2, address: `${gateway}/24` })),
  );
  const make = async (self: LeaseHost, leg: typeof near): Promise<ContainerHost> =>
    containerHost(lab, await lab.host(`h${self.number}`, { ...leg, address: `${self.address}/24` }), self);
  return [await make(LEASES[0], near), await make(LEASES[1], near), await make(LEASES[2], far)];
}

/** Programs all hosts with a backend, and checks that each kernel took everything. */
export async function programAll(planes: readonly DataPlane[], backend: object): Promise<void> {
  await Promise.all(planes.map((plane) => plane.program(backend)));
  for (const plane of planes) expect([plane.problems, await plane.difference()]).toEqual([[], []]);
}
