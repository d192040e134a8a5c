/** The picture of the address pool: one cell per subnet, or per group of subnets if there are more than CELLS_MAX. */
import type { LeaseView, PoolView } from '../../network-view.ts';

const CELLS_MAX = 1024;

export interface PoolCell {
  /** `free`, or the worst state of the leases in the cell. */
  readonly state: LeaseView['state'] | 'free';
  /** The share of the cell's subnets that are leased or reserved, 0 to 1. */
  readonly share: number;
  readonly text: string;
}

export interface PoolPicture {
  readonly cells: readonly PoolCell[];
  readonly subnets: number;
  readonly used: number;
}

export function poolPicture(
  { first, last, subnetLength }: PoolView,
  leases: readonly LeaseView[],
): PoolPicture {
  const size = 2 ** (32 - subnetLength);
  const start = addressNumber(first);
  const subnets = Math.floor((addressNumber(last) - start) / size) + 1;
  const held = new Map<number, LeaseView>();
  for (const lease of leases) {
    const place = lease.subnet === null ? -1 : Math.floor((addressNumber(lease.subnet) - start) / size);
    // A lease from before the configuration was changed may lie outside the pool.
    if (place >= 0 && place < subnets) held.set(place, lease);
  }
  const inCell = 2 ** Math.max(0, Math.ceil(Math.log2(subnets / CELLS_MAX)));
  const cells = Array.from({ length: Math.ceil(subnets / inCell) }, (_, at): PoolCell => {
    const places = Array.from({ length: Math.min(inCell, subnets - at * inCell) }, (_, i) => at * inCell + i);
    const found = places.flatMap((place) => held.get(place) ?? []);
    const state = STATES.find((state) => found.some((lease) => lease.state === state)) ?? 'free';
    const base = `${addressText(start + at * inCell * size)}/${subnetLength}`;
    const text = inCell === 1 ? `${base}: ${found[0] === undefined ? 'free' : leaseText(found[0])}` : '';
    return {
      state,
      share: found.length / places.length,
      text: text || `${base} and the next ${places.length - 1}: ${found.length} used`,
    };
  });
  return { cells, subnets, used: held.size };
}

/** The lease states, worst first. A cell with several leases shows the worst. */
const STATES = ['absent', 'draining', 'reserved', 'active'] as const;

function leaseText({ host, state }: LeaseView): string {
  return state === 'active' ? host : `${host}, ${state}`;
}

/** Converts an IPv4 address, or the base address of a CIDR, to an integer. */
function addressNumber(text: string): number {
  return text
    .replace(/\/.*$/, '')
    .split('.')
    .reduce((sum, byte) => sum * 256 + Number(byte), 0);
}

function addressText(value: number): string {
  return [24, 16, 8, 0].map((shift) => Math.floor(value / 2 ** shift) % 256).join('.');
}
